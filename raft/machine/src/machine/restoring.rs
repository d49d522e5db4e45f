//! Reconciliation with LND after the state was restored from a backup.
//!
//! The original cluster may have made settle or fail decisions after the backup was taken, so a restored cluster checks
//! with LND first. Every HTLC without a final resolution in the backup is *in doubt* until LND reports its outcome or
//! replays it on a new stream. LND also replays HTLCs that were resolved long ago, but links only propose those that
//! the channel still lists, so a proposed replay shows that the HTLC is unresolved.
//!
//! While an HTLC of a set is in doubt (below feature level 4: while any HTLC is), the set is not decided, and no
//! timeout, block deadline or channel close fails it. LND fails an HTLC back on its own before it expires. LND may also
//! list an HTLC and never replay it. That blocks only the HTLC's own set, and at most until its expiry.
//!
//! If LND settled an HTLC that is undecided in the backup, the original cluster must have decided to settle. The rest
//! of the set is then settled too, including HTLCs that arrived after the backup. From feature level 4 on, this also
//! applies if LND replayed the HTLC first: LND had sent the preimage, but its peer had not signed yet.
//!
//! LND can only look up resolutions by circuit key, so payments that started after the backup come from the proxies'
//! journals: see [`super::recovery`].

use super::apply::ApplyEffects;
use super::archive::{ArchiveLookup, ArchiveUnreadable, NewRecord};
use super::command::{FinalOutcome, HtlcOffer};
use super::level;
use super::model::{
    DetailsCause, EventKind, FinalState, GAP_GRACE_MS, Htlc, HtlcSet, Invoice, InvoiceState, Verdict,
};
use super::receiving::sets::SetFailure;
use super::reply::{Reply, invalid};
use super::state::{LogPosition, State};
use super::stores::ReplicaStoreRegistry;
use crate::types::{CircuitKey, LogTimeMs, Msat, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The progress and findings of the reconciliation after a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// The last entry in the backup.
    pub at: LogPosition,
    /// Log time of the backup.
    pub time_ms: LogTimeMs,
    /// The number of HTLCs that were in doubt at the time of the restore.
    pub asked: u64,
    /// HTLCs still in doubt.
    pub in_doubt: BTreeSet<CircuitKey>,
    /// The differences between LND's reports and the backup.
    pub differences: Vec<BackupDifference>,
    /// The HTLCs that were still in doubt when an operator stopped the wait.
    pub given_up: BTreeSet<CircuitKey>,
    /// The invoices whose settle decision was inferred from LND's reports.
    pub proved: BTreeSet<PaymentHash>,
    /// The front nodes that have had no session since the restore. They may hold HTLCs that arrived after the backup.
    pub unheard: BTreeSet<NodePubkey>,
    /// Whether the wait for HTLCs in doubt is over, because none are left or an operator stopped it.
    pub ended: bool,
    /// The log time by which the last front node to connect is assumed to have replayed all its HTLCs.
    pub closes_at_ms: LogTimeMs,
    /// Whether the reconciliation is complete: every front node has connected and `closes_at_ms` has passed.
    pub closed: bool,
}

/// An HTLC whose outcome in LND differs from its state in the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDifference {
    /// The HTLC.
    pub key: CircuitKey,
    /// The payment hash of the invoice that the HTLC paid or tried to pay.
    pub hash: PaymentHash,
    /// The kind of difference.
    pub kind: DifferenceKind,
}

/// The way in which an HTLC's outcome in LND differs from the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// Undecided in the backup, but settled in LND. The settle decision was made after the backup and is recorded
    /// again.
    SettledSince,
    /// Undecided in the backup, but failed in LND.
    FailedSince,
    /// Decided to settle in the backup, but failed in LND. The funds were not received.
    LostSince,
    /// Failed in the backup, but settled in LND.
    SettledAgainstVerdict,
}

impl State {
    /// Returns the status of the restore, if this cluster was restored from a backup.
    #[must_use]
    pub fn restored(&self) -> Option<&RestoreStatus> {
        self.extended.restored.as_ref()
    }

    /// Returns whether HTLCs are still in doubt after a restore.
    #[must_use]
    pub fn is_reconciling(&self) -> bool {
        self.extended.restored.as_ref().is_some_and(|restored| !restored.in_doubt.is_empty())
    }

    /// Returns the on-chain HTLCs that were rejected after the restore and have no final resolution yet. The original
    /// cluster may have decided to settle them, which this cluster cannot know.
    pub fn refused_on_chain_since_restoration(&self) -> impl Iterator<Item = &Htlc> {
        let restored_at = self.extended.restored.as_ref().map(|restored| restored.at.index);
        let unresolved = restored_at.map(|at| self.index.unresolved.iter().map(move |key| (at, key)));
        unresolved.into_iter().flatten().filter_map(|(at, key)| {
            let refused = |htlc: &&Htlc| {
                matches!(htlc.verdict, Some(Verdict::Fail(_))) && htlc.on_chain && htlc.decided_at_index > at
            };
            self.core.htlcs.get(key).filter(refused)
        })
    }

    /// Turns a backup's state into the initial state of a new cluster: clears the link owners and members, and marks
    /// every HTLC without a final resolution as in doubt.
    pub fn begin_anew(&mut self) {
        // Forget channel verification: a channel verified after the backup would look unverified and fail its HTLCs.
        self.channels.clear();
        for front in self.core.front_nodes.values_mut() {
            front.assigned = None;
            front.session = None;
        }
        self.extended.level = self.extended.level.max(level::ARCHIVE);
        self.extended.stores = ReplicaStoreRegistry::default();
        (self.seats, self.wanted) = Default::default();
        let unresolved = self.index.unresolved.iter().copied();
        let in_doubt: BTreeSet<_> = unresolved.filter(|key| self.may_hear_of(key)).collect();
        let unheard = self.front_nodes().map(|front| front.node).collect();
        let asked = u64::try_from(in_doubt.len()).unwrap_or(u64::MAX);
        let (at, time_ms) = (self.core.applied, self.core.time_ms);
        self.extended.restored =
            Some(RestoreStatus { at, time_ms, asked, in_doubt, unheard, ..RestoreStatus::default() });
        // Change the hash so that this state is never mistaken for that of the original cluster.
        let mut hasher = Sha256::new_with_prefix(b"restored");
        hasher.update(self.core.chain_hash);
        self.core.chain_hash = hasher.finalize().into();
        self.rebuild_index();
    }

    /// Cancels the in-memory open invoices that have no HTLCs, emits a `Voided` event for each, and returns their
    /// number. They may have been paid after the backup and could otherwise be paid twice. Call this after
    /// [`Self::begin_anew`], and use [`Self::void_resting`] for archived unpaid invoices.
    pub fn void_open(&mut self) -> u64 {
        let unpaid = self.core.invoices.values();
        let unpaid = unpaid.filter(|invoice| invoice.state == InvoiceState::Open && invoice.set.is_none());
        let open: Vec<_> = unpaid.map(|invoice| invoice.hash).collect();
        self.void(&mut ApplyEffects::default(), &open);
        u64::try_from(open.len()).unwrap_or(u64::MAX)
    }

    /// Cancels one batch of archived unpaid invoices, like [`Self::void_open`]. Batching bounds the memory use. Returns
    /// the records to append to the archive before the next call, or an empty list when no invoices are left.
    ///
    /// # Errors
    /// Fails if the invoices cannot be read from the archive.
    pub fn void_resting(&mut self, archive: &dyn ArchiveLookup) -> Result<Vec<NewRecord>, ArchiveUnreadable> {
        let resting = self.first_resting(LogTimeMs::MAX, archive)?;
        if resting.is_empty() {
            return Ok(Vec::new());
        }
        let hashes: Vec<_> = resting.iter().map(|invoice| invoice.hash).collect();
        resting.into_iter().for_each(|invoice| self.wake(invoice));
        let mut step = ApplyEffects::default();
        self.void(&mut step, &hashes);
        self.archive_finished(&mut step);
        Ok(step.archived)
    }

    fn void(&mut self, step: &mut ApplyEffects, open: &[PaymentHash]) {
        if open.is_empty() {
            return;
        }
        // Raise the feature level, because older versions cannot decode the `Voided` event.
        self.extended.level = self.extended.level.max(level::VOIDED);
        let time_ms = self.core.time_ms;
        for hash in open {
            if self.may_have_been_accepted(hash) {
                continue;
            }
            self.change_invoice(hash, |invoice| {
                invoice.state = InvoiceState::Canceled;
                invoice.finalized_at_ms = time_ms;
            });
            self.emit(step, *hash, EventKind::Voided);
        }
        let mut hasher = Sha256::new_with_prefix(b"voided");
        hasher.update(self.core.chain_hash);
        self.core.chain_hash = hasher.finalize().into();
    }

    /// Compares LND's outcome for an HTLC in doubt with the backup, before the outcome is applied. Records the settle
    /// decision if the outcome implies one.
    pub(super) fn compare_with_backup(
        &mut self,
        step: &mut ApplyEffects,
        key: CircuitKey,
        outcome: FinalOutcome,
    ) {
        let Some(restored) = &self.extended.restored else { return };
        // LND's report is compared with the backup even if it arrives after an operator stopped waiting for it.
        let was_in_doubt = restored.in_doubt.contains(&key) || restored.given_up.contains(&key);
        let Some(htlc) = self.core.htlcs.get(&key) else { return };
        let hash = htlc.hash;
        let offered_since = outcome == FinalOutcome::Settled
            && self.feature_level() >= level::DOUBT_OF_SETS
            && htlc.verdict.is_none()
            && self.began_before(&hash, restored.time_ms);
        if !was_in_doubt && !offered_since {
            return;
        }
        let kind = match (htlc.verdict, outcome) {
            (None, FinalOutcome::Settled) => DifferenceKind::SettledSince,
            (None, FinalOutcome::Failed | FinalOutcome::FailedByLnd) => DifferenceKind::FailedSince,
            (Some(Verdict::Settle), FinalOutcome::Failed) => DifferenceKind::LostSince,
            (Some(Verdict::Fail(_)), FinalOutcome::Settled) => DifferenceKind::SettledAgainstVerdict,
            _ => return,
        };
        if let Some(restored) = &mut self.extended.restored {
            restored.differences.push(BackupDifference { key, hash, kind });
        }
        if kind == DifferenceKind::SettledSince {
            self.select_set_of(&key);
            self.fail_competing_sets(step, hash, SetFailure::Details(DetailsCause::AlreadyPaid));
            self.decide_by_proof(step, hash);
        }
    }

    /// Returns whether the first HTLC of one of the invoice's sets arrived at or before `time_ms`.
    fn began_before(&self, hash: &PaymentHash, time_ms: LogTimeMs) -> bool {
        self.sets_of(hash).any(|set| set.started_at_ms <= time_ms)
    }

    /// Records a settle decision because LND already has the invoice's preimage. All other held HTLCs of the set must
    /// be settled too.
    fn decide_by_proof(&mut self, step: &mut ApplyEffects, hash: PaymentHash) {
        let time_ms = self.core.time_ms;
        let undecided = self.change_invoice(&hash, |invoice| {
            let open = matches!(invoice.state, InvoiceState::Open | InvoiceState::Accepted);
            let Some(set) = invoice.set.as_mut().filter(|_| open) else { return false };
            if set.id.is_none() {
                set.id = Some(super::receiving::sets::set_id(&set.parts));
                set.accepted_at_ms = time_ms;
            }
            true
        });
        if undecided == Some(true) {
            if let Some(restored) = &mut self.extended.restored {
                restored.proved.insert(hash);
            }
            self.decide(step, hash);
        }
    }

    /// Returns whether the invoice's settle decision was inferred from LND and its set still lacks HTLCs that arrived
    /// after the backup.
    pub(super) fn lacks_proved_parts(&self, hash: &PaymentHash) -> bool {
        let proved = self.extended.restored.as_ref().is_some_and(|restored| restored.proved.contains(hash));
        let lacks = |invoice: &Invoice| {
            let set = invoice.set.as_ref().filter(|_| invoice.state == InvoiceState::Settling);
            set.is_some_and(|set| self.proved_sum(set) < set.total_msat)
        };
        proved && self.invoice(hash).is_some_and(lacks)
    }

    /// Returns the sum of a set whose settle decision was inferred. From feature level 9 on, it excludes failed HTLCs:
    /// the original cluster may have failed them as junk, and settled later HTLCs in their place.
    fn proved_sum(&self, set: &HtlcSet) -> Msat {
        let is_failed = |key: &&CircuitKey| {
            self.feature_level() >= level::JAMMING
                && self.htlc(key).is_some_and(|htlc| htlc.final_state == FinalState::Failed)
        };
        let failed = set.parts.iter().filter(is_failed).map(|key| self.amount_of(key).0);
        Msat(failed.fold(set.sum_msat.0, u64::saturating_sub))
    }

    /// Adds an HTLC that is not in the backup to a set whose settle decision was inferred from LND. The preimage is
    /// already revealed, so the HTLC is settled with the rest. Returns whether the HTLC joined the set.
    pub(super) fn join_proved_set(
        &mut self,
        step: &mut ApplyEffects,
        mut htlc: Htlc,
        offer: &HtlcOffer,
    ) -> bool {
        let hash = offer.hash;
        let is_part = |invoice: &Invoice| {
            let total = invoice.set.as_ref().map(|set| set.total_msat);
            invoice.secret == offer.secret && total == Some(offer.total_msat)
        };
        if !self.lacks_proved_parts(&hash) || !self.invoice(&hash).is_some_and(is_part) {
            return false;
        }
        let (key, amount_msat) = (htlc.key, htlc.outgoing_amount_msat);
        htlc.verdict = Some(Verdict::Settle);
        htlc.decided_at_index = self.core.applied.index;
        self.record_part(&htlc, offer.total_msat);
        self.insert_htlc(htlc);
        self.change_invoice(&hash, |invoice| {
            if let Some(set) = invoice.set.as_mut() {
                set.parts.insert(key);
                set.sum_msat = Msat(set.sum_msat.0.saturating_add(amount_msat.0));
            }
        });
        self.emit(step, hash, EventKind::HtlcJoined { key, amount_msat });
        step.nodes.insert(key.node);
        true
    }

    /// Returns whether an HTLC of one of this invoice's sets is in doubt, in which case no set must be failed.
    pub(super) fn is_set_in_doubt(&self, hash: &PaymentHash) -> bool {
        let Some(restored) = &self.extended.restored else { return false };
        !restored.in_doubt.is_empty()
            && self.sets_of(hash).any(|set| !set.parts.is_disjoint(&restored.in_doubt))
    }

    /// Returns whether the invoice's sets must neither time out nor give way, because the original cluster may have
    /// settled one of them.
    pub(super) fn is_protected(&self, hash: &PaymentHash) -> bool {
        self.awaits_ends(hash) || self.awaits_parts(hash)
    }

    /// Returns whether an invoice that looks paid may still lack a part, from feature level 9 on. The original cluster
    /// may have failed an HTLC that is in doubt as junk, and settled a later one in its place.
    pub(super) fn may_need_another_part(&self, hash: &PaymentHash) -> bool {
        let is_proved = self.restored().is_some_and(|restored| restored.proved.contains(hash));
        let is_undecided = self.invoice(hash).is_some_and(|invoice| !invoice.state.is_decided());
        self.feature_level() >= level::JAMMING && (is_proved || is_undecided) && self.is_set_in_doubt(hash)
    }

    /// Returns whether this invoice's set must wait until LND has reported the outcome of HTLCs in doubt.
    pub(super) fn awaits_ends(&self, hash: &PaymentHash) -> bool {
        if self.feature_level() >= level::DOUBT_OF_SETS {
            self.is_set_in_doubt(hash)
        } else {
            self.is_reconciling()
        }
    }

    /// Returns whether the set's timers are suspended because it may lack HTLCs that arrived after the backup. The
    /// original cluster may have settled the set and notified the application. Below feature level 4, timers are only
    /// suspended while an HTLC is in doubt.
    fn awaits_parts(&self, hash: &PaymentHash) -> bool {
        self.feature_level() >= level::DOUBT_OF_SETS
            && self.awaits_replays()
            && self.restored().is_some_and(|restored| self.began_before(hash, restored.time_ms))
    }

    /// Returns whether a front node has not had the time to replay its HTLCs since the restore.
    pub(super) fn awaits_replays(&self) -> bool {
        self.restored().is_some_and(|restored| {
            !restored.closed && (!restored.unheard.is_empty() || self.core.time_ms < restored.closes_at_ms)
        })
    }

    /// Returns whether LND may still replay HTLCs that arrived after the backup.
    pub(super) fn may_parts_follow(&self) -> bool {
        self.extended.restored.as_ref().is_some_and(|restored| !restored.closed)
    }

    /// Resumes all undecided sets once no HTLC is in doubt or an operator has stopped the wait.
    fn end_reconciliation(&mut self, step: &mut ApplyEffects) {
        let undecided: Vec<_> = self.index.sets.iter().copied().collect();
        self.go_on_with(step, undecided);
    }

    /// Resumes sets that were waiting for LND's reports, and applies the failures that were deferred in the meantime.
    fn go_on_with(&mut self, step: &mut ApplyEffects, undecided: Vec<PaymentHash>) {
        self.core.grace_until_ms = self.core.time_ms.saturating_add(GAP_GRACE_MS);
        for hash in undecided {
            let is_on_chain = |key: &CircuitKey| self.core.htlcs.get(key).is_some_and(|htlc| htlc.on_chain);
            let on_chain = self.sets_of(&hash).flat_map(|set| &set.parts).copied().filter(is_on_chain);
            for key in on_chain.collect::<Vec<_>>() {
                self.fail_on_chain_part(step, key);
            }
        }
        if self.feature_level() >= level::REMOVAL_FAILS_SETS {
            self.fail_sets_at_removed(step);
        }
        self.decide_pending(step, None);
    }

    /// Completes the reconciliation once every front node has connected. HTLCs that are still missing from a set count
    /// as lost.
    fn close_restoration(&mut self, step: &mut ApplyEffects) {
        let time_ms = self.core.time_ms;
        let Some(restored) = &mut self.extended.restored else { return };
        let waits = !restored.ended || !restored.unheard.is_empty() || time_ms < restored.closes_at_ms;
        if restored.closed || waits {
            return;
        }
        restored.closed = true;
        for hash in restored.proved.clone() {
            self.finish_invoice(step, hash);
        }
    }

    /// Updates which HTLCs are still in doubt at the end of an entry, and resumes the sets that no longer have to wait.
    pub(super) fn settle_doubts(&mut self, step: &mut ApplyEffects) {
        let Some(mut restored) = self.extended.restored.take() else { return };
        if restored.closed {
            self.extended.restored = Some(restored);
            return;
        }
        let doubts = restored.in_doubt.len();
        restored.in_doubt.retain(|key| self.is_in_doubt(key));
        let fewer = restored.in_doubt.len() < doubts;
        let silent = restored.unheard.len();
        restored.unheard.retain(|node| self.front_node(node).is_some_and(|front| front.session.is_none()));
        let ends = !restored.ended && restored.in_doubt.is_empty();
        restored.ended |= ends;
        if ends || restored.unheard.len() < silent {
            restored.closes_at_ms = self.core.time_ms.saturating_add(GAP_GRACE_MS);
        }
        self.extended.restored = Some(restored);
        if ends {
            self.end_reconciliation(step);
        } else if fewer && self.feature_level() >= level::DOUBT_OF_SETS {
            self.go_on_where_certain(step);
        }
        self.close_restoration(step);
        self.accept_deferred_sets(step);
    }

    /// Resumes the sets that have no HTLC in doubt, while other HTLCs are still in doubt.
    pub(super) fn go_on_where_certain(&mut self, step: &mut ApplyEffects) {
        let undecided = self.index.sets.iter().copied();
        let certain = undecided.filter(|hash| !self.is_set_in_doubt(hash)).collect();
        self.go_on_with(step, certain);
    }

    /// Returns whether LND can still report this HTLC's outcome: its node was not removed, and it is not UNCONFIRMED
    /// after a settle decision.
    fn may_hear_of(&self, key: &CircuitKey) -> bool {
        let unknowable = |htlc: &Htlc| {
            htlc.final_state == FinalState::Unconfirmed && htlc.verdict == Some(Verdict::Settle)
        };
        self.front_node(&key.node).is_some() && !self.core.htlcs.get(key).is_none_or(unknowable)
    }

    /// Returns whether the HTLC is not final and has not been replayed since the restore, which closed all sessions.
    fn is_in_doubt(&self, key: &CircuitKey) -> bool {
        let Some(htlc) = self.core.htlcs.get(key) else { return false };
        let session = self.core.front_nodes.get(&key.node).and_then(|front| front.session.as_ref());
        let held = session.is_some_and(|session| session.id == htlc.session);
        let gone_undecided = htlc.gone && htlc.verdict.is_none_or(|verdict| verdict != Verdict::Settle);
        self.may_hear_of(key) && !htlc.final_state.is_final() && !held && !gone_undecided
    }

    /// Stops waiting for LND's reports, at an operator's request.
    pub(super) fn accept_restoration(&mut self, step: &mut ApplyEffects) -> Reply {
        let waits =
            |restored: &&mut RestoreStatus| !restored.in_doubt.is_empty() || !restored.unheard.is_empty();
        let Some(restored) = self.extended.restored.as_mut().filter(waits) else {
            return invalid("no HTLC is in doubt, and every node was heard from");
        };
        restored.given_up = std::mem::take(&mut restored.in_doubt);
        restored.unheard.clear();
        restored.ended = true;
        self.end_reconciliation(step);
        Reply::Done
    }
}

// Aliases for the old names of renamed types, so that code written against earlier releases still compiles.
#[doc(hidden)]
pub use self::{BackupDifference as Difference, RestoreStatus as Restored};
