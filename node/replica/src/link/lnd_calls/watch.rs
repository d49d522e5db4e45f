//! Monitors a front node's liveness, chain tip and channels. Standbys do this too, so that they are ready for a
//! takeover.
//!
//! LND counts as alive while it responds to calls that do not need its chain backend. `GetInfo` waits for that backend,
//! which can stall for a long time while payments continue. `GetInfo` therefore only provides the node's identity and
//! tip, and a missing response is not treated as a failure.

use super::tips::TipTracker;
use crate::link::backoff::{Backoff, jitter};
use crate::link::reach::ListedChannel;
use crate::link::{ChannelSums, LinkTiming};
use mux_proto::lnrpc::Channel;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use mux_raft::clock::Clock;
use mux_raft::machine::command::ChainTip;
use mux_raft::mutant::{Mutant, planted};
use muxd_front_node::{ChannelSnapshot, Commitment, commitment, listing};
use muxd_front_node::{Dialer, EndpointConnection, EventSelection, LndClient, LndError};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Delay before the next probe after an error.
const PROBE_RETRY: Duration = Duration::from_millis(300);

/// Number of consecutive probe errors after which the connection is dropped.
const PROBE_ERRORS_MAX: u32 = 2;

/// Interval between `GetInfo` calls when no block arrives.
const INFO_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum delay between `GetInfo` calls, because thousands of blocks may arrive in a row.
const INFO_PAUSE: Duration = Duration::from_millis(300);

/// Interval between `ListChannels` calls when no channel event arrives.
const CHANNELS_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum interval between `ListChannels` calls, which batches channel events. The call is expensive with thousands of
/// channels.
const CHANNELS_DEBOUNCE: Duration = Duration::from_millis(50);

/// Delay before reopening a subscription that ended.
const SUBSCRIBE_RETRY: Duration = Duration::from_secs(1);

/// The maximum number of remembered pending channels. Peers can announce channels that never confirm.
const PENDING_CHANNELS_MAX: usize = 10_000;

/// An update from the watcher about a front node.
pub(crate) enum FrontNodeUpdate {
    /// The node is connected and serves calls. `is_checked` is whether its identity is already verified.
    Connected {
        client: Box<LndClient>,
        is_checked: bool,
    },
    /// The node passed the preflight checks.
    Checked(Box<mux_proto::lnrpc::GetInfoResponse>),
    /// The client switched to a new macaroon, which may permit calls that LND rejected before.
    Admitted,
    /// The node is unreachable or must not be used.
    Lost(LndError),
    Tip(ChainTip),
    /// The peer of this channel signed a new commitment.
    Committed(u64, Commitment),
    /// One event subscription reported this channel as pending and then as open.
    Opened(u64),
    Channels {
        /// All ids of the active channels, including aliases.
        active: BTreeSet<u64>,
        room: InboundLiquidity,
        sums: ChannelSums,
        /// Whether the node has an announced channel, or no channels at all.
        is_public: bool,
        /// The pending HTLCs.
        listing: ChannelSnapshot,
        /// The id and `lifetime` of each channel.
        lifetimes: Vec<(u64, i64)>,
        channels: Arc<[ListedChannel]>,
        /// Time at which the list was requested.
        asked_at: Instant,
    },
}

/// A front node's channel counts and inbound liquidity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InboundLiquidity {
    pub(crate) active: usize,
    /// Number of channels whose peer is offline or that are about to close.
    pub(crate) inactive: usize,
    /// Total amount that the active channels can receive.
    pub(crate) receivable_msat: u64,
}

/// Monitors the node and reconnects after every failure, until the receiver of `updates` is dropped.
pub(crate) async fn watch(
    dialer: &Dialer,
    timing: &LinkTiming,
    (network, clock): (&str, Arc<dyn Clock>),
    updates: mpsc::Sender<FrontNodeUpdate>,
) {
    let mut backoff = Backoff::new(timing);
    let tips = Mutex::new(TipTracker::new(network));
    let chain = ChainState { tips, began: Instant::now(), clock };
    loop {
        let error = match dialer.attach().await {
            Ok(attached) => {
                backoff.reset();
                Box::pin(watch_connection(attached, (dialer, &chain), timing, &updates)).await
            }
            Err(error) => error,
        };
        if matches!(error, LndError::Refused(_)) {
            dialer.doubt();
        }
        let pause = jitter(backoff.failed(&error));
        if updates.send(FrontNodeUpdate::Lost(error)).await.is_err() {
            return;
        }
        sleep(pause).await;
    }
}

/// The state of the node's chain, which persists across reconnects.
struct ChainState {
    tips: Mutex<TipTracker>,
    began: Instant,
    clock: Arc<dyn Clock>,
}

async fn watch_connection(
    EndpointConnection { client, is_checked }: EndpointConnection,
    (dialer, chain): (&Dialer, &ChainState),
    timing: &LinkTiming,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) -> LndError {
    let connected = FrontNodeUpdate::Connected { client: Box::new(client.clone()), is_checked };
    let _ = updates.send(connected).await;
    let block = Notify::new();
    tokio::select! {
        error = probe(&client, timing) => error,
        refusal = examine(&client, (dialer, chain), &block, updates) => refusal,
        () = follow_blocks(&client, chain, &block, updates) => unreachable_watch(&client),
        () = follow_channels(&client, updates) => unreachable_watch(&client),
        () = dialer.proxy_returns(&client) => LndError::Unreachable {
            endpoint: client.endpoint().to_owned(),
            reason: "its proxy is available again, so the stream is moving to the proxy".into(),
        },
    }
}

/// Returns the error for a subscription loop that exited, which only happens when the link stops.
fn unreachable_watch(client: &LndClient) -> LndError {
    LndError::Unreachable { endpoint: client.endpoint().to_owned(), reason: "the link is stopped".into() }
}

/// Probes the node's liveness until it fails, and returns the error.
async fn probe(client: &LndClient, timing: &LinkTiming) -> LndError {
    let mut errors: u32 = 0;
    loop {
        sleep(if errors == 0 { PROBE_INTERVAL } else { PROBE_RETRY }).await;
        let deadline_ms = u64::try_from(timing.answer_timeout.as_millis()).unwrap_or(u64::MAX);
        let silent = planted(Mutant::InfoIsLife)
            && timeout(timing.answer_timeout, client.checked_info()).await.is_err();
        if silent {
            return LndError::Deadline { call: "GetInfo", deadline_ms };
        }
        match timeout(timing.answer_timeout, client.require_active()).await {
            Ok(Ok(())) => errors = 0,
            Err(_) => return LndError::Deadline { call: "GetState", deadline_ms },
            Ok(Err(error @ LndError::NotActive { .. })) => return error,
            Ok(Err(error)) => {
                errors = errors.saturating_add(1);
                if errors >= PROBE_ERRORS_MAX {
                    return error;
                }
            }
        }
    }
}

/// Calls `GetInfo` periodically and after each block, to repeat the preflight checks and read the tip. Returns only if
/// the node must not be used; a missing response is not an error. A revoked macaroon is replaced on the same
/// connection, because a reconnect would drop the interceptor stream.
async fn examine(
    client: &LndClient,
    (dialer, chain): (&Dialer, &ChainState),
    block: &Notify,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) -> LndError {
    loop {
        let answer = client.checked_info().await;
        if dialer.exchange_macaroon(client).await {
            let _ = updates.send(FrontNodeUpdate::Admitted).await;
            continue;
        }
        match answer {
            Ok(info) => {
                let _ = updates.send(FrontNodeUpdate::Checked(Box::new(info.clone()))).await;
                let unix = Duration::from_millis(chain.clock.wall_ms());
                let tip = chain.tips.lock().info(&info, chain.began.elapsed(), unix);
                if let Some(tip) = tip {
                    let _ = updates.send(FrontNodeUpdate::Tip(tip)).await;
                }
            }
            Err(error @ LndError::Refused(_)) => return error,
            Err(error) => {
                tracing::debug!(endpoint = client.endpoint(), %error, "failed to get the chain tip from LND")
            }
        }
        sleep(INFO_PAUSE).await;
        let _ = timeout(INFO_INTERVAL, block.notified()).await;
    }
}

async fn follow_blocks(
    client: &LndClient,
    chain: &ChainState,
    block: &Notify,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) {
    loop {
        if let Ok(mut epochs) = client.block_epochs().await {
            while let Ok(Some(epoch)) = epochs.message().await {
                let tip = chain.tips.lock().epoch(&epoch, chain.began.elapsed());
                if let Some(tip) = tip {
                    let _ = updates.send(FrontNodeUpdate::Tip(tip)).await;
                }
                block.notify_one();
            }
        }
        sleep(SUBSCRIBE_RETRY).await;
    }
}

async fn follow_channels(client: &LndClient, updates: &mpsc::Sender<FrontNodeUpdate>) {
    let changed = Notify::new();
    let listen = async {
        loop {
            if let Ok(mut events) = client.channel_events_of(EventSelection::ForLink).await {
                // Changes from before the subscription was confirmed may have been missed.
                changed.notify_one();
                let mut pending = BTreeSet::new();
                while let Ok(Some(event)) = events.message().await {
                    // LND 0.21 also sends an event for every commitment. Those need no `ListChannels` call.
                    if event.r#type() != UpdateType::ChannelUpdate {
                        changed.notify_one();
                    }
                    let Some(change) = event.channel else { continue };
                    client.remember_point(&change);
                    if let Some(update) = update_for(change, &mut pending) {
                        let _ = updates.send(update).await;
                    }
                }
            }
            sleep(SUBSCRIBE_RETRY).await;
        }
    };
    let list = async {
        let mut before = Duration::ZERO;
        loop {
            let started = Instant::now();
            let listed = client.list_channels().await;
            let took = started.elapsed();
            match listed {
                Ok(channels) => {
                    if updates.send(summarise(&channels, started)).await.is_err() {
                        return;
                    }
                    let _ = timeout(CHANNELS_INTERVAL, changed.notified()).await;
                    tokio::time::sleep_until(started + pause_after(before, took)).await;
                }
                // LND may be waiting for its chain backend. Retry without waiting for an event, because changes may
                // have been missed.
                Err(_) => sleep(took.max(SUBSCRIBE_RETRY)).await,
            }
            before = took;
        }
    };
    tokio::select! {
        () = listen => (),
        () = list => (),
    }
}

/// Translates a channel event. `pending` has the channel points that this subscription has reported as pending.
fn update_for(change: Changed, pending: &mut BTreeSet<String>) -> Option<FrontNodeUpdate> {
    match change {
        Changed::PendingOpenChannel(funding) => {
            if pending.len() >= PENDING_CHANNELS_MAX {
                pending.pop_first();
            }
            let txid: Vec<u8> = funding.txid.iter().rev().copied().collect();
            pending.insert(format!("{}:{}", hex::encode(txid), funding.output_index));
            None
        }
        Changed::OpenChannel(channel) => {
            pending.remove(&channel.channel_point).then_some(FrontNodeUpdate::Opened(channel.chan_id))
        }
        Changed::UpdatedChannel(update) => {
            let channel = update.channel.filter(|all| all.pending_htlcs.iter().any(|htlc| htlc.incoming))?;
            Some(FrontNodeUpdate::Committed(channel.chan_id, commitment(&channel)))
        }
        _ => None,
    }
}

/// Returns the minimum interval between `ListChannels` calls, given the durations of the last two calls. The interval
/// grows only if both were slow, because a single slow call usually means that LND was briefly waiting for its chain
/// backend.
fn pause_after(before: Duration, took: Duration) -> Duration {
    CHANNELS_DEBOUNCE.max(took.min(before).saturating_mul(10))
}

fn summarise(channels: &[Channel], asked_at: Instant) -> FrontNodeUpdate {
    let active = channels.iter().filter(|channel| channel.active);
    let number = active.clone().count();
    let room = InboundLiquidity {
        active: number,
        inactive: channels.len().saturating_sub(number),
        receivable_msat: active.clone().map(receivable_msat).fold(0, u64::saturating_add),
    };
    // A node without channels counts as public, so that it is not reported as having only private channels.
    let is_public = channels.is_empty() || channels.iter().any(|channel| !channel.private);
    let ids = active.flat_map(|channel| {
        [channel.chan_id, channel.zero_conf_confirmed_scid]
            .into_iter()
            .chain(channel.alias_scids.iter().copied())
    });
    let active = ids.filter(|id| *id != 0).collect();
    FrontNodeUpdate::Channels {
        active,
        room,
        sums: sums(channels),
        is_public,
        listing: listing(channels),
        lifetimes: channels.iter().map(|channel| (channel.chan_id, channel.lifetime)).collect(),
        channels: channels.iter().filter_map(ListedChannel::from_lnd).collect(),
        asked_at,
    }
}

fn sums(channels: &[Channel]) -> ChannelSums {
    let satoshi = |amount: i64| u64::try_from(amount).unwrap_or(0);
    let mut sums = ChannelSums::default();
    for channel in channels {
        let count = if channel.active { &mut sums.active } else { &mut sums.inactive };
        *count = count.saturating_add(1);
        sums.local_sat = sums.local_sat.saturating_add(satoshi(channel.local_balance));
        sums.remote_sat = sums.remote_sat.saturating_add(satoshi(channel.remote_balance));
        for htlc in &channel.pending_htlcs {
            let held = if htlc.incoming { &mut sums.incoming_sat } else { &mut sums.outgoing_sat };
            *held = held.saturating_add(satoshi(htlc.amount));
        }
    }
    sums
}

/// Returns the amount that the peer can send: its balance minus its reserve, capped at the limit for pending HTLCs.
fn receivable_msat(channel: &Channel) -> u64 {
    let balance_sat = u64::try_from(channel.remote_balance).unwrap_or(0);
    let limits = channel.remote_constraints.unwrap_or_default();
    let spendable = balance_sat.saturating_sub(limits.chan_reserve_sat).saturating_mul(1_000);
    if limits.max_pending_amt_msat == 0 { spendable } else { spendable.min(limits.max_pending_amt_msat) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inbound_liquidity_includes_only_active_channels() {
        let channel = |active| Channel { active, remote_balance: 5, ..Default::default() };
        let FrontNodeUpdate::Channels { room, .. } =
            summarise(&[true, false, true].map(channel), Instant::now())
        else {
            panic!("expected a channel update")
        };
        assert_eq!(room, InboundLiquidity { active: 2, inactive: 1, receivable_msat: 10_000 });
    }

    #[test]
    fn a_channel_is_reported_as_opened_only_if_the_same_subscription_saw_it_pending() {
        let funding = mux_proto::lnrpc::PendingUpdate { txid: vec![1, 2].into(), output_index: 3 };
        let channel = Channel { channel_point: "0201:3".into(), chan_id: 7, ..Default::default() };
        let mut pending = BTreeSet::new();
        assert!(update_for(Changed::OpenChannel(channel.clone()), &mut pending).is_none());
        update_for(Changed::PendingOpenChannel(funding), &mut pending);
        assert!(matches!(
            update_for(Changed::OpenChannel(channel), &mut pending),
            Some(FrontNodeUpdate::Opened(7))
        ));
    }

    #[test]
    fn the_list_channels_interval_grows_only_after_two_slow_calls() {
        let (fast, slow) = (Duration::from_millis(20), Duration::from_secs(9));
        assert_eq!(pause_after(fast, slow), Duration::from_millis(200));
        assert_eq!(pause_after(slow, fast), Duration::from_millis(200));
        assert_eq!(pause_after(slow, slow), Duration::from_secs(90));
        assert_eq!(pause_after(fast, Duration::ZERO), CHANNELS_DEBOUNCE);
    }

    #[test]
    fn a_node_is_public_if_one_of_its_channels_is_announced() {
        let channel = |private| Channel { private, ..Default::default() };
        for (channels, expected) in [
            (vec![channel(true), channel(true)], false),
            (vec![channel(true), channel(false)], true),
            (vec![], true),
        ] {
            let FrontNodeUpdate::Channels { is_public, .. } = summarise(&channels, Instant::now()) else {
                panic!("expected a channel update")
            };
            assert_eq!(is_public, expected, "{channels:?}");
        }
    }
}
