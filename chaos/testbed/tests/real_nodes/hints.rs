//! Tests of route hints for front nodes that have only private channels:
//!
//! ```text
//! payer ── hub ┄┄ alice      loner ┄┄ carol
//!           └┄┄┄┄ bob
//! ```
//!
//! The dotted channels are private, and bob's can only be used under an scid alias.

use super::hub::FAST_GOSSIP;
use super::{Backend, CAPACITY, Network, PERMISSIONS, SendPayment, invoice, rpc};
use lightning_invoice::Bolt11Invoice;
use serde_json::Value;

const SCID_ALIASES: &str = "--protocol.option-scid-alias";

/// The policy of the front nodes' peers. Each value differs from LND's default, which the front nodes use.
const PEER_POLICY: &[&str] = &["--bitcoin.basefee=7", "--bitcoin.feerate=1234", "--bitcoin.timelockdelta=55"];

const GRAPH_PERMISSIONS: &[&str] = &["/lnrpc.Lightning/GetNodeInfo", "/lnrpc.Lightning/GetChanInfo"];

/// `lnrpc.CommitmentType`
const ANCHORS: i32 = 3;

const PRIVATE_SAT: i64 = CAPACITY / 4;

async fn start(backend: Backend) -> Network {
    let front_flags = [FAST_GOSSIP, &[SCID_ALIASES]].concat();
    let peer_flags = [&front_flags[..], PEER_POLICY].concat();
    let (peers, fronts) = (["payer", "hub", "loner"], ["alice", "bob", "carol"]);
    let mut network =
        Network::without_channels(backend, (&peers, &peer_flags), (&fronts, &front_flags)).await;
    // If both peers support aliases, LND deletes and adds a public channel's edge when it announces it. A `channel_update` that
    // arrives in between is lost, and the front nodes would never learn that policy.
    network.payers[0].restart_without(SCID_ALIASES).await;
    let [payer, hub, loner] = [0, 1, 2].map(|at| &network.payers[at]);
    network.open_channel(payer, hub, rpc::OpenChannel::to(&hub.pubkey, CAPACITY)).await;
    for (front, (peer, scid_alias)) in network.fronts.iter().zip([(hub, false), (hub, true), (loner, false)])
    {
        let public = rpc::OpenChannel::to(&front.pubkey, PRIVATE_SAT);
        let open = rpc::OpenChannel { private: true, scid_alias, commitment_type: ANCHORS, ..public };
        network.open_channel(peer, front, open).await;
    }
    network.mine(6).await;
    for lnd in [payer, &network.fronts[0], &network.fronts[1]] {
        lnd.wait_in_graph(payer, hub).await;
    }
    network.add_front_nodes(true).await;
    network
}

/// Returns a front node's entry in the output of `muxcli hints`.
fn entry<'a>(hints: &'a Value, alias: &str) -> &'a Value {
    hints["front_nodes"].as_array().unwrap().iter().find(|node| node["alias"] == alias).unwrap()
}

fn has_note(hints: &Value, alias: &str, text: &str) -> bool {
    entry(hints, alias)["note"].as_str().unwrap().contains(text)
}

scenario!(lnd: a_front_node_with_a_private_channel_is_paid_over_a_two_hop_hint);
async fn a_front_node_with_a_private_channel_is_paid_over_a_two_hop_hint(backend: Backend) {
    let network = start(backend).await;
    let (payer, hub) = (&network.payers[0], &network.payers[1]);

    network.step("without access to the graph, `muxcli hints` says which permissions to add");
    let is_explained = |hints: &Value| GRAPH_PERMISSIONS.iter().all(|call| has_note(hints, "alice", call));
    assert_eq!(network.wait_output("hints", is_explained).await["receivable_msat"], 0);

    network.step("with it, only the private channels to a public peer count");
    for front in &network.fronts {
        network.bake(front, &[PERMISSIONS, GRAPH_PERMISSIONS].concat()).await;
    }
    let is_complete = |hints: &Value| {
        ["alice", "bob"].iter().all(|alias| entry(hints, alias)["hops"] == 2)
            && has_note(hints, "carol", "no public route to their peers")
    };
    let hints = network.wait_output("hints", is_complete).await;
    let [alice, bob, carol] =
        ["alice", "bob", "carol"].map(|name| entry(&hints, name)["reachable_msat"].as_u64().unwrap());
    // The hub cannot spend its reserve of 1 % or the commitment fee.
    let expected = PRIVATE_SAT as u64 * 980..PRIVATE_SAT as u64 * 990;
    assert!(expected.contains(&alice) && expected.contains(&bob) && carol == 0, "{hints:#}");
    assert_eq!(hints["receivable_msat"], alice + bob);
    assert_eq!(hints["receivable_after_loss_msat"], alice.min(bob));
    assert_eq!(entry(&hints, "alice")["main_peer"], hub.pubkey);

    for front in &network.fronts[..2] {
        network.step(&format!("the hint for {} has the hub's policy, and the payer uses it", front.name));
        let invoice = invoice(&network.clients()).await;
        let hints = invoice.payment_request.parse::<Bolt11Invoice>().unwrap().route_hints();
        let mut two_hops = hints.iter().filter(|hint| hint.0.len() == 2).map(|hint| (&hint.0[0], &hint.0[1]));
        let (first, _) = two_hops.find(|(_, last)| last.src_node_id.to_string() == front.pubkey).unwrap();
        assert_eq!(first.src_node_id.to_string(), hub.pubkey);
        assert_eq!(
            (first.fees.base_msat, first.fees.proportional_millionths, first.cltv_expiry_delta),
            (7, 1_234, 55)
        );
        let reveals_funding = first.short_channel_id == front.channel_with(hub).await.chan_id;
        assert!(front.name == "alice" || !reveals_funding, "bob's hint must have the alias");
        let last_hop_pubkey = hex::decode(&front.pubkey).unwrap();
        let payment =
            payer.client.pay(SendPayment { last_hop_pubkey, ..SendPayment::to(&invoice) }).await.unwrap();
        assert!(payment.succeeded() && payment.attempts.len() == 1, "{payment:?}");
        network.agree(&[payment]).await;
    }
    network.end().await;
}
