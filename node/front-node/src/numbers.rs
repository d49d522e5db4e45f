//! Which HTLCs can only be new.
//!
//! LND (0.20.0 to 0.21.2) offers HTLCs again that ended long ago: after its restart, and whenever the peer of their channel
//! connects again, it counts what is left of a package of HTLCs from 0 and so takes one for another (`processRemoteAdds` in
//! htlcswitch/link.go). Nothing in the offer shows it. But the indexes of a channel only grow: whatever has a greater one than
//! an HTLC that came into being while this stream was open is younger than the stream, and was offered on it when it was new.
//!
//! An HTLC came into being meanwhile if it is pending now and was not when LND was first asked on this stream. LND 0.21 tells
//! that by itself: each commitment that the peer signs is a channel event with the HTLCs in it, before they are offered. Older
//! ones are asked for their list, which costs them much with thousands of channels, once a channel.

use mux_raft::types::PaymentHash;
use muxd_lightning::htlc::HtlcId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What LND lists of its channels.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// Incoming HTLCs that are locked in: by channel, by index.
    pub pending: BTreeMap<u64, BTreeMap<u64, PaymentHash>>,
    /// By channel.
    pub commitments: BTreeMap<u64, Commitment>,
    /// The channels that are active, under all their ids.
    pub active: BTreeSet<u64>,
}

/// LND's commitment of a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commitment {
    /// Its number, which grows by one with each.
    pub height: u64,
    /// Indexes of the incoming HTLCs in it, locked in or not.
    pub incoming: Vec<u64>,
}

impl Listing {
    /// Whether it is pending.
    pub fn contains(&self, htlc: &HtlcId) -> bool {
        self.pending.get(&htlc.chan_id).is_some_and(|there| there.contains_key(&htlc.htlc_id))
    }
}

/// See the module. Begins anew with each stream.
#[derive(Debug, Default)]
pub struct Numbers {
    /// LND's last list.
    listed: Option<Arc<Listing>>,
    /// The first list received on this stream.
    baseline: Option<Arc<Listing>>,
    /// The baseline, if it had arrived when the current query started. Concurrent queries can be answered in any order.
    before: Option<Arc<Listing>>,
    /// By channel, the highest index that was offered.
    offered: BTreeMap<u64, u64>,
    /// By channel, the lowest index that is known to be younger than the stream.
    young: BTreeMap<u64, u64>,
    /// By channel, as LND listed it first on this stream.
    first: BTreeMap<u64, Commitment>,
}

impl Numbers {
    /// An offer. Whether none with this index or a greater one came before it on the stream: if the HTLC came into being meanwhile,
    /// it is new.
    pub fn is_first(&mut self, htlc: HtlcId) -> bool {
        let before = self.offered.get(&htlc.chan_id).copied();
        if before.is_some_and(|before| before >= htlc.htlc_id) {
            return false;
        }
        self.offered.insert(htlc.chan_id, htlc.htlc_id);
        true
    }

    /// Whether it is known to have come into being while the stream was open, offered before or not.
    pub fn came_meanwhile(&self, htlc: HtlcId) -> bool {
        self.young.get(&htlc.chan_id).is_some_and(|young| htlc.htlc_id >= *young)
    }

    fn is_young(&mut self, htlc: HtlcId) {
        let young = self.young.entry(htlc.chan_id).or_insert(htlc.htlc_id);
        *young = htlc.htlc_id.min(*young);
    }

    /// The peer signed another commitment. It can have been told late: only its height says whether it came after the list.
    pub fn committed(&mut self, chan_id: u64, commitment: &Commitment) {
        let Some(first) = self.first.get(&chan_id).filter(|first| first.height < commitment.height) else {
            return;
        };
        let oldest = commitment.incoming.iter().filter(|index| !first.incoming.contains(index)).min();
        if let Some(htlc_id) = oldest.copied() {
            self.is_young(HtlcId { chan_id, htlc_id });
        }
    }

    /// LND is asked what is pending, and about offers.
    pub fn asked(&mut self) {
        self.before.clone_from(&self.baseline);
    }

    /// LND's list, asked for on this stream.
    pub fn list(&mut self, listing: Listing) {
        for (chan_id, commitment) in &listing.commitments {
            self.first.entry(*chan_id).or_insert_with(|| commitment.clone());
        }
        let listing = Arc::new(listing);
        self.baseline.get_or_insert_with(|| Arc::clone(&listing));
        self.listed = Some(listing);
    }

    /// The list that it was asked for last; `alive`: those of it that were offered before that.
    pub fn answered(&mut self, listing: Listing, alive: impl IntoIterator<Item = HtlcId>) {
        if let Some(before) = self.before.take() {
            alive.into_iter().filter(|htlc| !before.contains(htlc)).for_each(|htlc| self.is_young(htlc));
        }
        self.list(listing);
    }

    /// LND was asked what is pending, and did not say: what it said before is old.
    pub fn unanswered(&mut self) {
        self.listed = None;
    }

    /// Whether HTLCs wait in this channel, by the last list. `None`: there was none.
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

    fn pending(indexes: &[u64]) -> Listing {
        let there = indexes.iter().map(|index| (*index, PaymentHash([1; 32]))).collect();
        Listing { pending: BTreeMap::from([(7, there)]), ..Listing::default() }
    }

    impl Numbers {
        fn is_new(&mut self, htlc: HtlcId) -> bool {
            self.is_first(htlc) && self.came_meanwhile(htlc)
        }
    }

    #[test]
    fn only_what_is_above_an_htlc_that_came_during_the_stream_is_new() {
        let mut numbers = Numbers::default();
        assert!(!numbers.is_new(htlc(5)), "nothing is known");
        numbers.asked();
        numbers.answered(pending(&[5]), [htlc(5)]);
        assert!(!numbers.is_new(htlc(6)), "5 may be old, and 6 one that ended long ago");
        numbers.asked();
        numbers.answered(pending(&[5, 6]), [htlc(6)]);
        assert!(!numbers.is_new(htlc(6)) && !numbers.is_new(htlc(4)));
        assert!(numbers.is_new(htlc(7)) && numbers.is_new(htlc(9)));
        assert!(!numbers.is_new(htlc(8)), "offered again, or never before");
        assert!(!numbers.is_new(HtlcId { chan_id: 8, htlc_id: 100 }), "another channel");
    }

    #[test]
    fn a_list_that_is_overtaken_by_a_later_one_makes_nothing_new() {
        let mut numbers = Numbers::default();
        assert!(!numbers.is_new(htlc(6)) && !numbers.is_new(htlc(5)));
        numbers.asked();
        // 5 ended in between.
        numbers.list(pending(&[]));
        numbers.answered(pending(&[5]), [htlc(5)]);
        assert!(!numbers.is_new(htlc(6)), "offered again, and gone");
        assert!(!numbers.is_new(htlc(7)), "nothing is known to have come meanwhile");
    }

    #[test]
    fn other_queries_in_between_do_not_hide_that_an_htlc_is_new() {
        let mut numbers = Numbers::default();
        numbers.list(pending(&[]));
        numbers.unanswered();
        numbers.list(pending(&[5]));
        numbers.asked();
        numbers.answered(pending(&[5]), [htlc(5)]);
        assert!(numbers.is_new(htlc(5)));
    }

    #[test]
    fn a_commitment_after_the_first_list_tells_what_is_new() {
        let commitment = |height, incoming: &[u64]| Commitment { height, incoming: incoming.to_vec() };
        let mut numbers = Numbers::default();
        numbers.committed(7, &commitment(9, &[5]));
        assert!(!numbers.is_new(htlc(5)), "nothing was listed");
        let commitments = BTreeMap::from([(7, commitment(10, &[6]))]);
        numbers.list(Listing { commitments, ..Listing::default() });
        numbers.committed(7, &commitment(10, &[6, 7]));
        assert!(!numbers.is_new(htlc(7)), "told late: it may have ended before the list");
        numbers.committed(7, &commitment(11, &[6]));
        assert!(!numbers.is_new(htlc(8)), "only what was there is known to be in it");
        numbers.committed(7, &commitment(12, &[6, 9, 10]));
        assert!(numbers.is_new(htlc(9)) && numbers.is_new(htlc(10)) && numbers.is_new(htlc(11)));
        assert!(!numbers.is_new(htlc(9)), "offered again");
        numbers
            .list(Listing { commitments: BTreeMap::from([(8, commitment(3, &[]))]), ..Listing::default() });
        numbers.committed(8, &commitment(4, &[2]));
        assert!(numbers.is_new(HtlcId { chan_id: 8, htlc_id: 2 }), "a channel that was opened meanwhile");
    }
}
