//! Core Lightning next to an LND front node and as a payer, and the faults that only Core Lightning has.

mod figures;
mod setup;
mod splice;

use super::payments::{front_nodes_of, hash_of};
use super::{Backend, CAPACITY, SendPayment, TIMEOUT, rpc, wait_until};
use mux_proto::lnrpc::{ChannelEventUpdate, GetInfoResponse, channel_event_update::UpdateType};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, Invoice, InvoiceState};
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use setup::MixedNetwork;
use std::collections::BTreeSet;

fn kill(pid: u32) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

impl MixedNetwork {
    async fn wait_settled(&self, invoice: &AddInvoiceResponse) -> Invoice {
        let settled = self.network.wait_state(hash_of(invoice), InvoiceState::Settled).await;
        assert_eq!(settled.amount_received_msat, settled.amount_msat);
        settled
    }

    /// Gives CLN the preimage for 70,000 sat from a payer that has stopped. Returns the HTLC's hash and expiry.
    async fn settle_without_the_payer(&mut self) -> (PaymentHash, u32) {
        let invoice = self.invoice(70_000).await;
        let (hash, paying) = (hash_of(&invoice), self.begin_over_carol(&invoice));
        let expiry = self.network.wait_state(hash, InvoiceState::Accepted).await.htlcs[0].incoming_expiry;
        paying.abort();
        self.network.payers[0].stop().await;
        self.network.clients()[0].settle(hash).await.unwrap();
        let is_answered = || async {
            json!(self.carol.client.channels().await).to_string().contains("SENT_REMOVE_HTLC").then_some(())
        };
        wait_until("CLN has the preimage", is_answered).await;
        (hash, expiry)
    }

    /// Asserts that connections of a node without a channel cause no event. Each would make the clients list all channels.
    async fn connect_a_stranger(&self) {
        let mut events = self
            .proxy_client()
            .subscribe::<ChannelEventUpdate>("/lnrpc.Lightning/SubscribeChannelEvents", ());
        let stranger = &self.network.fronts[0];
        for connections in [0, 10] {
            for _ in 0..connections {
                let connect = json!({ "id": format!("{}@{}", stranger.pubkey, stranger.peers) });
                let connected =
                    || async { self.carol.client.try_call("connect", connect.clone()).await.ok() };
                wait_until("the stranger is connected", connected).await;
                self.carol.client.call("disconnect", json!({ "id": stranger.pubkey })).await;
            }
            // An HTLC causes an event too, which marks the end.
            self.network.pay_over(self.to_carol, &self.invoice(1_000).await).await;
            while events.next().await.unwrap().r#type() != UpdateType::ChannelUpdate {
                assert_eq!(connections, 0);
            }
        }
    }
}

scenario!(cln: payments_settle_through_both_lnd_and_cln_front_nodes);
async fn payments_settle_through_both_lnd_and_cln_front_nodes(backend: Backend) {
    let mut net = MixedNetwork::start(backend).await;

    net.network.step("the preflight checks name a wrong key, and the status shows each node's kind");
    let refused = net.add_carol(&net.dave.pubkey).await;
    assert!(
        refused.err.contains(&format!("is {}, not {}", net.carol.pubkey, net.dave.pubkey)),
        "{refused:?}"
    );
    let status = net.network.clients()[1].status().await.unwrap();
    let kinds: BTreeSet<_> = status.front_nodes.iter().map(|front| (&*front.alias, &*front.kind)).collect();
    assert_eq!(kinds, [("alice", "lnd"), ("carol", "cln")].into());

    net.network.step("the proxy reports the time in the header of CLN's last block");
    let is_reported = || async {
        let info: GetInfoResponse = net.proxy_client().call("/lnrpc.Lightning/GetInfo", ()).await.ok()?;
        (info.best_header_timestamp == net.network.chain.block_time().await).then_some(())
    };
    wait_until("the block's time is reported", is_reported).await;

    net.network.step("a hold invoice names both front nodes");
    let names_both = || async {
        let payment_hash = rand::random::<[u8; 32]>().to_vec().into();
        let request = AddInvoiceRequest { amount_msat: 1_000, payment_hash, ..Default::default() };
        let hold = net.network.clients()[0].add_invoice(request).await.unwrap().payment_request;
        (hold.parse::<lightning_invoice::Bolt11Invoice>().unwrap().route_hints().len() == 2).then_some(())
    };
    wait_until("the cluster knows both releases", names_both).await;

    net.network.step("an LND payer and a CLN payer each pay in parts across both front nodes");
    let (by_lnd, by_cln) = (net.invoice(CAPACITY * 9 / 8).await, net.invoice(CAPACITY * 9 / 8).await);
    let payment = net.network.payers[0].client.pay(SendPayment::to(&by_lnd)).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    net.dave.client.call("xpay", json!({ "invstring": by_cln.payment_request })).await;
    for invoice in [by_lnd, by_cln] {
        assert_eq!(front_nodes_of(&net.wait_settled(&invoice).await), 2);
    }

    net.network.step("a node without a channel connects, and no channels are listed");
    net.connect_a_stranger().await;

    net.network.step("the payer reads the virtual node's refusal through CLN");
    let cancelled = net.invoice(1_000).await;
    net.network.clients()[0].cancel(hash_of(&cancelled), &cancelled.payment_request).await.unwrap();
    let failure = net.begin_over_carol(&cancelled).await.unwrap().attempts.pop().unwrap().failure.unwrap();
    assert_eq!((failure.code, failure.failure_source_index), (1, 2));

    net.network.step("the LND front node stops, and invoices that were issued earlier are paid");
    let (by_lnd, by_cln) = (net.invoice(1_000).await, net.invoice(1_000).await);
    net.stop_alice().await;
    assert!(net.network.payers[0].client.pay(SendPayment::to(&by_lnd)).await.unwrap().succeeded());
    net.dave.client.call("xpay", json!({ "invstring": by_cln.payment_request })).await;
    tokio::join!(net.wait_settled(&by_lnd), net.wait_settled(&by_cln));

    net.network.fronts[0].restart().await;
    net.network.check_books(Some(&net.carol)).await;

    net.network.step("the cluster counts CLN's inbound liquidity");
    let has_liquidity =
        |node: &Value| node["alias"] == "carol" && node["reachable_msat"].as_u64() > Some(1_000_000);
    net.network
        .wait_output("hints", |hints| hints["front_nodes"].as_array().unwrap().iter().any(has_liquidity))
        .await;
    net.end().await;
}

scenario!(cln: held_htlcs_survive_crashes_and_a_force_close_is_claimed_on_chain);
async fn held_htlcs_survive_crashes_and_a_force_close_is_claimed_on_chain(backend: Backend) {
    let mut net = MixedNetwork::start(backend).await;
    let client = net.network.clients().remove(0);
    net.network.set_auto_settle(false).await;
    let (paid, cancelled) = (net.invoice(50_000).await, net.invoice(60_000).await);
    let (paying, refused) = (net.begin_over_carol(&paid), net.begin_over_carol(&cancelled));
    for invoice in [&paid, &cancelled] {
        net.network.wait_state(hash_of(invoice), InvoiceState::Accepted).await;
    }

    net.network.step("lightningd is killed while it holds HTLCs");
    net.carol.restart().await;
    net.network.step("the plugin is killed, which stops lightningd");
    kill(net.carol.plugin_pid());
    net.carol.process.ended(TIMEOUT).await.unwrap();
    net.carol.restart().await;
    net.network.step("lightningd is stopped");
    let _ = net.carol.client.try_call("stop", json!({})).await;
    net.carol.process.ended(TIMEOUT).await.unwrap();
    net.carol.restart().await;
    net.wait_channels().await;
    net.wait_ready().await;
    client.cancel(hash_of(&cancelled), &cancelled.payment_request).await.unwrap();
    client.settle(hash_of(&paid)).await.unwrap();
    let (paying, refused) = (paying.await.unwrap(), refused.await.unwrap());
    assert!(
        paying.succeeded() && paying.attempts.len() == 1 && !refused.succeeded(),
        "{paying:?} {refused:?}"
    );
    net.wait_settled(&paid).await;
    net.network.check_books(Some(&net.carol)).await;

    net.network
        .step("the payer vanishes after the decision, and CLN force-closes and claims the HTLC by itself");
    let (claimed, expiry) = net.settle_without_the_payer().await;
    net.proxy.restart().await.unwrap();
    net.mine(expiry - 17 - u32::try_from(net.network.chain.height().await.unwrap()).unwrap()).await;
    for _ in 0..2 {
        let is_broadcast = || async { net.network.chain.has_transactions().await.then_some(()) };
        wait_until("CLN has broadcast the commitment, and then its claim", is_broadcast).await;
        net.network.wait_state(claimed, InvoiceState::Settling).await;
        // A planned restart need not wait for the claim.
        net.network.muxcli("front-node disable carol --wait --timeout=90").await;
        net.mine(1).await;
    }
    assert!(net.network.wait_state(claimed, InvoiceState::Settled).await.htlcs[0].on_chain);
    let moves = net.carol.client.call("listchainmoves", json!({})).await;
    let claims =
        moves["chainmoves"].as_array().unwrap().iter().filter(|one| one["primary_tag"] == "htlc_fulfill");
    assert_eq!(claims.map(|one| one["credit_msat"].as_u64().unwrap()).sum::<u64>(), 70_000_000);
    net.end().await;
}

scenario!(cln: the_payers_timeout_spend_is_not_a_payment);
async fn the_payers_timeout_spend_is_not_a_payment(backend: Backend) {
    let mut net = MixedNetwork::start(backend).await;
    net.network.set_auto_settle(false).await;
    let (hash, expiry) = net.settle_without_the_payer().await;

    net.network.step("CLN is down until the payer has its refund");
    net.carol.process.kill().await.unwrap();
    net.network.payers[0].restart().await;
    net.network.payers[0].force_close_channel(net.to_carol).await;
    net.network.mine(6).await;
    net.network.mine_to(expiry).await;
    assert!(!net.network.mine_until_resolved(0, hash).await);
    net.carol.restart().await;

    net.network.step("CLN finds no claim");
    let has_result = || async {
        net.mine(10).await;
        let htlc = net.network.clients()[0].invoice(hash).await.ok()??.htlcs.pop()?;
        (htlc.r#final != "open").then_some(htlc)
    };
    let htlc = until("the HTLC has a result", 2 * TIMEOUT, has_result).await.unwrap();
    // If CLN signed the settlement before it saw the close, only the operator can tell the outcome.
    if htlc.r#final == "unconfirmed" {
        let key = format!("--node carol --chan-id {} --htlc-id {}", htlc.chan_id, htlc.htlc_id);
        net.network.muxcli(&format!("htlc resolve lost {key}")).await;
    } else {
        assert_eq!(htlc.r#final, "failed");
    }
    assert_eq!(net.network.wait_state(hash, InvoiceState::Partial).await.amount_received_msat, 0);
    net.end().await;
}

scenario!(cln: a_payer_gains_nothing_by_closing_its_channel_around_a_restart_of_cln);
async fn a_payer_gains_nothing_by_closing_its_channel_around_a_restart_of_cln(backend: Backend) {
    let mut net = MixedNetwork::start(backend).await;
    let client = net.network.clients().remove(0);
    net.network.set_auto_settle(false).await;

    net.network.step("a payment with a part on a closing channel gets no settle decision");
    let undecided = net.invoice(CAPACITY * 9 / 8).await;
    let (dave, pay) = (net.dave.client.clone(), json!({ "invstring": undecided.payment_request }));
    let paying = tokio::spawn(async move { dave.try_call("xpay", pay).await });
    net.network.wait_state(hash_of(&undecided), InvoiceState::Accepted).await;
    let (dave, close) = (net.dave.client.clone(), json!({ "id": net.carol.pubkey, "unilateraltimeout": 0 }));
    let closing = tokio::spawn(async move { dave.try_call("close", close).await });
    let is_closing = || async {
        json!(net.carol.client.channels().await).to_string().contains("SHUTTING_DOWN").then_some(())
    };
    wait_until("the channel is closing", is_closing).await;
    net.mine(1).await;
    let height = net.network.chain.height().await.unwrap();
    let is_reported = || async {
        let status = client.status().await.unwrap();
        status.front_nodes.iter().all(|front| u64::from(front.block_height) == height).then_some(())
    };
    wait_until("the Raft log has a later report from each node", is_reported).await;
    let settle = ["invoice", "settle", &hash_of(&undecided).to_string(), "--timeout=2"];
    let refused = net.network.cluster.muxcli(0, &settle).await.unwrap();
    assert!(refused.err.contains("the channel is not active"), "{refused:?}");
    net.carol.restart().await;
    net.wait_ready().await;
    // CLN replays the part, and its channel is still closing.
    let refused = net.network.cluster.muxcli(0, &settle).await.unwrap();
    assert!(!refused.done(), "{refused:?}");
    client.cancel(hash_of(&undecided), &undecided.payment_request).await.unwrap();
    paying.await.unwrap().unwrap_err();
    net.dave.process.kill().await.unwrap();
    closing.abort();

    net.network.step("CLN dies before it reads the settle response, and the payer force-closes meanwhile");
    let payer = net.network.payers[0].client.clone();
    let usable = || async { (net.network.payers[0].usable_channels().await == 2).then_some(()) };
    wait_until("the payer's channels are usable", usable).await;
    net.wait_ready().await;
    let decided = net.invoice(CAPACITY * 9 / 8).await;
    let request = SendPayment::to(&decided);
    let paying = tokio::spawn(async move { payer.pay(request).await });
    let htlcs = net.network.wait_state(hash_of(&decided), InvoiceState::Accepted).await.htlcs;
    let expiry = htlcs.iter().map(|htlc| htlc.incoming_expiry).min().unwrap();
    net.carol.process.pause().unwrap();
    client.settle(hash_of(&decided)).await.unwrap();
    net.carol.process.kill().await.unwrap();
    net.network.payers[0].force_close_channel(net.to_carol).await;
    net.network.mine(3).await;
    net.carol.restart().await;
    // While the expiry is far away, CLN offers a fee that btcd does not relay.
    net.network.mine_to(expiry - 12).await;
    net.carol.follow(&net.network.chain).await;
    let is_settled = || async {
        if net.network.chain.has_transactions().await {
            net.network.mine(1).await;
        }
        let invoice = client.invoice(hash_of(&decided)).await.unwrap().unwrap();
        (invoice.state() == InvoiceState::Settled).then_some(())
    };
    wait_until("CLN has claimed its parts", is_settled).await;
    assert_eq!(front_nodes_of(&net.wait_settled(&decided).await), 2);
    paying.abort();
    net.end().await;
}

scenario!(cln: the_firewall_filters_cln_forwards_and_opens_and_the_plugin_fails_htlcs_at_the_deadline);
async fn the_firewall_filters_cln_forwards_and_opens_and_the_plugin_fails_htlcs_at_the_deadline(
    backend: Backend,
) {
    let mut net = MixedNetwork::start(backend).await;
    let payer = net.network.payers[0].client.clone();
    let invoice = net.invoice(100_000).await;
    net.stop_alice().await;
    net.dave.client.call("xpay", json!({ "invstring": invoice.payment_request })).await;
    let invoice = net.invoice(1_000_000).await;
    net.dave.client.call("xpay", json!({ "invstring": invoice.payment_request })).await;
    let forward = async |net: &MixedNetwork, label: &str| {
        let invoice = json!({ "amount_msat": 5_000_000, "label": label, "description": "" });
        let invoice = net.dave.client.call("invoice", invoice).await["bolt11"].as_str().unwrap().to_owned();
        payer.pay(SendPayment::for_request(invoice)).await.unwrap()
    };

    net.network.step("a forward passes the firewall, and is refused once its peer is blocked");
    net.wait_route_to_dave().await;
    assert!(forward(&net, "first").await.succeeded());
    let history = net
        .network
        .wait_output("firewall history --front-node carol", |all| all["forwards"].get(0).is_some())
        .await;
    assert!(
        history.to_string().contains(&net.dave.pubkey) && history.to_string().contains("settled"),
        "{history}"
    );
    net.network.muxcli(&format!("firewall set --from {} --mode block", net.network.payers[0].pubkey)).await;
    net.network
        .muxcli("firewall settings --enforce true --channel-policy true --channel-min-size 1000000sat")
        .await;
    let is_refused = || async {
        let open = json!({ "id": net.carol.pubkey, "amount": 100_000, "minconf": 0 });
        net.dave
            .client
            .try_call("fundchannel", open)
            .await
            .err()
            .filter(|why| why.contains("1000000") || why.contains("1,000,000"))
    };
    wait_until("a small channel is refused", is_refused).await;
    let failure = forward(&net, "second").await.attempts.remove(0).failure.unwrap();
    assert_eq!((failure.code, failure.failure_source_index), (15, 1));

    net.network.step("without a proxy, forwards continue and the plugin fails a held HTLC at its deadline");
    let invoice = net.invoice(1_000).await;
    net.proxy.kill_all().await.unwrap();
    // CLN can answer a graph sync with unsorted channel ids, on which LND disconnects.
    net.network.payers[0].restart_with(vec!["--numgraphsyncpeers=0".into()]).await;
    let _: rpc::EmptyMessage = payer.call("/routerrpc.Router/ResetMissionControl", ()).await.unwrap();
    net.carol.wait_channels(2).await;
    net.network.payers[0].channel_with(&net.carol).await;
    assert!(forward(&net, "third").await.succeeded());
    let paying = net.begin_over_carol(&invoice);
    let held = || async {
        let htlcs = net
            .carol
            .client
            .channels()
            .await
            .into_iter()
            .flat_map(|one| one["htlcs"].as_array().unwrap().clone());
        htlcs.into_iter().find(|htlc| {
            htlc["payment_hash"] == hex::encode(&invoice.hash) && htlc["state"] == "RCVD_ADD_ACK_REVOCATION"
        })
    };
    let expiry = wait_until("CLN holds the HTLC", held).await["expiry"].as_u64().unwrap();
    net.mine(u32::try_from(expiry - 20 - net.network.chain.height().await.unwrap()).unwrap()).await;
    assert!(held().await.is_some());
    net.mine(1).await;
    assert_eq!(paying.await.unwrap().attempts[0].failure.as_ref().unwrap().code, 15);
    net.end().await;
}
