//! Whether an HTLC for others is there, and whether LND has let it through before.
//!
//! LND offers HTLCs again when it starts and when a channel comes back: some that wait, some that it has sent on, and some that
//! ended long ago. Only a new HTLC ([`Numbers`](muxd_front_node::Numbers)) may be resumed or failed as the interceptors say. Any other
//! is either settled by an interceptor or gets a [`guarded_resume`](muxd_front_node::guarded_resume). A list of pending HTLCs that was
//! requested after the delivery shows which are new, already forwarded, or resolved.

use super::{DOUBTED_MAX, GIVEN_BACK_AFTER, Htlc, HtlcId, Seat, Walk, Way, auto_fail_height};
use mux_raft::mutant::{Mutant, planted};
use muxd_front_node::{Commitment, Listing};
use std::collections::BTreeSet;
use std::time::Duration;

/// LND 0.21 tells by itself that an HTLC is new, a moment before or after it offers it.
const GRACE: Duration = Duration::from_millis(20);

/// A list costs LND much: it is left alone for so many times as long as the last one took, unless somebody waits for the next.
const PAUSE: u32 = 5;

/// A question that LND has not answered yet, and when the next one may follow.
#[derive(Debug, Default)]
pub(super) struct Asking {
    since: Option<Duration>,
    not_before: Duration,
    /// LND has answered on this stream.
    is_first_over: bool,
}

impl Seat {
    /// Whether LND certainly never delivered this HTLC before, to the proxy or to any other client.
    pub(super) fn is_new(&self, key: HtlcId) -> bool {
        self.htlcs.get(&key).is_some_and(|htlc| htlc.is_first) && self.came_meanwhile(key)
    }

    /// Whether it is known to have come into being on this stream.
    pub(super) fn came_meanwhile(&self, key: HtlcId) -> bool {
        self.numbers.came_meanwhile(key)
    }

    /// Whether LND is to be asked for its list now. If so it is being asked from now on.
    pub(in super::super) fn asks_for_list(&mut self, now: Duration) -> bool {
        if self.asking.since.is_some() || now < self.asking.not_before {
            return false;
        }
        let is_cluster_away = self.served().is_none();
        let waits = |(key, htlc): (&HtlcId, &Htlc)| match &htlc.way {
            Way::Doubt => now >= htlc.since.saturating_add(GRACE),
            Way::Cluster { is_unseen } => {
                let is_soon_due = now >= htlc.since.saturating_add(GIVEN_BACK_AFTER / 2);
                *is_unseen && is_cluster_away && is_soon_due && !self.came_meanwhile(*key)
            }
            Way::Walks(_) => false,
        };
        let is_needed = !self.asking.is_first_over || self.htlcs.iter().any(waits);
        if is_needed {
            self.asking.since = Some(now);
            self.numbers.asked();
        }
        is_needed
    }

    /// What LND lists as pending, which took it so long. `forwarded`: those of them that it has sent on, as far as it still knows.
    pub(in super::super) fn listed(
        &mut self,
        now: Duration,
        took: Duration,
        (listing, forwarded): (&Listing, &BTreeSet<HtlcId>),
    ) {
        let Some(asked) = self.asking.since.take() else { return };
        // What was offered just after this question is answered by the next, before its time is over.
        let pause = took.saturating_mul(PAUSE).min(DOUBTED_MAX.saturating_sub(took.saturating_mul(3)));
        self.asking.not_before = now.saturating_add(pause);
        self.asking.is_first_over = true;
        let is_meant = |htlc: &Htlc| matches!(htlc.way, Way::Doubt) && htlc.since <= asked;
        let meant = self.htlcs.iter().filter(|(_, htlc)| is_meant(htlc));
        let is_there = |key: &HtlcId, hash: &[u8]| {
            let there = listing.pending.get(&key.chan_id).and_then(|there| there.get(&key.htlc_id));
            there.is_some_and(|pending| pending.0 == hash) || planted(Mutant::ProxyAnswersGhosts)
        };
        let (alive, gone): (Vec<HtlcId>, Vec<HtlcId>) =
            meant.map(|(key, _)| *key).partition(|key| is_there(key, &self.htlcs[key].offer.payment_hash));
        let pending = listing.pending.iter().flat_map(|(chan_id, there)| {
            there.keys().map(|htlc_id| HtlcId { chan_id: *chan_id, htlc_id: *htlc_id })
        });
        self.numbers.answered(listing.clone(), pending);
        self.look_at_unseen(asked);
        // LND keeps it until its block, and an answer could cost another HTLC of its channel its next offer.
        for key in gone {
            tracing::info!(
                chan_id = key.chan_id,
                htlc_id = key.htlc_id,
                "LND offers an HTLC that has ended: it is left alone"
            );
            self.htlcs.remove(&key);
        }
        for key in alive {
            if forwarded.contains(&key) {
                self.resume_replay(key);
            } else {
                self.begin_walk(now, key);
            }
        }
    }

    /// LND tells of a commitment of a channel: its HTLCs may be new.
    pub(in super::super) fn committed(&mut self, now: Duration, chan_id: u64, commitment: &Commitment) {
        self.numbers.committed(chan_id, commitment);
        let of_channel = HtlcId { chan_id, htlc_id: 0 }..=HtlcId { chan_id, htlc_id: u64::MAX };
        let doubts = self.htlcs.range(of_channel).filter(|(_, htlc)| matches!(htlc.way, Way::Doubt));
        let doubts: Vec<HtlcId> = doubts.map(|(key, _)| *key).collect();
        for key in doubts {
            if self.is_new(key) {
                self.begin_walk(now, key);
            }
        }
    }

    /// HTLCs for the cluster that were there before this stream: a replica may have seen them on an earlier one.
    fn look_at_unseen(&mut self, asked: Duration) {
        for (key, found) in &mut self.htlcs {
            if let Way::Cluster { is_unseen } = &mut found.way
                && found.since <= asked
            {
                *is_unseen &= self.numbers.came_meanwhile(*key);
            }
        }
    }

    /// Before LND fails them by itself: whatever it may have sent on goes on now, whoever has not answered.
    pub(super) fn let_go_in_time(&mut self) {
        let is_last_moment =
            |offer| self.height.saturating_add(super::LATE_BLOCKS) >= auto_fail_height(offer);
        let may_be_out = |way: &Way| matches!(way, Way::Walks(Walk { is_again: true, .. }));
        let due = self
            .htlcs
            .iter()
            .filter(|(_, htlc)| !htlc.is_on_chain && may_be_out(&htlc.way) && is_last_moment(&htlc.offer));
        for key in due.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.resume_replay(key);
        }
    }
}
