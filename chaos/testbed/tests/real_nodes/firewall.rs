//! Tests of the proxy's firewall and channel acceptance policy, operated with `muxcli firewall`.

use super::forward_script::ScriptedForwards;
use super::forward_script::Step::{Cancel, FromHub, Settle, Wait};
use super::hub::{FORWARD_MSAT, HOP_FEE_MSAT, HtlcOutcome, HubNetwork};
use super::{Backend, Lnd, Network, Peer, TIMEOUT, rpc, wait_until};
use mux_testbed::cluster::until;
use serde_json::{Value, json};
use std::time::Instant;

/// The permissions of a proxy's macaroon that was baked without those for the firewall.
const FORMER_PERMISSIONS: &[&str] = &[
    "/lnrpc.Lightning/GetInfo",
    "/lnrpc.Lightning/ListChannels",
    "/lnrpc.Lightning/LookupHtlcResolution",
    "/lnrpc.Lightning/CheckMacaroonPermissions",
    "/lnrpc.Lightning/SubscribeChannelEvents",
    "/routerrpc.Router/HtlcInterceptor",
    "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn",
];

/// The permissions that the firewall needs in addition.
const NEW_PERMISSIONS: &[&str] =
    &["/routerrpc.Router/SubscribeHtlcEvents", "/lnrpc.Lightning/ChannelAcceptor"];

/// `lnrpc.Failure.FailureCode`
const UNKNOWN_NEXT_PEER: i32 = 18;

scenario!(all: the_firewall_observes_then_enforces_limits_and_its_counts_survive_a_restart);
async fn the_firewall_observes_then_enforces_limits_and_its_counts_survive_a_restart(backend: Backend) {
    let mut net = HubNetwork::start(backend, 30).await;
    let mut forwards = ScriptedForwards::new(&net).await;

    net.network.step("by default the firewall only observes, and its counts and history are exact");
    observe(&net, &mut forwards).await;

    net.network.step("it enforces the limit on forwards, but not on payments to the cluster");
    net.change_rules("settings --enforce true").await;
    forwards.run(&net, &[(FromHub(2), "PP"), (FromHub(1), "PPR")]).await;
    assert!(net.pay_cluster(&net.invoice().await, 3).await);
    let status = net.wait_status(|status| status["receiving"]["last_hour"]["settled"] == 3).await;
    assert_eq!(counts(&status["forwards"]), [2, 1, 1, 1], "{status:#}");

    net.network.step("the rules, the pending forwards and the outcomes survive a restart of the proxy");
    net.reconfigure_proxy(|config| config).await;
    let status = net.wait_status(|status| status["forwards"]["pending"] == 2).await;
    assert_eq!(counts(&status["forwards"])[..2], [2, 1], "{status:#}");
    forwards.run(&net, &[(FromHub(1), "PPRR"), (Settle(0), "SPRR"), (FromHub(1), "SPRRP")]).await;
    forwards.clear().await;
    net.wait_status(|status| status["forwards"]["pending"] == 0).await;

    net.network.step("forwards to an invented scid leave nothing behind");
    invent_scids(&net).await;

    net.network.step("queued forwards leave in order, or are refused when their time is up");
    net.change_rules("set --from default --mode queue").await;
    forwards
        .run(&net, &[(FromHub(2), "PP"), (FromHub(1), "PPQ"), (FromHub(1), "PPQQ"), (Cancel(0), "FPPQ")])
        .await;
    net.change_rules("settings --queue-max-secs 1").await;
    forwards.run(&net, &[(Wait, "FPPR")]).await;

    net.network
        .step("a queue survives a reconnect; when the proxy restarts, LND fails it and CLN forwards it");
    net.change_rules("settings --queue-max-secs 300").await;
    forwards.run(&net, &[(FromHub(1), "FPPRQ")]).await;
    net.network.disconnect(net.hub()).await;
    let is_active = || async { net.hub().channel_with(net.alice()).await.active.then_some(()) };
    wait_until("the hub has reconnected", is_active).await;
    forwards.run(&net, &[(FromHub(1), "FPPRQQ"), (Cancel(1), "FFPRPQ")]).await;
    net.reconfigure_proxy(|config| config).await;
    forwards.run(&net, &[(Wait, if backend.is_cln() { "FFPRPP" } else { "FFPRPR" })]).await;
    forwards.clear().await;
    net.wait_status(|status| status["forwards"]["pending"] == 0).await;

    net.network.step("the reserve leaves forwards 6 of the channel's 30 slots");
    net.change_rules("clear --from default").await;
    forwards.run(&net, &[(FromHub(6), "PPPPPP"), (FromHub(1), "PPPPPPR")]).await;
    forwards.clear().await;

    // CLN's proxy needs no macaroon for its node.
    if !backend.is_cln() {
        net.network.step("with a macaroon from 0.6.0, forwards pass and the status says what to add");
        upgrade_macaroon(&mut net, &mut forwards).await;
    }
    net.network.end().await;
}

/// Returns the settled, failed, rejected and would-be rejected HTLCs of the last hour.
fn counts(traffic: &Value) -> [u64; 4] {
    ["settled", "failed", "rejected", "would_reject"].map(|name| traffic["last_hour"][name].as_u64().unwrap())
}

async fn observe(net: &HubNetwork, forwards: &mut ScriptedForwards) {
    net.change_rules("set --from default --max-pending 2").await;
    let sent_at = Instant::now();
    forwards.run(net, &[(FromHub(3), "PPP")]).await;
    let arrived_at = Instant::now();
    let status = net.status().await;
    assert_eq!((&status["enforcing"], &status["warnings"]), (&json!(false), &json!([])));
    assert_eq!(status["forwards"]["pending_msat"], 3 * (FORWARD_MSAT + HOP_FEE_MSAT));
    assert_eq!(
        (&status["rules"][0]["rule"], counts(&status["rules"][0])),
        (&json!("max_pending"), [0, 0, 0, 1])
    );
    let least_ms = arrived_at.elapsed().as_millis() as u64;
    forwards.run(net, &[(Settle(0), "SPP"), (Cancel(1), "SFP"), (Settle(2), "SFS")]).await;
    let hold_ms = least_ms..=sent_at.elapsed().as_millis() as u64;
    forwards.clear().await;

    let history = net.network.wait_output("firewall history", |all| all["forwards"].get(2).is_some()).await;
    let history = history["forwards"].as_array().unwrap();
    assert_eq!(
        history.iter().map(|one| &one["result"]).collect::<Vec<_>>(),
        ["settled", "failed", "settled"]
    );
    let outgoing_channel = net.carol().channel_with(net.alice()).await.chan_id;
    let mut held_ms = 0;
    for forward in history {
        assert_eq!(forward["incoming_peer"], net.hub().pubkey);
        assert_eq!(forward["outgoing_peer"], net.carol().pubkey);
        assert_eq!(forward["outgoing_chan_id"], outgoing_channel.to_string());
        assert_eq!(forward["incoming_amount_msat"], FORWARD_MSAT + HOP_FEE_MSAT);
        assert_eq!(forward["outgoing_amount_msat"], FORWARD_MSAT);
        let held = forward["resolved_at_ms"].as_u64().unwrap() - forward["added_at_ms"].as_u64().unwrap();
        assert!(hold_ms.contains(&held), "{held} ms is not in {hold_ms:?}");
        held_ms += held;
    }

    let peers = net.network.muxcli("firewall peers").await;
    let peers = peers["front_nodes"][0]["peers"].as_array().unwrap();
    let [hub, carol] =
        [net.hub(), net.carol()].map(|lnd| peers.iter().find(|peer| peer["pubkey"] == lnd.pubkey).unwrap());
    assert_eq!([&hub["incoming"], &carol["outgoing"]].map(counts), [[2, 1, 0, 1]; 2]);
    assert_eq!([&hub["outgoing"], &carol["incoming"]].map(counts), [[0; 4]; 2]);
    for factor in ["forward_success", "hold_time"] {
        assert!(
            hub["score"][factor] == 50 && carol["score"][factor].as_u64() > Some(50),
            "{hub:#} {carol:#}"
        );
    }
    // Each of the three times is rounded to milliseconds.
    assert!(carol["outgoing"]["last_hour"]["hold_ms"].as_u64().unwrap().abs_diff(held_ms) <= 3, "{carol:#}");
    assert_eq!((&hub["incoming"]["last_hour"]["hold_ms"], &hub["alias"]), (&json!(0), &json!("hub")));
}

/// Sends more forwards than the limit allows at once, one after the other.
async fn invent_scids(net: &HubNetwork) {
    let failed = counts(&net.status().await["forwards"])[1];
    let mut path = net.network.path(&[net.mallory(), net.hub(), net.alice(), net.carol()]).await;
    for _ in 0..4 {
        path[2].1 += 7;
        let outcome = net.send_forward(&path, net.carol()).await.htlc.wait().await;
        assert_eq!(outcome, HtlcOutcome::Failed { code: UNKNOWN_NEXT_PEER, hops_left: 1 });
    }
    let status = net.wait_status(|status| status["forwards"]["pending"] == 0).await;
    assert_eq!(counts(&status["forwards"])[1], failed + 4, "{status:#}");
    let peers = net.network.muxcli("firewall peers").await;
    assert_eq!(peers["front_nodes"][0]["peers"].as_array().unwrap().len(), 3, "{peers:#}");

    // The history is written in order, so it is complete once it has this payment.
    assert!(net.pay_carol().await);
    let is_payment = |all: &Value| all["forwards"][0]["outgoing_amount_msat"] != FORWARD_MSAT;
    let history = net.network.wait_output("firewall history", is_payment).await;
    let is_real = |forward: &Value| forward["outgoing_peer"] == net.carol().pubkey;
    assert!(history["forwards"].as_array().unwrap().iter().all(is_real), "{history:#}");
}

async fn upgrade_macaroon(net: &mut HubNetwork, forwards: &mut ScriptedForwards) {
    const FILE_NAME: &str = "mux-proxy.macaroon";
    net.change_rules("set --from default --max-pending 1").await;
    net.change_rules("settings --channel-policy true").await;
    let admin = net.network.fronts[0].macaroon_file().display().to_string();
    let former = net
        .network
        .bake_to(FILE_NAME, &net.network.fronts[0], FORMER_PERMISSIONS)
        .await
        .display()
        .to_string();
    net.reconfigure_proxy(|config| config.replace(&admin, &former)).await;
    let names_all = |status: &Value| {
        NEW_PERMISSIONS.iter().all(|call| status["warnings"].to_string().contains(&format!("add uri:{call}")))
    };
    assert_eq!(net.wait_status(names_all).await["enforcing"], false);
    forwards.run(net, &[(FromHub(2), "PP"), (Settle(0), "SP")]).await;
    assert!(net.pay_cluster(&net.invoice().await, 1).await);

    net.network.step("replacing the file is enough, and the missed resolution is reconciled");
    net.network
        .bake_to(FILE_NAME, &net.network.fronts[0], &[FORMER_PERMISSIONS, NEW_PERMISSIONS].concat())
        .await;
    net.wait_status(|status| status["warnings"] == json!([]) && status["forwards"]["pending"] == 1).await;
    forwards.run(net, &[(FromHub(1), "SPR"), (Settle(1), "SSR"), (FromHub(1), "SSRP")]).await;
}

scenario!(all: the_channel_policy_decides_which_channels_open);
async fn the_channel_policy_decides_which_channels_open(backend: Backend) {
    let mut network = Network::start(backend, &["payer"], &["alice"], true).await;
    let (peer, alice) = (&network.payers[0], network.front(0));
    // CLN's hook cannot set a channel's minimum HTLC.
    let own_minimum = peer.channel_with(alice).await.local_constraints.unwrap().min_htlc_msat;
    let minimum = if backend.is_cln() { own_minimum } else { 5_000 };

    network.step("a channel below the minimum size is refused");
    network
        .muxcli(
            "firewall settings --channel-policy true --channel-min-size 1000000sat --channel-min-htlc 5sat",
        )
        .await;
    wait_refusal(peer, alice, 999_999, "the minimum channel size is 1000000 sat").await;

    network.step("a channel of that size opens, with the minimum HTLC size");
    assert_eq!(open(&network, 1_000_000).await, minimum);

    for (on, off) in [("min-score 100", "min-score 0"), ("allow-list-only true", "allow-list-only false")] {
        network.step(&format!("--channel-{on} refuses the peer"));
        for (setting, text) in [(on, "this node does not accept the channel"), (off, REFUSED_BY_OPENER)] {
            network.muxcli(&format!("firewall settings --channel-{setting}")).await;
            wait_refusal(peer, alice, 2_000_000, text).await;
        }
    }

    network.step("a denied peer cannot open a channel of any size");
    network.muxcli(&format!("firewall deny {}", peer.pubkey)).await;
    wait_refusal(peer, alice, 2_000_000, "this node does not accept the channel").await;

    network.step("an allowed peer needs no minimum size");
    network.muxcli(&format!("firewall allow {}", peer.pubkey)).await;
    wait_refusal(peer, alice, 500_000, REFUSED_BY_OPENER).await;
    assert_eq!(open(&network, 500_000).await, minimum);

    network.step("the deny list replaces the allow list");
    network.muxcli(&format!("firewall deny {}", peer.pubkey)).await;
    wait_refusal(peer, alice, 400_000, "this node does not accept the channel").await;

    network.step("while the proxy is paused, LND refuses every channel and CLN accepts it");
    network.proxies[0].process.pause().unwrap();
    // Otherwise the standby would replace the paused proxy.
    network.proxies[0].kill_standby();
    let text = if backend.is_cln() { REFUSED_BY_OPENER } else { "channel rejected" };
    wait_refusal(&network.payers[0], network.front(0), 400_000, text).await;
    network.proxies[0].process.resume().unwrap();
    let (peer, alice) = (&network.payers[0], network.front(0));
    wait_refusal(peer, alice, 400_000, "this node does not accept the channel").await;

    network.step("without the policy, the node's own terms apply again");
    network.muxcli("firewall settings --channel-policy false").await;
    wait_refusal(peer, alice, 400_000, REFUSED_BY_OPENER).await;
    assert_eq!(open(&network, 400_000).await, own_minimum);
    network.end().await;
}

/// The opener's own error after the front node has accepted a channel from [`wait_refusal`].
const REFUSED_BY_OPENER: &str = "CSV delay too large";

/// Proposes channels until one is refused with this text. If the front node accepts one, the opener refuses its CSV
/// delay, so that no channel opens before the proxy has the new rules.
async fn wait_refusal(peer: &Lnd, alice: &Peer, size_sat: i64, text: &str) {
    let open = rpc::OpenChannel {
        remote_csv_delay: 1,
        max_local_csv: 1,
        ..rpc::OpenChannel::to(&alice.pubkey, size_sat)
    };
    let last = std::cell::RefCell::new(String::new());
    let refused = until(text, TIMEOUT, || async {
        let opened =
            peer.client.call::<_, rpc::EmptyMessage>("/lnrpc.Lightning/OpenChannelSync", open.clone());
        last.replace(opened.await.unwrap_err().message().to_owned());
        last.borrow().contains(text).then_some(())
    });
    refused.await.unwrap_or_else(|error| panic!("{error}: {last:?}"));
}

/// Opens a channel to the front node, and returns the smallest HTLC that the peer may send on it.
async fn open(network: &Network, size_sat: i64) -> u64 {
    let (peer, alice) = (&network.payers[0], network.front(0));
    network
        .publish(peer, "/lnrpc.Lightning/OpenChannelSync", &rpc::OpenChannel::to(&alice.pubkey, size_sat))
        .await;
    network.mine(6).await;
    let opened = || async { peer.channels().await.into_iter().find(|channel| channel.capacity == size_sat) };
    wait_until("the channel is open", opened).await.local_constraints.unwrap().min_htlc_msat
}
