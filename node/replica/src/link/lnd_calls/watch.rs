//! What is watched on a connection to a front node, whether or not this replica owns the link: that LND
//! answers, its tip, and its channels. Standbys watch too, so that a take-over starts warm.
//!
//! LND is alive while it answers what needs nothing but itself. `GetInfo` waits for LND's chain backend, which may stand still
//! for long while payments go on: it tells who the node is and where its chain ends, and that it does not answer says nothing.

use super::tips::Tips;
use crate::link::backoff::{Backoff, jitter};
use crate::link::{ChannelSums, LinkTiming};
use mux_proto::lnrpc::Channel;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use mux_raft::clock::Clock;
use mux_raft::machine::command::ChainTip;
use mux_raft::mutant::{Mutant, planted};
use muxd_front_node::{Attached, Dialer, LndClient, LndError};
use muxd_front_node::{Commitment, Listing, commitment, listing};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

/// How often an answering node is asked again.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How soon a node is asked again that gave an error.
const PROBE_RETRY: Duration = Duration::from_millis(300);

/// Errors in a row after which the connection is given up.
const PROBE_ERRORS_MAX: u32 = 2;

/// How often the node is asked for its tip, beside the blocks that it announces.
const INFO_INTERVAL: Duration = Duration::from_secs(5);

/// The same after a block, when thousands may follow.
const INFO_PAUSE: Duration = Duration::from_millis(300);

/// How often channels are listed although no change was heard of.
const CHANNELS_INTERVAL: Duration = Duration::from_secs(30);

/// Changes of channels that come together are looked at together. With thousands of channels a list is work for LND.
const CHANNELS_DEBOUNCE: Duration = Duration::from_millis(50);

/// How soon an ended subscription is opened again.
const SUBSCRIBE_RETRY: Duration = Duration::from_secs(1);

/// What the watcher sees.
pub(crate) enum Sight {
    /// A node that serves calls. `is_checked`: it is the one that it should be.
    Connected { client: Box<LndClient>, is_checked: bool },
    /// The node has passed the gate, and told when its last block was found (Unix time in seconds).
    Checked { block_at_s: u64 },
    /// It takes another macaroon, which is used now: what it refused it may permit.
    Admitted,
    /// It cannot be used (any more).
    Lost(LndError),
    /// Its tip, just now.
    Tip(ChainTip),
    /// The peer of this channel signed another commitment.
    Committed(u64, Commitment),
    /// Its channels.
    Channels {
        /// Active ones, under all their ids.
        active: BTreeSet<u64>,
        /// How many, and what they can take.
        room: Room,
        /// What they hold.
        sums: ChannelSums,
        /// One of them is announced.
        is_public: bool,
        /// What waits in them.
        listing: Listing,
        /// When LND was asked.
        asked_at: Instant,
    },
}

/// A front node's channels in figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) active: usize,
    /// The peer is away, or the channel is about to close.
    pub(crate) inactive: usize,
    /// What the active ones can receive together.
    pub(crate) receivable_msat: u64,
}

/// Connects, watches until the connection fails, connects again; for ever.
pub(crate) async fn watch(
    dialer: Dialer,
    timing: &LinkTiming,
    (network, clock): (&str, Arc<dyn Clock>),
    sights: mpsc::Sender<Sight>,
) {
    let mut backoff = Backoff::new(timing);
    let tips = Mutex::new(Tips::new(network));
    let chain = Chain { tips, began: Instant::now(), clock };
    loop {
        let error = match dialer.attach().await {
            Ok(attached) => {
                backoff.reset();
                Box::pin(watch_connection(attached, (&dialer, &chain), timing, &sights)).await
            }
            Err(error) => error,
        };
        if matches!(error, LndError::Refused(_)) {
            dialer.doubt();
        }
        let pause = jitter(backoff.failed(&error));
        if sights.send(Sight::Lost(error)).await.is_err() {
            return;
        }
        sleep(pause).await;
    }
}

/// What is known of the node's chain, over all connections to it.
struct Chain {
    tips: Mutex<Tips>,
    began: Instant,
    clock: Arc<dyn Clock>,
}

async fn watch_connection(
    Attached { client, is_checked }: Attached,
    (dialer, chain): (&Dialer, &Chain),
    timing: &LinkTiming,
    sights: &mpsc::Sender<Sight>,
) -> LndError {
    let connected = Sight::Connected { client: Box::new(client.clone()), is_checked };
    let _ = sights.send(connected).await;
    let block = Notify::new();
    tokio::select! {
        error = probe(&client, timing) => error,
        refusal = examine(&client, (dialer, chain), &block, sights) => refusal,
        () = follow_blocks(&client, chain, &block, sights) => unreachable_watch(&client),
        () = follow_channels(&client, sights) => unreachable_watch(&client),
        () = dialer.proxy_returns(&client) => LndError::Unreachable {
            endpoint: client.endpoint().to_owned(),
            reason: "the proxy before it is back: the stream goes there".into(),
        },
    }
}

/// The followers only end with the link itself.
fn unreachable_watch(client: &LndClient) -> LndError {
    LndError::Unreachable { endpoint: client.endpoint().to_owned(), reason: "the link is stopped".into() }
}

/// Asks the node whether it is there. Ends with the reason why it cannot be used any more.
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

/// Asks the node who it is and for its tip: regularly, and after each block. Ends if it must not be used; no answer
/// decides nothing. A macaroon that was withdrawn is exchanged for the one that has taken its place, without a new connection: that
/// would cost the stream.
async fn examine(
    client: &LndClient,
    (dialer, chain): (&Dialer, &Chain),
    block: &Notify,
    sights: &mpsc::Sender<Sight>,
) -> LndError {
    loop {
        let answer = client.checked_info().await;
        if dialer.exchange_macaroon(client).await {
            let _ = sights.send(Sight::Admitted).await;
            continue;
        }
        match answer {
            Ok(info) => {
                let block_at_s = u64::try_from(info.best_header_timestamp).unwrap_or(0);
                let _ = sights.send(Sight::Checked { block_at_s }).await;
                let unix = Duration::from_millis(chain.clock.wall_ms());
                let tip = chain.tips.lock().info(&info, chain.began.elapsed(), unix);
                if let Some(tip) = tip {
                    let _ = sights.send(Sight::Tip(tip)).await;
                }
            }
            Err(error @ LndError::Refused(_)) => return error,
            Err(error) => tracing::debug!(endpoint = client.endpoint(), %error, "LND does not tell its tip"),
        }
        sleep(INFO_PAUSE).await;
        let _ = timeout(INFO_INTERVAL, block.notified()).await;
    }
}

async fn follow_blocks(client: &LndClient, chain: &Chain, block: &Notify, sights: &mpsc::Sender<Sight>) {
    loop {
        if let Ok(mut epochs) = client.block_epochs().await {
            while let Ok(Some(epoch)) = epochs.message().await {
                let tip = chain.tips.lock().epoch(&epoch, chain.began.elapsed());
                if let Some(tip) = tip {
                    let _ = sights.send(Sight::Tip(tip)).await;
                }
                block.notify_one();
            }
        }
        sleep(SUBSCRIBE_RETRY).await;
    }
}

async fn follow_channels(client: &LndClient, sights: &mpsc::Sender<Sight>) {
    let changed = Notify::new();
    let listen = async {
        loop {
            if let Ok(mut events) = client.channel_events().await {
                // Whatever changed before the subscription was confirmed may have been missed.
                changed.notify_one();
                while let Ok(Some(event)) = events.message().await {
                    // LND 0.21 tells each commitment of each channel, too.
                    if event.r#type() != UpdateType::ChannelUpdate {
                        changed.notify_one();
                    } else if let Some(Changed::UpdatedChannel(update)) = event.channel
                        && let Some(channel) = update.channel
                        && channel.pending_htlcs.iter().any(|htlc| htlc.incoming)
                    {
                        let sight = Sight::Committed(channel.chan_id, commitment(&channel));
                        let _ = sights.send(sight).await;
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
                    if sights.send(summarise(&channels, started)).await.is_err() {
                        return;
                    }
                    let _ = timeout(CHANNELS_INTERVAL, changed.notified()).await;
                    tokio::time::sleep_until(started + pause_after(before, took)).await;
                }
                // It waits for its chain backend: what has changed until then is not known yet.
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

/// From the beginning of one list of channels to that of the next. What takes LND long is not asked for all the time; but one that
/// took long once has only waited for the chain backend, and what has changed since is to be known soon.
fn pause_after(before: Duration, took: Duration) -> Duration {
    CHANNELS_DEBOUNCE.max(took.min(before).saturating_mul(10))
}

fn summarise(channels: &[Channel], asked_at: Instant) -> Sight {
    let active = channels.iter().filter(|channel| channel.active);
    let number = active.clone().count();
    let room = Room {
        active: number,
        inactive: channels.len().saturating_sub(number),
        receivable_msat: active.clone().map(receivable_msat).fold(0, u64::saturating_add),
    };
    // A node without any channel has another problem.
    let is_public = channels.is_empty() || channels.iter().any(|channel| !channel.private);
    let ids = active.flat_map(|channel| {
        [channel.chan_id, channel.zero_conf_confirmed_scid]
            .into_iter()
            .chain(channel.alias_scids.iter().copied())
    });
    let active = ids.filter(|id| *id != 0).collect();
    Sight::Channels { active, room, sums: sums(channels), is_public, listing: listing(channels), asked_at }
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

/// What the peer can send: its balance less its reserve, within what may be pending.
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
    fn only_active_channels_have_room() {
        let channel = |active| Channel { active, remote_balance: 5, ..Default::default() };
        let Sight::Channels { room, .. } = summarise(&[true, false, true].map(channel), Instant::now())
        else {
            panic!("it tells of channels")
        };
        assert_eq!(room, Room { active: 2, inactive: 1, receivable_msat: 10_000 });
    }

    #[test]
    fn one_slow_list_delays_the_next_one_no_more_than_others_do() {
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
            let Sight::Channels { is_public, .. } = summarise(&channels, Instant::now()) else {
                panic!("it tells of channels")
            };
            assert_eq!(is_public, expected, "{channels:?}");
        }
    }
}
