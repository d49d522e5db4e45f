//! CLN pays offers whose front nodes have no public channel, are disabled, or are removed.

use super::customer::fetch_invoice;
use super::receiving::USUAL;
use super::setup::{LND_FLAGS, OfferNetwork, RELAY_ALL, start_proxy};
use crate::network::node::FRONT_NODE;
use crate::network::{Backend, CAPACITY, Lnd, PERMISSIONS, rpc};
use mux_proto::lnrpc::WalletState;
use mux_proto::mux::v1::{
    Alarm, CheckOfferPathsRequest, CheckOfferPathsResponse, CreateOfferRequest, CreateOfferResponse,
    GetOverviewRequest, GetOverviewResponse, Offer,
};
use std::collections::HashMap;

const PRIVATE: &str = "the node has no public channel";

scenario!([cln_26_12]: cln_reaches_an_offer_with_a_private_disabled_or_removed_node_or_an_alarm_says_why);
async fn cln_reaches_an_offer_with_a_private_disabled_or_removed_node_or_an_alarm_says_why(backend: Backend) {
    let mut net = OfferNetwork::start(backend).await;
    Box::pin(add_private_bob(&mut net)).await;
    Box::pin(with_a_private_node(&net)).await;
    let offer = net.open_offer(&["alice", "carol"]).await;
    assert_eq!(aliases(&offer), ["alice", "carol"]);
    Box::pin(disable_alice(&net, &offer)).await;
    Box::pin(remove_alice(&mut net, &offer)).await;
    net.end().await;
}

/// Adds a third front node, whose only channel is private.
async fn add_private_bob(net: &mut OfferNetwork) {
    let network = &mut net.network;
    let flags = [FRONT_NODE, LND_FLAGS, &[RELAY_ALL]].concat();
    let bob = Lnd::start(network.backend, network.dir.0.path(), "bob", &network.chain, &flags).await;
    bob.wait_state(WalletState::ServerActive).await;
    let proxy = start_proxy(network, &bob).await;
    let (pubkey, endpoint) = (bob.pubkey.clone(), proxy.address);
    let credentials = (bob.tls_cert.clone(), network.bake(&bob, PERMISSIONS).await);
    // LND needs a reserve for the fees of a channel close.
    let sat_by_address = HashMap::from([(bob.address().await, CAPACITY)]);
    let fund = rpc::SendMany { sat_by_address, sat_per_vbyte: 10 };
    network.publish(&network.payers[0], "/lnrpc.Lightning/SendMany", &fund).await;
    network.fronts.push(bob);
    network.proxies.push(proxy);
    net.mine(1).await;
    net.open(net.hub(), net.front("bob"), true).await;
    net.mine(6).await;
    net.hub().channel_with(net.front("bob")).await;
    let added = net.network.try_add(&pubkey, "bob", endpoint, credentials).await;
    assert!(added.done(), "{added:?}");
    net.network.wait_ready().await;
}

async fn with_a_private_node(net: &OfferNetwork) {
    net.network.step("the selection leaves out bob, who has only a private channel, and says why");
    net.wait_for("only bob's path has a problem", async || {
        let checked =
            net.admins[0].call("/mux.v1.OfferService/CheckOfferPaths", CheckOfferPathsRequest {}).await;
        let CheckOfferPathsResponse { paths, .. } = checked.map_err(|status| status.to_string())?;
        let fits = paths.iter().all(|path| match path.alias.as_str() {
            "bob" => path.problem.starts_with(PRIVATE),
            _ => path.problem.is_empty(),
        });
        fits.then_some(()).ok_or_else(|| format!("{paths:?}"))
    })
    .await;
    let created = net.admins[0].call("/mux.v1.OfferService/CreateOffer", CreateOfferRequest::default()).await;
    let CreateOfferResponse { offer, warnings } = net.expect("the offer is created", created).await;
    let selected = offer.unwrap();
    assert!(selected.paths.len() == 2 && !aliases(&selected).contains(&"bob"), "{selected:?}");
    assert!(
        warnings.iter().any(|one| one.starts_with("bob is left out") && one.contains(PRIVATE)),
        "{warnings:?}"
    );

    net.network.step("if bob is named, his path comes last");
    disable(net, "bob").await;
    let (dave, mixed) = (net.customers().remove(0), net.open_offer(&["bob", "carol"]).await);
    assert_eq!(aliases(&mixed), ["carol", "bob"]);
    for offer in [&selected, &mixed] {
        let fetched = fetch_invoice(&net.clns[0].client, &offer.offer, USUAL).await;
        net.expect("dave gets an invoice", fetched).await;
    }

    net.network.step("CLN cannot reach an offer through bob alone, and the alarm says why");
    let hidden = net.open_offer(&["bob"]).await;
    let outcome = dave.pay(&hidden.offer, USUAL).await;
    assert!(outcome.as_ref().is_err_and(|error| error.contains("could not route")), "{outcome:?}");
    let is_true = |alarm: &Alarm| alarm.name == "MuxOfferUnreachable" && alarm.detail.contains(PRIVATE);
    wait_alarms(net, "the offer is reported as unreachable", |alarms| alarms.iter().any(is_true)).await;
    for offer in [selected, mixed, hidden] {
        net.network.muxcli(&format!("offer disable {}", hex::encode(&offer.id))).await;
    }
    net.network.muxcli("front-node remove bob").await;
}

async fn disable_alice(net: &OfferNetwork, offer: &Offer) {
    net.network.step("alice, the first path, is disabled: she carries the requests, and carol the payments");
    disable(net, "alice").await;
    for customer in &net.customers() {
        let invoice = net.buy(customer, offer, USUAL).await;
        let carol = &net.front("carol").pubkey;
        assert!(invoice.htlcs.iter().all(|htlc| hex::encode(&htlc.front_node) == *carol), "{invoice:?}");
    }
    let is_related = |alarm: &Alarm| alarm.name.starts_with("MuxOffer") || alarm.name == "MuxFrontNodeUnused";
    wait_alarms(net, "a disabled node raises no alarm", |alarms| !alarms.iter().any(is_related)).await;
}

async fn remove_alice(net: &mut OfferNetwork, offer: &Offer) {
    net.network.step("alice is removed and keeps routing: CLN gets no reply, and the alarm says why");
    net.network.muxcli("front-node remove alice").await;
    net.wait_paths(offer, &["alice"]).await;
    let is_blocked = |alarm: &Alarm| {
        alarm.name == "MuxOfferPathFails" && alarm.critical && alarm.detail.contains("no longer a front node")
    };
    wait_alarms(net, "the first path is reported", |alarms| alarms.iter().any(is_blocked)).await;
    let dave = net.customers().remove(0);
    let outcome = dave.pay(&offer.offer, USUAL).await;
    assert!(
        outcome.as_ref().is_err_and(|error| error.contains("Timeout waiting for response")),
        "{outcome:?}"
    );

    net.network.step("alice stops routing: CLN uses the second path, and the alarm ends");
    net.network.fronts[0].stop().await;
    net.wait_for("the hub has lost alice", async || {
        let channels = net.hub().channels().await;
        let is_down =
            channels.iter().any(|one| one.remote_pubkey == net.front("alice").pubkey && !one.active);
        is_down.then_some(()).ok_or_else(|| format!("{channels:?}"))
    })
    .await;
    net.announce_as_disabled(net.front("alice")).await;
    net.buy(&dave, offer, USUAL).await;
    wait_alarms(net, "the alarm has ended", |alarms| !alarms.iter().any(is_blocked)).await;
}

fn aliases(offer: &Offer) -> Vec<&str> {
    offer.paths.iter().map(|path| path.alias.as_str()).collect()
}

/// Disables a node, and waits until every replica leaves it out of new invoices.
async fn disable(net: &OfferNetwork, name: &str) {
    net.network.muxcli(&format!("front-node disable {name}")).await;
    for client in &net.network.clients() {
        net.wait_for("each replica knows that the node is disabled", async || {
            let nodes = client.status().await.map_err(|error| error.to_string())?.front_nodes;
            let fits = nodes.iter().any(|node| node.alias == name && node.disabled);
            fits.then_some(()).ok_or_else(|| format!("{nodes:?}"))
        })
        .await;
    }
}

/// Waits until the alarms of every replica fit. One that reports a removed node has also stopped taking its requests.
async fn wait_alarms(net: &OfferNetwork, what: &str, fits: impl Fn(&[Alarm]) -> bool) {
    for admin in &net.admins {
        net.wait_for(what, async || {
            let overview = admin.call("/mux.v1.ConsoleService/GetOverview", GetOverviewRequest {}).await;
            let GetOverviewResponse { alarms, .. } = overview.map_err(|status| status.to_string())?;
            fits(&alarms).then_some(()).ok_or_else(|| format!("{alarms:?}"))
        })
        .await;
    }
}
