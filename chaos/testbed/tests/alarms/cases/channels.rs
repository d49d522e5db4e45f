//! Channels, liquidity and the firewall.

use crate::case::Case;
use crate::support::{ALICE, TestCluster, wait_until};
use mux_proto::lndsim::v1::set_downstream_request::Behaviour;
use mux_proto::lndsim::v1::{AddHtlcRequest, ChannelRef, OpenChannelRequest, SetDownstreamRequest};
use mux_testbed::payer::{PaymentDefect, PaymentPlan};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The channels of the jamming forwards, and the peer of the outgoing one.
const INCOMING: u64 = 700_001 << 40;
const OUTGOING: u64 = 700_002 << 40;
const TO: &str = "02c6047f9441ed7d6d3045406e95c07cd85c778e4b8cef3ca7abac09b95c709ee5";
const SLOTS: u32 = 3;

rows![
    forwards_in_every_slot_raise_channel_jammed,
    an_incomplete_payment_that_fills_the_share_raises_channels_under_pressure,
    offline_peers_raise_no_peers,
    a_small_channel_raises_receivable_low,
    rules_that_cannot_be_saved_raise_firewall_degraded,
    a_rate_limit_below_the_traffic_raises_firewall_rejects,
];

async fn open(world: &TestCluster, channel: OpenChannelRequest) {
    world.cluster.lnds[ALICE].control().open_channel(channel).await.unwrap();
}

async fn height(world: &TestCluster) -> u32 {
    world.cluster.lnds[ALICE].state().await.unwrap().chain.unwrap().height
}

async fn set_downstream(world: &TestCluster, behaviour: Behaviour) {
    let request = SetDownstreamRequest { chan_id: OUTGOING, behaviour: behaviour.into() };
    world.cluster.lnds[ALICE].control().set_downstream(request).await.unwrap();
}

async fn open_jammable_channels(world: &TestCluster) {
    let funded = OpenChannelRequest { capacity_sat: 2_000_000, local_sat: 1_000_000, ..Default::default() };
    open(world, OpenChannelRequest { chan_id: INCOMING, max_accepted_htlcs: SLOTS, ..funded.clone() }).await;
    open(world, OpenChannelRequest { chan_id: OUTGOING, remote_pubkey: TO.into(), ..funded }).await;
    set_downstream(world, Behaviour::Hold).await;
    wait_until("the firewall knows the channels", || async {
        world.json(0, &["firewall", "peers"]).await.to_string().contains(TO).then_some(())
    })
    .await;
}

async fn jam(world: &TestCluster) {
    let height = height(world).await;
    for _ in 0..SLOTS {
        let forward = AddHtlcRequest {
            chan_id: INCOMING,
            payment_hash: rand::random::<[u8; 32]>().to_vec().into(),
            incoming_amount_msat: 1_001_000,
            outgoing_amount_msat: 1_000_000,
            incoming_expiry: height + 200,
            outgoing_expiry: height + 100,
            outgoing_requested_chan_id: OUTGOING,
            onion_blob: vec![0; 1_366].into(),
            ..Default::default()
        };
        world.cluster.lnds[ALICE].control().add_htlc(forward).await.unwrap();
    }
}

fn forwards_in_every_slot_raise_channel_jammed() -> Case {
    Case::new("MuxChannelJammed")
        .prepare(async |world| open_jammable_channels(world).await)
        .cause(async |world| jam(world).await)
        .check(async |world| {
            world.assert_status_has(&["uses 3 of 3 HTLC slots", "but a channel is jammed."]).await
        })
        // A limit does not end the forwards that are already pending.
        .remedy(async |world| {
            world.cli(0, &["firewall", "set", "--to", TO, "--max-pending", "1"]).await;
            world.cli(0, &["firewall", "settings", "--enforce", "true"]).await;
            set_downstream(world, Behaviour::Fail).await;
        })
}

fn an_incomplete_payment_that_fills_the_share_raises_channels_under_pressure() -> Case {
    Case::new("MuxChannelsUnderPressure")
        .prepare(async |world| {
            world.cluster.replicas[0].client.set_mpp_timeout(600_000).await.unwrap();
            world.cli(0, &["settings", "--max-held-per-channel", "2"]).await;
        })
        .cause(async |world| {
            let plan = PaymentPlan::new("incomplete", world.invoice(400_000).await.0, 2);
            let paying = world.begin(PaymentPlan { deviation: PaymentDefect::Incomplete, ..plan });
            world.keep(paying);
        })
        .check(async |world| {
            world.assert_status_has(&["Multi-part payments can fail on a channel of alice"]).await
        })
        .remedy(async |world| {
            world.cli(0, &["settings", "--max-held-per-channel", "400"]).await;
        })
}

async fn disconnect_peers(world: &TestCluster) {
    world.cluster.lnds[ALICE].control().peer_disconnect(ChannelRef { chan_id: 0 }).await.unwrap();
}

fn offline_peers_raise_no_peers() -> Case {
    Case::new("MuxNoPeers")
        .cause(async |world| disconnect_peers(world).await)
        .check(async |world| {
            world.assert_status_has(&["down: No new payment can arrive, because every peer"]).await
        })
        .remedy(async |world| open(world, OpenChannelRequest::default()).await)
}

fn a_small_channel_raises_receivable_low() -> Case {
    Case::new("MuxReceivableLow")
        .cause(async |world| {
            disconnect_peers(world).await;
            open(world, OpenChannelRequest { capacity_sat: 50_000, ..Default::default() }).await;
        })
        .also(&["MuxNoPeers"])
        .remedy(async |world| open(world, OpenChannelRequest::default()).await)
}

/// The proxy writes its rules to this path first.
fn unfinished_rules(world: &TestCluster) -> PathBuf {
    world.cluster.dir().join("proxy-alice-firewall/rules.pb.new")
}

fn rules_that_cannot_be_saved_raise_firewall_degraded() -> Case {
    Case::new("MuxFirewallDegraded")
        .cause(async |world| {
            fs::create_dir(unfinished_rules(world)).unwrap();
            world.cli(0, &["firewall", "settings", "--enforce", "true"]).await;
        })
        .check(async |world| {
            world.assert_status_has(&["Detail: the firewall rules will not survive a restart"]).await
        })
        .remedy(async |world| fs::remove_dir(unfinished_rules(world)).unwrap())
}

/// The forwards continue after the remedy.
fn a_rate_limit_below_the_traffic_raises_firewall_rejects() -> Case {
    Case::new("MuxFirewallRejects")
        .cause(async |world| {
            world.cli(0, &["firewall", "set", "--from", "default", "--max-hourly-rate", "1"]).await;
            let load = world.load.clone();
            world.keep(AbortOnDropHandle::new(tokio::spawn(async move {
                for _ in 0..2_000 {
                    load.forward_through(ALICE).await;
                    sleep(Duration::from_millis(100)).await;
                }
            })));
        })
        .remedy(async |world| {
            world.cli(0, &["firewall", "clear", "--from", "default"]).await;
        })
}
