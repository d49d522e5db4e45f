//! Identifies intercepted HTLCs that cannot be replays.
//!
//! LND before 0.20.8 and 0.21.7 can replay HTLCs that were resolved long ago. After a restart, and whenever a channel's peer
//! reconnects, it renumbers the remaining HTLCs of a forwarding package from 0 and so confuses them
//! (`processRemoteAdds` in htlcswitch/link.go). The request does not show this. But HTLC indexes only increase within a
//! channel. If an HTLC was added while the current stream was open, then so was every HTLC with a higher index, and its
//! first delivery was on this stream.
//!
//! An HTLC was added during the stream if it is pending now but was missing from the first channel list on this stream.
//! LND 0.21 reports this without a query: each commitment that the peer signs causes a channel event that lists the
//! HTLCs before they are delivered. Older LND versions need one `ListChannels` call for each channel, which is expensive
//! with thousands of channels.

use crate::DeliveryOrder;
use mux_machine::machine::CHANNEL_SLOTS_MAX;
use mux_machine::types::PaymentHash;
use muxd_lightning::htlc::HtlcId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The parts of a `ListChannels` response that links and the proxy use.
#[derive(Clone, Debug, Default)]
pub struct ChannelSnapshot {
    /// The payment hashes of the locked-in incoming HTLCs, by channel id and HTLC index.
    pub pending: BTreeMap<u64, BTreeMap<u64, PaymentHash>>,
    /// The current commitments, by channel id.
    pub commitments: BTreeMap<u64, Commitment>,
    /// All ids of the active channels, including aliases.
    pub active: BTreeSet<u64>,
}

/// A summary of one of LND's commitment transactions for a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commitment {
    /// The commitment number, which increases by one with each commitment.
    pub height: u64,
    /// The indexes of the commitment's incoming HTLCs, whether locked in or not.
    pub incoming: Vec<u64>,
}

impl ChannelSnapshot {
    /// Returns whether the HTLC is pending.
    pub fn contains(&self, htlc: &HtlcId) -> bool {
        self.pending.get(&htlc.chan_id).is_some_and(|there| there.contains_key(&htlc.htlc_id))
    }
}

/// Tracks which HTLCs were added while the current interceptor stream was open. Each stream needs a new tracker.
#[derive(Debug, Default)]
pub struct NewHtlcTracker {
    /// The latest channel list.
    listed: Option<Arc<ChannelSnapshot>>,
    /// The first channel list received on this stream.
    baseline: Option<Arc<ChannelSnapshot>>,
    /// `baseline` as it was when the current `ListChannels` query started. Only a list that had arrived by then is
    /// certainly older than the query's result, because LND can answer concurrent queries in any order.
    before: Option<Arc<ChannelSnapshot>>,
    order: DeliveryOrder,
    /// The highest HTLC indexes that the node has delivered, by channel id: as many as can arrive out of order.
    delivered: BTreeMap<u64, BTreeSet<u64>>,
    /// The lowest HTLC index that is known to have been added during this stream, by channel id.
    lowest_new: BTreeMap<u64, u64>,
    /// The first commitment that LND listed on this stream, by channel id.
    first: BTreeMap<u64, Commitment>,
}

impl NewHtlcTracker {
    /// Creates a tracker for a node that delivers HTLCs in this order.
    #[must_use]
    pub fn new(order: DeliveryOrder) -> Self {
        Self { order, ..Self::default() }
    }

    /// Records that the node delivered an HTLC, and returns whether that is certainly its first delivery on this stream.
    /// If so, and if the HTLC was added while the stream was open, the delivery is not a replay.
    pub fn is_first(&mut self, htlc: HtlcId) -> bool {
        let window = match self.order {
            DeliveryOrder::ById => 1,
            DeliveryOrder::ByCommitment => usize::from(CHANNEL_SLOTS_MAX),
        };
        let highest = self.delivered.entry(htlc.chan_id).or_default();
        highest.insert(htlc.htlc_id) && (highest.len() <= window || highest.pop_first() != Some(htlc.htlc_id))
    }

    /// Returns whether the HTLC is known to have been added while this stream was open. It may have been delivered
    /// before.
    pub fn came_meanwhile(&self, htlc: HtlcId) -> bool {
        self.lowest_new.get(&htlc.chan_id).is_some_and(|lowest_new| htlc.htlc_id >= *lowest_new)
    }

    fn mark_new(&mut self, htlc: HtlcId) {
        let lowest_new = self.lowest_new.entry(htlc.chan_id).or_insert(htlc.htlc_id);
        *lowest_new = htlc.htlc_id.min(*lowest_new);
    }

    /// Records a commitment that the peer has signed, and marks its added HTLCs as new. Events can arrive late, so a
    /// commitment counts only if its number is higher than that of the first one listed on this stream.
    pub fn committed(&mut self, chan_id: u64, commitment: &Commitment) {
        let Some(first) = self.first.get(&chan_id).filter(|first| first.height < commitment.height) else {
            return;
        };
        let oldest = commitment.incoming.iter().filter(|index| !first.incoming.contains(index)).min();
        if let Some(htlc_id) = oldest.copied() {
            self.mark_new(HtlcId { chan_id, htlc_id });
        }
    }

    /// Records that a query for pending HTLCs has started.
    pub fn asked(&mut self) {
        self.before.clone_from(&self.baseline);
    }

    /// Records a channel list that was requested on this stream.
    pub fn list(&mut self, listing: ChannelSnapshot) {
        for (chan_id, commitment) in &listing.commitments {
            self.first.entry(*chan_id).or_insert_with(|| commitment.clone());
        }
        let listing = Arc::new(listing);
        self.baseline.get_or_insert_with(|| Arc::clone(&listing));
        self.listed = Some(listing);
    }

    /// Records the result of the query that [`Self::asked`] announced. `alive` lists HTLCs that are pending in
    /// `listing`. Marks them as new if they are missing from the stream's first channel list.
    pub fn answered(&mut self, listing: ChannelSnapshot, alive: impl IntoIterator<Item = HtlcId>) {
        if let Some(before) = self.before.take() {
            alive.into_iter().filter(|htlc| !before.contains(htlc)).for_each(|htlc| self.mark_new(htlc));
        }
        self.list(listing);
    }

    /// Records that a query for pending HTLCs failed, which makes the previous list stale.
    pub fn unanswered(&mut self) {
        self.listed = None;
    }

    /// Returns whether the channel has pending incoming HTLCs in the latest list, or `None` if there is no current
    /// list.
    pub fn is_busy(&self, chan_id: u64) -> Option<bool> {
        let listed = self.listed.as_ref()?;
        Some(listed.pending.get(&chan_id).is_some_and(|there| !there.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn htlc(htlc_id: u64) -> HtlcId {
        HtlcId { chan_id: 7, htlc_id }
    }

    fn pending(indexes: &[u64]) -> ChannelSnapshot {
        let there = indexes.iter().map(|index| (*index, PaymentHash([1; 32]))).collect();
        ChannelSnapshot { pending: BTreeMap::from([(7, there)]), ..ChannelSnapshot::default() }
    }

    impl NewHtlcTracker {
        fn is_new(&mut self, htlc: HtlcId) -> bool {
            self.is_first(htlc) && self.came_meanwhile(htlc)
        }
    }

    #[test]
    fn an_htlc_is_new_only_if_its_index_is_above_one_that_was_added_during_the_stream() {
        let mut tracker = NewHtlcTracker::default();
        assert!(!tracker.is_new(htlc(5)), "no channel list has been received yet");
        tracker.asked();
        tracker.answered(pending(&[5]), [htlc(5)]);
        assert!(!tracker.is_new(htlc(6)), "HTLC 5 may predate the stream, so HTLC 6 may be a replay");
        tracker.asked();
        tracker.answered(pending(&[5, 6]), [htlc(6)]);
        assert!(!tracker.is_new(htlc(6)) && !tracker.is_new(htlc(4)));
        assert!(tracker.is_new(htlc(7)) && tracker.is_new(htlc(9)));
        assert!(!tracker.is_new(htlc(8)), "an HTLC that is delivered out of order may be a replay");
        assert!(!tracker.is_new(HtlcId { chan_id: 8, htlc_id: 100 }), "each channel is tracked separately");
    }

    #[test]
    fn shuffled_htlcs_of_a_commitment_are_first_deliveries_and_their_replays_are_not() {
        let mut tracker = NewHtlcTracker::new(DeliveryOrder::ByCommitment);
        let shuffled = || (0..483).rev().chain((483..966).rev());
        assert!(shuffled().all(|id| tracker.is_first(htlc(id))));
        assert!(!shuffled().any(|id| tracker.is_first(htlc(id))));
        assert_eq!(tracker.delivered[&7].len(), 483);
    }

    #[test]
    fn a_channel_list_that_a_later_one_overtook_marks_no_htlc_as_new() {
        let mut tracker = NewHtlcTracker::default();
        assert!(!tracker.is_new(htlc(6)) && !tracker.is_new(htlc(5)));
        tracker.asked();
        // HTLC 5 was resolved between the two lists.
        tracker.list(pending(&[]));
        tracker.answered(pending(&[5]), [htlc(5)]);
        assert!(!tracker.is_new(htlc(6)), "the HTLC is a replay and is no longer pending");
        assert!(!tracker.is_new(htlc(7)), "no HTLC is known to have been added during this stream");
    }

    #[test]
    fn an_htlc_is_recognized_as_new_despite_interleaved_channel_list_queries() {
        let mut tracker = NewHtlcTracker::default();
        tracker.list(pending(&[]));
        tracker.unanswered();
        tracker.list(pending(&[5]));
        tracker.asked();
        tracker.answered(pending(&[5]), [htlc(5)]);
        assert!(tracker.is_new(htlc(5)));
    }

    #[test]
    fn a_commitment_event_after_the_first_channel_list_identifies_new_htlcs() {
        let commitment = |height, incoming: &[u64]| Commitment { height, incoming: incoming.to_vec() };
        let mut tracker = NewHtlcTracker::default();
        tracker.committed(7, &commitment(9, &[5]));
        assert!(!tracker.is_new(htlc(5)), "no channel list has been received yet");
        let commitments = BTreeMap::from([(7, commitment(10, &[6]))]);
        tracker.list(ChannelSnapshot { commitments, ..ChannelSnapshot::default() });
        tracker.committed(7, &commitment(10, &[6, 7]));
        assert!(!tracker.is_new(htlc(7)), "the event arrived late, so the HTLC may predate the list");
        tracker.committed(7, &commitment(11, &[6]));
        assert!(!tracker.is_new(htlc(8)), "the commitment contains no newly added HTLC");
        tracker.committed(7, &commitment(12, &[6, 9, 10]));
        assert!(tracker.is_new(htlc(9)) && tracker.is_new(htlc(10)) && tracker.is_new(htlc(11)));
        assert!(!tracker.is_new(htlc(9)), "a second delivery is a replay");
        tracker.list(ChannelSnapshot {
            commitments: BTreeMap::from([(8, commitment(3, &[]))]),
            ..ChannelSnapshot::default()
        });
        tracker.committed(8, &commitment(4, &[2]));
        assert!(
            tracker.is_new(HtlcId { chan_id: 8, htlc_id: 2 }),
            "the channel was opened during this stream"
        );
    }
}
