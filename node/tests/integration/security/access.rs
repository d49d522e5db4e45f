//! Revoked credentials, client certificates and the seed command.

use super::{CONFIG, SingleReplica};
use crate::process_support::until;
use muxd_setup::init::{ClusterPlan, write_cluster};
use serde_json::json;
use std::fs;

const BAKE: &str = "lnrpc.Lightning/BakeMacaroon";

#[test]
fn the_admin_token_and_root_key_0_can_be_revoked_and_the_seed_restores_access() {
    let mut replica = SingleReplica::new();
    replica.restart();
    replica
        .remote("admin.macaroon", "bakemacaroon info:read --root-key-id 0 --save-to zero.macaroon")
        .is(0, "saved");
    let line = replica.audited(&json!({
        "action": BAKE, "detail": "root key 0: info:read", "result": "Ok", "credential": "admin_token"
    }));
    assert!(line["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    replica.remote("zero.macaroon", "member list").is(0, "");
    replica.local("macaroon revoke 0").is(1, "security.revoked_root_keys");

    replica.configure("admin_token = false\nrevoked_root_keys = [0]");
    replica.restart();
    replica.remote("admin.macaroon", "member list").is(1, "disabled by security.admin_token");
    replica.audited(&json!({ "result": "Refused", "reason": "revoked", "credential": "admin_token" }));
    replica.remote("zero.macaroon", "member list").is(1, "revoked");
    replica.audited(&json!({ "reason": "revoked", "credential": "macaroon", "root_key": 0 }));
    replica.remote("lnd-admin.macaroon", "bakemacaroon info:read --root-key-id 0").is(1, "revoked");
    assert!(
        !replica.remote("lnd-admin.macaroon", "macaroon list").text.lines().any(|row| row.starts_with("0 "))
    );
    replica.remote("invoice.macaroon", "member remove 7").is(1, "does not permit");
    replica.audited(&json!({ "reason": "insufficient", "root_key": 1_000_002 }));
    replica.remote("lnd-admin.macaroon", "webhook remove 7").is(1, "");
    replica.audited(&json!({ "detail": "webhook 7", "result": "NotFound", "root_key": 1_000_001 }));

    replica.remote("lnd-admin.macaroon", "macaroon revoke 1000001").is(0, "revoked");
    replica.audited(&json!({ "action": "lnrpc.Lightning/DeleteMacaroonID", "detail": "root key 1000001" }));
    replica.remote("lnd-admin.macaroon", "member list").is(1, "revoked");
    replica.local("bakemacaroon admin --save-to operator.macaroon").is(0, "saved");
    replica.remote("operator.macaroon", "webhook list").is(0, "");
    let log = fs::read_to_string(replica.path("log")).unwrap();
    for file in ["admin.macaroon", "lnd-admin.macaroon", "operator.macaroon"] {
        assert!(!log.contains(&hex::encode(fs::read(replica.path(file)).unwrap())), "{file} is logged");
    }
}

#[test]
fn the_api_requires_a_certificate_from_the_current_client_ca() {
    let mut replica = SingleReplica::new();
    write_cluster(&ClusterPlan::loopback(replica.path("other"), 2)).unwrap();
    let with =
        |dir: &str| format!("webhook list --tls-client-cert {dir}/raft.pem --tls-client-key {dir}/raft.key");
    fs::copy(replica.path("ca.pem"), replica.path("replica-1/clients.pem")).unwrap();
    replica.configure("client_ca = \"clients.pem\"");
    replica.restart();
    replica.remote("admin.macaroon", "member list").is(4, "--tls-client-cert");
    replica.remote("admin.macaroon", &with("other/replica-2")).is(4, "--tls-client-cert");
    replica.remote("admin.macaroon", &with("replica-1")).is(0, "");
    replica.remote("admin.macaroon", &with("nowhere")).is(2, "--tls-client-cert: nowhere/raft.pem");
    replica.remote("admin.macaroon", "status --tls-client-cert ca.pem").is(2, "pass both");
    replica.local("member list").is(0, "");

    fs::copy(replica.path("other/ca.pem"), replica.path("replica-1/clients.pem")).unwrap();
    replica.process.as_ref().unwrap().signal("HUP");
    until("the reload", || replica.remote("admin.macaroon", &with("other/replica-2")).code == Some(0));
    replica.audited(&json!({ "result": "Ok", "client_certificate": "CN=replica-2" }));
    replica.remote("admin.macaroon", &with("replica-1")).is(4, "--tls-client-cert");
}

#[test]
fn every_command_takes_the_seed_from_the_seed_command() {
    let mut replica = SingleReplica::new();
    replica.use_seed_command();
    replica.run(&format!("muxd check-config --config {CONFIG}")).is(0, "valid configuration");
    let failing = r#"MUX__SECURITY__SEED_COMMAND=["cat","sealed"] muxd"#;
    replica.run(&format!("{failing} check-config --config {CONFIG}")).is(64, "cat failed");
    replica.run(&format!("{failing} run --config {CONFIG}")).is(70, "security.seed_command: cat failed");
    replica.restart();
    replica.local("member list").is(0, "");
    replica.run("muxd add-replica --dir . --id 2").is(0, "");
    assert!(!replica.path("replica-2/seed").exists());
}
