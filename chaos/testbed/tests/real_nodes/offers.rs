//! BOLT 12 offers with CLN and LDK as payers and as receivers. `setup` has the map of the network.

mod calls;
mod customer;
mod discounts;
mod faults;
mod gossip;
mod of_lnd;
mod paying;
mod reachability;
mod receiving;
mod setup;
mod terms;
mod transport;

use super::Backend;
use mux_proto::mux::v1::{CheckOfferPathsRequest, CheckOfferPathsResponse, CreateOfferRequest};
use setup::OfferNetwork;
pub(super) use setup::RELAY_ALL;

/// The amount of most offers. It is not a whole number of satoshis, so that any rounding shows.
const PRICE_MSAT: u64 = 20_000_123;

scenario!([cln_26_12]: cln_and_ldk_pay_one_offer_through_every_fault);
async fn cln_and_ldk_pay_one_offer_through_every_fault(backend: Backend) {
    let mut net = OfferNetwork::start_with(backend, true).await;
    let (before_msat, offer) = (net.fronts_balance_msat().await, net.open_offer(&[]).await);
    assert_eq!(offer.paths.len(), 2, "{offer:?}");
    net.wait_offer("a probe request has made the whole trip through the LND and the CLN", &offer, |seen| {
        let is_unchecked = |warning: &String| warning.contains("unchecked");
        seen.paths.iter().all(|path| path.problem.is_empty() && !path.warnings.iter().any(is_unchecked))
    })
    .await;
    receiving::in_parts(&net, &offer).await;
    net.network.step(&format!("these payments had the paths {}", net.network.muxcli("hints").await));
    for front in ["alice", "carol"] {
        receiving::through_one_node(&net, &offer, front).await;
        net.network.step(&format!("{front} also carries the requests and the replies"));
        receiving::through_one_node(&net, &net.open_offer(&[front]).await, front).await;
    }
    receiving::with_a_quantity_and_a_note(&net).await;
    receiving::only_while_enabled(&net, &offer).await;
    faults::kill_each_replica(&mut net, &offer).await;
    receiving::check_books(&net, before_msat).await;
    faults::stop_each_front_node(&mut net, &offer).await;
    net.end().await;
}

scenario!(cln: the_cluster_pays_offers_and_blinded_htlcs_fail_or_are_claimed);
async fn the_cluster_pays_offers_and_blinded_htlcs_fail_or_are_claimed(backend: Backend) {
    let mut net = OfferNetwork::start(backend).await;
    net.add_private_cln(backend).await;
    paying::each_receiver(&net).await;
    paying::with_muxcli(&net).await;
    paying::after_a_failed_path(&net).await;
    paying::beyond_the_budget(&net).await;
    let offer = net.open_offer(&[]).await;
    for front in ["alice", "carol"] {
        faults::refuse_a_payment(&net, &offer, front).await;
    }
    faults::claim_on_chain(&mut net, &offer, "carol").await;
    net.end().await;
}

scenario!([cln_26_12]: peers_without_a_channel_keep_no_reply_or_request_from_arriving);
async fn peers_without_a_channel_keep_no_reply_or_request_from_arriving(backend: Backend) {
    let net = OfferNetwork::start(backend).await;
    Box::pin(transport::with_a_connection_to_the_edge(&net)).await;
    Box::pin(transport::with_a_peer_that_does_not_read(&net)).await;
    net.end().await;
}

scenario!([cln_26_12]: cln_and_lnd_pay_an_offer_through_a_node_with_an_inbound_discount);
async fn cln_and_lnd_pay_an_offer_through_a_node_with_an_inbound_discount(backend: Backend) {
    let net = OfferNetwork::start(backend).await;
    Box::pin(discounts::through_alice(&net)).await;
    net.end().await;
}

scenario!(lnd: an_lnd_without_onion_messages_is_reported_and_still_receives_and_pays);
async fn an_lnd_without_onion_messages_is_reported_and_still_receives_and_pays(backend: Backend) {
    let mut net = OfferNetwork::start(backend).await;
    assert_alice_needs(&net, "onion-msg-relay-all").await;
    let offer = net.open_offer(&[]).await;
    assert_eq!(offer.paths.iter().map(|path| &*path.alias).collect::<Vec<_>>(), ["bob"]);
    let before_msat = net.fronts_balance_msat().await;
    receiving::through_one_node(&net, &offer, "alice").await;
    receiving::in_parts(&net, &offer).await;
    receiving::check_books(&net, before_msat).await;
    paying::each_receiver(&net).await;
    net.network.step("alice restarts with the missing flag");
    net.network.fronts[0].restart_with(vec![RELAY_ALL.to_owned()]).await;
    net.wait_front_nodes().await;
    net.wait_for("alice carries messages", async || {
        let problem = problem_of_alice(&net).await;
        problem.is_empty().then_some(()).ok_or(problem)
    })
    .await;
    receiving::through_one_node(&net, &net.open_offer(&["alice"]).await, "alice").await;
    paying::after_a_failed_path(&net).await;
    faults::claim_on_chain(&mut net, &offer, "alice").await;
    net.end().await;
}

async fn problem_of_alice(net: &OfferNetwork) -> String {
    let checked = net.admins[0].call("/mux.v1.OfferService/CheckOfferPaths", CheckOfferPathsRequest {}).await;
    let CheckOfferPathsResponse { paths, .. } = checked.unwrap();
    paths.into_iter().find(|path| path.alias == "alice").unwrap().problem
}

async fn assert_alice_needs(net: &OfferNetwork, remedy: &str) {
    net.network.step(&format!("the cluster reports that alice needs {remedy}, and gives her no offer"));
    net.wait_for("the check names the remedy", async || {
        let problem = problem_of_alice(net).await;
        problem.contains(remedy).then_some(()).ok_or(problem)
    })
    .await;
    let request = CreateOfferRequest { front_nodes: vec!["alice".to_owned()], ..Default::default() };
    let refused = net.try_create(request).await.unwrap_err();
    assert!(
        refused.code() == tonic::Code::FailedPrecondition && refused.message().contains(remedy),
        "{refused}"
    );
}
