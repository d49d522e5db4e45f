//! Follows a front node's channels. Events say at once which are active, and lists reconcile the rest.

use super::watch::{FrontNodeUpdate, InboundLiquidity, NewList, SUBSCRIBE_RETRY};
use crate::link::ChannelSums;
use crate::link::reach::ListedChannel;
use mux_proto::lnrpc::Channel;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use mux_proto::lnrpc::channel_point::FundingTxid;
use mux_proto::routerrpc::{HtlcEvent, htlc_event::Event};
use muxd_front_node::{EventSelection, LndClient, NodeKind, commitment, listing};
use muxd_lightning::polling::idle_interval;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::Streaming;

/// Interval between `ListChannels` calls when no channel event arrives, unless a big node is idle.
const CHANNELS_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum interval between `ListChannels` calls, which batches channel events. The call is expensive with thousands of
/// channels.
const CHANNELS_DEBOUNCE: Duration = Duration::from_millis(50);

/// The last list, corrected by later events.
#[derive(Default)]
struct KnownChannels {
    channels: Vec<Channel>,
    /// The activity that events have reported since the last list was requested, by channel point.
    reported: BTreeMap<String, bool>,
}

impl KnownChannels {
    /// Applies an event about a channel's activity. Returns whether the channel is known.
    fn apply(&mut self, change: &Changed) -> bool {
        let (Changed::ActiveChannel(point) | Changed::InactiveChannel(point)) = change else { return false };
        let txid = match &point.funding_txid {
            Some(FundingTxid::FundingTxidBytes(bytes)) => {
                hex::encode(bytes.iter().rev().copied().collect::<Vec<_>>())
            }
            Some(FundingTxid::FundingTxidStr(text)) => text.clone(),
            None => return false,
        };
        let (point, is_active) =
            (format!("{txid}:{}", point.output_index), matches!(change, Changed::ActiveChannel(_)));
        let found = self.channels.iter_mut().find(|channel| channel.channel_point == point);
        self.reported.insert(point, is_active);
        found.map(|channel| channel.active = is_active).is_some()
    }

    /// A slow list can be older than the events that arrived before it.
    fn replace(&mut self, channels: Vec<Channel>) {
        self.channels = channels;
        for channel in &mut self.channels {
            channel.active = self.reported.get(&channel.channel_point).copied().unwrap_or(channel.active);
        }
    }

    /// Returns the interval between lists while no HTLC passes, if it is longer than usual.
    fn idle_interval(&self) -> Option<Duration> {
        let interval = idle_interval(CHANNELS_INTERVAL, self.channels.len());
        let is_idle = self.channels.iter().all(|channel| channel.pending_htlcs.is_empty());
        (is_idle && interval > CHANNELS_INTERVAL).then_some(interval)
    }
}

/// Returns when the receiver of `updates` is dropped.
pub(super) async fn follow_channels(client: &LndClient, updates: &mpsc::Sender<FrontNodeUpdate>) {
    let (known, changed, flipped) = (Mutex::new(KnownChannels::default()), Notify::new(), Notify::new());
    let listen = async {
        loop {
            let mut subscribing = std::pin::pin!(client.channel_events_of(EventSelection::ForLink));
            let answer = timeout(SUBSCRIBE_RETRY, &mut subscribing).await;
            // LND confirms a subscription only with its first event, which an idle node may never send.
            if known.lock().idle_interval().is_some() {
                changed.notify_one();
            }
            let answer = if let Ok(answer) = answer { answer } else { subscribing.await };
            if let Ok(mut events) = answer {
                // Changes from before the subscription was confirmed may have been missed.
                changed.notify_one();
                while let Ok(Some(event)) = events.message().await {
                    let is_applied = event.channel.as_ref().is_some_and(|change| known.lock().apply(change));
                    if is_applied {
                        flipped.notify_one();
                    }
                    // LND also sends an event for every commitment. Those need no `ListChannels` call.
                    if event.r#type() != UpdateType::ChannelUpdate
                        && !(is_applied && known.lock().idle_interval().is_some())
                    {
                        changed.notify_one();
                    }
                    let Some(change) = event.channel else { continue };
                    client.remember_point(&change);
                    if let Some(update) = commitment_in(change) {
                        let _ = updates.send(update).await;
                    }
                }
            }
            sleep(SUBSCRIBE_RETRY).await;
        }
    };
    let publish = async {
        loop {
            flipped.notified().await;
            // The summary is made last, so that it cannot overtake a newer one.
            let Ok(permit) = updates.reserve().await else { return };
            permit.send(summarise(&known.lock().channels, None));
            sleep(CHANNELS_DEBOUNCE).await;
        }
    };
    tokio::select! {
        () = listen => (),
        () = publish => (),
        () = keep_listing(client, &known, &changed, updates) => (),
    }
}

async fn keep_listing(
    client: &LndClient,
    known: &Mutex<KnownChannels>,
    changed: &Notify,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) {
    let mut before = Duration::ZERO;
    loop {
        // Without an HTLC event, the next list would have the same balances.
        let may_idle = client.kind() != NodeKind::Cln && known.lock().idle_interval().is_some();
        let htlcs = if may_idle { client.htlc_events().await.ok() } else { None };
        let asked_at = Instant::now();
        known.lock().reported.clear();
        let listed = client.list_channels().await;
        let took = asked_at.elapsed();
        if let Ok(channels) = listed {
            let Ok(permit) = updates.reserve().await else { return };
            let listing = listing(&channels);
            known.lock().replace(channels);
            let usual_at = Instant::now() + CHANNELS_INTERVAL;
            let next_at = known.lock().idle_interval().map_or(usual_at, |interval| Instant::now() + interval);
            permit.send(summarise(&known.lock().channels, Some(NewList { listing, asked_at, next_at })));
            let due = async { tokio::join!(sleep_until(usual_at), first_htlc(htlcs)) };
            tokio::select! {
                () = changed.notified() => {}
                _ = timeout_at(next_at, due) => {}
            }
            sleep_until(asked_at + pause_after(before, took)).await;
        } else {
            // LND may be waiting for its chain backend. Retry without waiting for an event, because changes may have
            // been missed.
            sleep(took.max(SUBSCRIBE_RETRY)).await;
        }
        before = took;
    }
}

/// Waits for an HTLC or the end of the subscription, and closes it.
async fn first_htlc(events: Option<Streaming<HtlcEvent>>) {
    let Some(mut events) = events else { return };
    while let Ok(Some(HtlcEvent { event: Some(Event::SubscribedEvent(_)), .. })) = events.message().await {}
}

/// Returns the update for a commitment with incoming HTLCs.
fn commitment_in(change: Changed) -> Option<FrontNodeUpdate> {
    let Changed::UpdatedChannel(update) = change else { return None };
    let channel = update.channel.filter(|all| all.pending_htlcs.iter().any(|htlc| htlc.incoming))?;
    Some(FrontNodeUpdate::Committed(channel.chan_id, commitment(&channel)))
}

/// Returns the minimum interval between `ListChannels` calls, given the durations of the last two calls. The interval
/// grows only if both were slow, because a single slow call usually means that LND was briefly waiting for its chain
/// backend.
fn pause_after(before: Duration, took: Duration) -> Duration {
    CHANNELS_DEBOUNCE.max(took.min(before).saturating_mul(10))
}

fn summarise(channels: &[Channel], list: Option<NewList>) -> FrontNodeUpdate {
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
        channels: channels.iter().filter_map(ListedChannel::from_lnd).collect(),
        list,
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
        let FrontNodeUpdate::Channels { room, .. } = summarise(&[true, false, true].map(channel), None)
        else {
            panic!("expected a channel update")
        };
        assert_eq!(room, InboundLiquidity { active: 2, inactive: 1, receivable_msat: 10_000 });
    }

    #[test]
    fn an_event_changes_the_activity_at_once_and_a_slow_list_does_not_undo_it() {
        let listed = vec![Channel { channel_point: "0201:3".into(), ..Default::default() }];
        let mut known = KnownChannels { channels: listed.clone(), ..Default::default() };
        let funding_txid = Some(FundingTxid::FundingTxidBytes(vec![1, 2].into()));
        assert!(known.apply(&Changed::ActiveChannel(mux_proto::lnrpc::ChannelPoint {
            funding_txid,
            output_index: 3
        })));
        assert!(known.channels[0].active);
        known.replace(listed);
        assert!(known.channels[0].active);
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
            let FrontNodeUpdate::Channels { is_public, .. } = summarise(&channels, None) else {
                panic!("expected a channel update")
            };
            assert_eq!(is_public, expected, "{channels:?}");
        }
    }
}
