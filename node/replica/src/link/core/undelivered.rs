//! Detects our HTLCs that are pending in LND but that LND does not deliver.
//!
//! The LND bug that replays stale HTLCs (see [`NewHtlcTracker`](muxd_front_node::NewHtlcTracker)) also omits others. They stay
//! pending, and neither a restart nor a reconnect makes LND deliver them. No replica can respond to them, so the link
//! raises an alarm.

use super::{HtlcId, LinkCore, LinkOutput, MonotonicMs};
use mux_raft::machine::State;
use mux_raft::machine::model::Verdict;
use mux_raft::types::CircuitKey;
use muxd_front_node::ChannelSnapshot;

/// Time after opening a stream by which LND has delivered all HTLCs from its connected peers.
const DELIVERED_BY_MS: MonotonicMs = 10_000;

/// Number of consecutive channel lists that must contain an undelivered HTLC before the alarm is raised.
const LISTS_MIN: u32 = 2;

impl LinkCore {
    /// Handles a list of pending HTLCs that was requested after the current stream was opened.
    pub(crate) fn listed(&mut self, listing: &ChannelSnapshot, state: &State, now: MonotonicMs) {
        let node = self.config.node;
        if let Some(stream) = &mut self.stream {
            // An HTLC that predates this stream and is missing from this list is no longer pending.
            stream.numbers.list(listing.clone());
        }
        self.fail_stale_forwards(state);
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.up.is_some()) else { return };
        if now.saturating_sub(stream.since) < DELIVERED_BY_MS {
            return;
        }
        let is_open = |htlc: &HtlcId| {
            let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
            state.receiving.htlc(&key).is_some_and(|known| !known.final_state.is_final())
        };
        stream.answered.retain(is_open);
        stream.missed.retain(|htlc, _| is_open(htlc));
        let active = self.active_channels.as_ref();
        let unresolved = state.receiving.unresolved_htlcs(&node).filter(|htlc| !htlc.on_chain);
        for known in unresolved {
            let htlc = HtlcId::from(known.key);
            // Only active channels count: LND delivers the HTLCs of an offline peer when that peer reconnects.
            let delivered = stream.outstanding.contains_key(&htlc) || stream.answered.contains(&htlc);
            let here = listing.contains(&htlc) && active.is_some_and(|active| active.contains(&htlc.chan_id));
            if delivered || !here {
                stream.missed.remove(&htlc);
                continue;
            }
            // One list is not enough, because the peer may have just reconnected.
            let lists = stream.missed.entry(htlc).or_default();
            *lists = lists.saturating_add(1);
            if *lists != LISTS_MIN {
                continue;
            }
            self.outputs.push_back(LinkOutput::NotDelivered {
                key: known.key,
                hash: known.hash,
                incoming_expiry: known.incoming_expiry,
                is_decided: known.verdict == Some(Verdict::Settle),
            });
        }
    }

    /// Returns the number of pending HTLCs that LND has failed to deliver on the current stream.
    pub(crate) fn undelivered(&self) -> usize {
        let missed = self.stream.iter().flat_map(|stream| stream.missed.values());
        missed.filter(|lists| **lists >= LISTS_MIN).count()
    }
}
