//! The privileged settings, and the macaroon files that an administrator can name.

use super::SingleReplica;
use muxd_replica::macaroon::Standard;
use std::fs;

#[test]
fn only_the_budget_admin_or_the_holder_of_the_seed_changes_the_networks_that_webhooks_may_reach() {
    const ADD: &str = "webhook add http://127.0.0.1:1/";
    let (mut replica, _) = SingleReplica::with_budget_admin();
    replica.local(ADD).is(1, "muxcli settings --webhooks-allow");
    replica.remote("admin.macaroon", "settings --webhooks-allow 127.0.0.1").is(1, "muxd bake-budget-admin");
    replica.as_budget_admin("settings --webhooks-allow 10.1.2.3/8,::1").is(0, "10.0.0.0/8,::1/128");
    replica.local("settings --webhooks-allow localhost").is(1, "not an IP address or range");
    replica.local("settings --webhooks-allow 127.0.0.1").is(0, "10.0.0.0/8 was removed");
    replica.restart();
    replica.local(ADD).is(0, "whsec_");
    replica.local("settings --webhooks-allow none --lnurl-domain none --zone 1=a").is(0, "1=a");
    replica.local(ADD).is(1, "not a public address");
}

#[test]
fn front_node_add_takes_a_macaroon_that_was_not_baked_for_a_link_only_from_the_holder_of_the_seed() {
    let (replica, _) = SingleReplica::with_budget_admin();
    let other = SingleReplica::new();
    let (broad, node) = (other.path(Standard::Admin.file_name()), crate::api_calls::server::front_node(9));
    let add = |port: u16, path: &str| {
        let flags = "--alias carol --lnd-cert api.pem --no-check";
        format!("front-node add {node} {flags} --endpoint 127.0.0.1:{port} --lnd-macaroon {path}")
    };
    let as_admin = |port: u16, path: &str| replica.remote("admin.macaroon", &add(port, path));
    as_admin(1, broad.to_str().unwrap()).is(1, "was not baked for a link");
    replica.local(&add(1, "../invoice.macaroon")).is(1, "a macaroon of the cluster");
    fs::copy(&broad, replica.path("replica-1/carol.macaroon")).unwrap();
    as_admin(1, "carol.macaroon").is(1, "was not baked for a link");
    as_admin(1, "not-copied-yet.macaroon").is(0, "front node carol was added");
    replica.local(&add(1, "carol.macaroon")).is(0, "front node carol was added");
    as_admin(1, "carol.macaroon --fee-ppm 5").is(0, "front node carol was added");
    as_admin(2, "carol.macaroon").is(1, "with --config");
}
