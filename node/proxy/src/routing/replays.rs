//! Determines whether a forward is still pending, and whether LND may have forwarded it already.
//!
//! LND replays HTLCs when it starts and when a channel reconnects. A replayed HTLC may be held, already forwarded, or
//! resolved long ago. Only a new HTLC ([`NewHtlcTracker`](muxd_front_node::NewHtlcTracker)) may be resumed or failed as the
//! interceptors say. Any other is either settled by an interceptor or gets a
//! [`guarded_resume`](muxd_front_node::guarded_resume). A list of pending HTLCs that was requested after the delivery
//! shows which are new, already forwarded, or resolved.

use super::{
    FAIL_BACK_AFTER, HeldHtlc, HtlcId, HtlcRouter, HtlcStage, InterceptorChainProgress, UNVERIFIED_TIMEOUT,
    auto_fail_height,
};
use mux_machine::mutant::{Mutant, planted};
use muxd_firewall::Channel;
use muxd_front_node::{ChannelSnapshot, Commitment, ReplayScope};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long to wait for a channel event before calling `ListChannels` to check whether an HTLC is new. LND 0.21 sends
/// such an event just before or after it delivers a new HTLC, which makes the call unnecessary.
const GRACE: Duration = Duration::from_millis(20);

/// The pause between two `ListChannels` calls, as a multiple of the last call's duration. The call is expensive for
/// LND.
const PAUSE: u32 = 5;

/// The state of the channel list queries: the one in flight, and the earliest time for the next.
#[derive(Debug, Default)]
pub(super) struct ChannelListQueryState {
    since: Option<Duration>,
    not_before: Duration,
    reconcile_not_before: Duration,
    /// Whether LND has returned a list on this stream.
    is_first_over: bool,
}

impl HtlcRouter {
    /// Returns whether the node certainly has neither forwarded nor resolved this HTLC.
    pub(super) fn is_new(&self, key: HtlcId) -> bool {
        match self.backend.replays {
            ReplayScope::Unanswered => true,
            ReplayScope::AnyHtlc => {
                self.htlcs.get(&key).is_some_and(|htlc| htlc.is_first) && self.came_meanwhile(key)
            }
        }
    }

    /// Returns whether the HTLC is known to have been added during this stream.
    pub(super) fn came_meanwhile(&self, key: HtlcId) -> bool {
        self.tracker.came_meanwhile(key)
    }

    /// Returns whether the caller must request a channel list now. If so, the query is recorded as in flight.
    pub(in super::super) fn asks_for_list(&mut self, now: Duration) -> bool {
        if self.list_query.since.is_some() || now < self.list_query.not_before {
            return false;
        }
        let is_cluster_away = self.served().is_none();
        let waits = |(key, htlc): (&HtlcId, &HeldHtlc)| match &htlc.stage {
            HtlcStage::Unverified => now >= htlc.since.saturating_add(GRACE),
            HtlcStage::Cluster { is_unseen } => {
                let is_soon_due = now >= htlc.since.saturating_add(FAIL_BACK_AFTER / 2);
                *is_unseen && is_cluster_away && is_soon_due && !self.came_meanwhile(*key)
            }
            HtlcStage::Interceptors(_) | HtlcStage::Queued(_) => false,
        };
        let is_needed =
            !self.list_query.is_first_over || self.decisions.need_list() || self.htlcs.iter().any(waits);
        if is_needed {
            self.begin_list_query(now);
        }
        is_needed
    }

    /// Like [`Self::asks_for_list`], but for the firewall's reconciliation, which gives way to a slow LND.
    pub(in super::super) fn asks_for_list_to_reconcile(&mut self, now: Duration) -> bool {
        let query = &self.list_query;
        let not_before =
            if self.firewall.awaits_list() { query.not_before } else { query.reconcile_not_before };
        let is_due = query.since.is_none() && now >= not_before && self.firewall.needs_list(now);
        if is_due {
            self.begin_list_query(now);
        }
        is_due
    }

    fn begin_list_query(&mut self, now: Duration) {
        self.list_query.since = Some(now);
        self.tracker.asked();
        self.firewall.list_requested(now);
    }

    /// Passes the channels of a list to the firewall. Call this before [`Self::listed`], which releases forwards.
    pub(in super::super) fn reconcile(&mut self, now: Duration, channels: Vec<Channel>) {
        if let Some(asked) = self.list_query.since {
            self.with_firewall(now, |firewall| firewall.listed(now, asked, channels));
        }
    }

    /// Handles a channel list whose call lasted `took`. `forwarded` has the pending HTLCs for which LND still lists an
    /// outgoing HTLC.
    pub(in super::super) fn listed(
        &mut self,
        now: Duration,
        took: Duration,
        (listing, forwarded): (&ChannelSnapshot, &BTreeSet<HtlcId>),
    ) {
        let Some(asked) = self.list_query.since.take() else { return };
        // Cap the pause between `ListChannels` calls. An HTLC that was delivered just after this call started needs the
        // next call's result before `UNVERIFIED_TIMEOUT` expires.
        let pause = took.saturating_mul(PAUSE).min(UNVERIFIED_TIMEOUT.saturating_sub(took.saturating_mul(3)));
        self.list_query.not_before = now.saturating_add(pause);
        self.list_query.reconcile_not_before = now.saturating_add(took.saturating_mul(2 * PAUSE));
        self.list_query.is_first_over = true;
        let is_meant = |htlc: &HeldHtlc| matches!(htlc.stage, HtlcStage::Unverified) && htlc.since <= asked;
        let meant = self.htlcs.iter().filter(|(_, htlc)| is_meant(htlc));
        let is_there = |key: &HtlcId, hash: &[u8]| {
            let there = listing.pending.get(&key.chan_id).and_then(|there| there.get(&key.htlc_id));
            there.is_some_and(|pending| pending.0 == hash) || planted(Mutant::ProxyAnswersGhosts)
        };
        let (alive, gone): (Vec<HtlcId>, Vec<HtlcId>) =
            meant.map(|(key, _)| *key).partition(|key| is_there(key, &self.htlcs[key].request.payment_hash));
        let pending = listing.pending.iter().flat_map(|(chan_id, there)| {
            there.keys().map(|htlc_id| HtlcId { chan_id: *chan_id, htlc_id: *htlc_id })
        });
        self.tracker.answered(listing.clone(), pending);
        self.recheck_unseen(asked);
        self.check_decisions(asked, listing);
        // These HTLCs are no longer pending, so do not respond to them. LND holds each stale request until its
        // auto-fail height, and a response could stop LND from replaying another HTLC of the same channel.
        for key in gone {
            tracing::info!(
                chan_id = key.chan_id,
                htlc_id = key.htlc_id,
                "ignoring LND's replay of an HTLC that is already resolved"
            );
            self.htlcs.remove(&key);
        }
        for key in alive {
            if forwarded.contains(&key) {
                self.resume_replay(key);
            } else {
                self.start_chain(now, key);
            }
        }
    }

    /// Handles a channel's new commitment, which may prove that waiting HTLCs are new.
    pub(in super::super) fn committed(&mut self, now: Duration, chan_id: u64, commitment: &Commitment) {
        self.tracker.committed(chan_id, commitment);
        let of_channel = HtlcId { chan_id, htlc_id: 0 }..=HtlcId { chan_id, htlc_id: u64::MAX };
        let waiting =
            self.htlcs.range(of_channel).filter(|(_, htlc)| matches!(htlc.stage, HtlcStage::Unverified));
        let waiting: Vec<HtlcId> = waiting.map(|(key, _)| *key).collect();
        for key in waiting {
            if self.is_new(key) {
                self.start_chain(now, key);
            }
        }
    }

    /// Clears `is_unseen` for the cluster's HTLCs that may predate this stream, because a replica may have received
    /// them on an earlier stream.
    fn recheck_unseen(&mut self, asked: Duration) {
        for (key, found) in &mut self.htlcs {
            if let HtlcStage::Cluster { is_unseen } = &mut found.stage
                && found.since <= asked
            {
                *is_unseen &= self.tracker.came_meanwhile(*key);
            }
        }
    }

    /// Sends a guarded resume for each possible replay that LND is about to auto-fail, even if an interceptor has not
    /// responded. LND may have forwarded such an HTLC already.
    pub(super) fn resume_expiring_replays(&mut self) {
        let is_last_moment =
            |request| self.height.saturating_add(super::LATE_BLOCKS) >= auto_fail_height(request);
        let may_be_out = |stage: &HtlcStage| {
            matches!(stage, HtlcStage::Interceptors(InterceptorChainProgress { may_be_replay: true, .. }))
        };
        let due = self.htlcs.iter().filter(|(_, htlc)| {
            !htlc.is_on_chain && may_be_out(&htlc.stage) && is_last_moment(&htlc.request)
        });
        for key in due.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.resume_replay(key);
        }
    }
}
