//! The rules for HTLCs that are undetermined after a restore, which [`crate::machine::restore::status`] describes.

use super::command::{FinalOutcome, ProposedHtlc};
use super::sets::SetFailure;
use super::{ReceivingHandler, SetView};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{
    DetailsCause, EventKind, FinalState, GAP_GRACE_MS, Htlc, HtlcSet, Invoice, InvoiceState, Verdict,
};
use crate::machine::restore::status::{BackupDifference, DifferenceKind, RestoreStatus};
use crate::types::{CircuitKey, LogTimeMs, Msat, PaymentHash};

impl SetView<'_> {
    /// Returns whether an HTLC of one of this invoice's sets is undetermined, in which case no set must be failed.
    pub(super) fn is_set_undetermined(&self, hash: &PaymentHash) -> bool {
        let Some(restored) = &self.restore.status else { return false };
        !restored.in_doubt.is_empty()
            && self.receiving.sets_of(hash).any(|set| !set.parts.is_disjoint(&restored.in_doubt))
    }

    /// Returns whether this invoice's set must wait until LND has reported the outcome of undetermined HTLCs.
    pub(super) fn awaits_ends(&self, hash: &PaymentHash) -> bool {
        if self.rules.doubt_per_set { self.is_set_undetermined(hash) } else { self.restore.is_reconciling() }
    }

    /// Returns whether LND can still report this HTLC's outcome: its node was not removed, and it is not UNCONFIRMED
    /// after a settle decision.
    pub(crate) fn may_hear_of(&self, key: &CircuitKey) -> bool {
        let unknowable = |htlc: &Htlc| {
            htlc.final_state == FinalState::Unconfirmed && htlc.verdict == Some(Verdict::Settle)
        };
        self.cluster.front_node(&key.node).is_some() && !self.receiving.htlcs.get(key).is_none_or(unknowable)
    }
}

impl ReceivingHandler<'_> {
    /// Compares LND's outcome for an undetermined HTLC with the backup, before the outcome is applied. Records the settle
    /// decision if the outcome implies one.
    pub(super) fn compare_with_backup(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        let Some(restored) = &self.restore.status else { return };
        // LND's report is compared with the backup even if it arrives after an operator stopped waiting for it.
        let was_undetermined = restored.in_doubt.contains(&key) || restored.given_up.contains(&key);
        let Some(htlc) = self.receiving.htlcs.get(&key) else { return };
        let hash = htlc.hash;
        let replayed_since = outcome == FinalOutcome::Settled
            && self.rules.doubt_per_set
            && htlc.verdict.is_none()
            && self.began_before(&hash, restored.time_ms);
        if !was_undetermined && !replayed_since {
            return;
        }
        let kind = match (htlc.verdict, outcome) {
            (None, FinalOutcome::Settled) => DifferenceKind::SettledSince,
            (None, FinalOutcome::Failed | FinalOutcome::FailedByLnd) => DifferenceKind::FailedSince,
            (Some(Verdict::Settle), FinalOutcome::Failed) => DifferenceKind::LostSince,
            (Some(Verdict::Fail(_)), FinalOutcome::Settled) => DifferenceKind::SettledAgainstVerdict,
            _ => return,
        };
        if let Some(restored) = &mut self.restore.status {
            restored.differences.push(BackupDifference { key, hash, kind });
        }
        if kind == DifferenceKind::SettledSince {
            self.select_set_of(&key);
            self.fail_competing_sets(hash, SetFailure::Details(DetailsCause::AlreadyPaid));
            self.decide_by_proof(hash);
        }
    }

    /// Returns whether the first HTLC of one of the invoice's sets arrived at or before `time_ms`.
    fn began_before(&self, hash: &PaymentHash, time_ms: LogTimeMs) -> bool {
        self.receiving.sets_of(hash).any(|set| set.started_at_ms <= time_ms)
    }

    /// Records a settle decision because LND already has the invoice's preimage. All other held HTLCs of the set must
    /// be settled too.
    fn decide_by_proof(&mut self, hash: PaymentHash) {
        let time_ms = self.now.time_ms;
        let undecided = self.edit().change_invoice(&hash, |invoice| {
            let open = matches!(invoice.state, InvoiceState::Open | InvoiceState::Accepted);
            let Some(set) = invoice.set.as_mut().filter(|_| open) else { return false };
            if set.id.is_none() {
                set.id = Some(super::sets::set_id(&set.parts));
                set.accepted_at_ms = time_ms;
            }
            true
        });
        if undecided == Some(true) {
            if let Some(restored) = &mut self.restore.status {
                restored.proved.insert(hash);
            }
            self.decide(hash);
        }
    }

    /// Returns whether the invoice's settle decision was inferred from LND and its set still lacks HTLCs that arrived
    /// after the backup.
    pub(super) fn lacks_proved_parts(&self, hash: &PaymentHash) -> bool {
        let proved = self.restore.status.as_ref().is_some_and(|restored| restored.proved.contains(hash));
        let lacks = |invoice: &Invoice| {
            let set = invoice.set.as_ref().filter(|_| invoice.state == InvoiceState::Settling);
            set.is_some_and(|set| self.proved_sum(set) < set.total_msat)
        };
        proved && self.receiving.invoice(hash).is_some_and(lacks)
    }

    /// Returns the sum of a set whose settle decision was inferred. From feature level 9 on, it excludes failed HTLCs:
    /// the original cluster may have failed them as junk, and settled later HTLCs in their place.
    fn proved_sum(&self, set: &HtlcSet) -> Msat {
        let is_failed = |key: &&CircuitKey| {
            self.rules.competing_sets
                && self.receiving.htlcs.get(key).is_some_and(|htlc| htlc.final_state == FinalState::Failed)
        };
        let failed = set.parts.iter().filter(is_failed).map(|key| self.amount_of(key).0);
        Msat(failed.fold(set.sum_msat.0, u64::saturating_sub))
    }

    /// Adds an HTLC that is not in the backup to a set whose settle decision was inferred from LND. The preimage is
    /// already revealed, so the HTLC is settled with the rest. Returns whether the HTLC joined the set.
    pub(super) fn join_proved_set(&mut self, mut htlc: Htlc, proposed: &ProposedHtlc) -> bool {
        let hash = proposed.hash;
        let is_part = |invoice: &Invoice| {
            let total = invoice.set.as_ref().map(|set| set.total_msat);
            invoice.secret == proposed.secret && total == Some(proposed.total_msat)
        };
        if !self.lacks_proved_parts(&hash) || !self.receiving.invoice(&hash).is_some_and(is_part) {
            return false;
        }
        let (key, amount_msat) = (htlc.key, htlc.outgoing_amount_msat);
        htlc.verdict = Some(Verdict::Settle);
        htlc.decided_at_index = self.now.applied.index;
        self.record_part(&htlc, proposed.total_msat);
        self.edit().insert_htlc(htlc);
        self.edit().change_invoice(&hash, |invoice| {
            if let Some(set) = invoice.set.as_mut() {
                set.parts.insert(key);
                set.sum_msat = Msat(set.sum_msat.0.saturating_add(amount_msat.0));
            }
        });
        self.emit(hash, EventKind::HtlcJoined { key, amount_msat });
        self.step.nodes.insert(key.node);
        true
    }

    /// Returns whether the invoice's sets must neither time out nor give way, because the original cluster may have
    /// settled one of them.
    pub(super) fn is_protected(&self, hash: &PaymentHash) -> bool {
        self.sets().awaits_ends(hash) || self.awaits_parts(hash)
    }

    /// Returns whether an invoice that looks paid may still lack a part, from feature level 9 on. The original cluster
    /// may have failed an HTLC that is undetermined as junk, and settled a later one in its place.
    pub(super) fn may_need_another_part(&self, hash: &PaymentHash) -> bool {
        let is_proved = self.restore.status.as_ref().is_some_and(|restored| restored.proved.contains(hash));
        let is_undecided = self.receiving.invoice(hash).is_some_and(|invoice| !invoice.state.is_decided());
        self.rules.competing_sets && (is_proved || is_undecided) && self.sets().is_set_undetermined(hash)
    }

    /// Returns whether the set's timers are suspended because it may lack HTLCs that arrived after the backup. The
    /// original cluster may have settled the set and notified the application. Below feature level 4, timers are only
    /// suspended while an HTLC is undetermined.
    fn awaits_parts(&self, hash: &PaymentHash) -> bool {
        self.rules.doubt_per_set
            && self.awaits_replays()
            && self.restore.status.as_ref().is_some_and(|restored| self.began_before(hash, restored.time_ms))
    }

    /// Returns whether a front node has not had the time to replay its HTLCs since the restore.
    pub(super) fn awaits_replays(&self) -> bool {
        self.restore.status.as_ref().is_some_and(|restored| {
            !restored.closed && (!restored.unheard.is_empty() || self.now.time_ms < restored.closes_at_ms)
        })
    }

    /// Resumes all undecided sets once no HTLC is undetermined or an operator has stopped the wait.
    fn end_reconciliation(&mut self) {
        let undecided: Vec<_> = self.receiving.index.sets.iter().copied().collect();
        self.go_on_with(undecided);
    }

    /// Resumes sets that were waiting for LND's reports, and applies the failures that were deferred in the meantime.
    fn go_on_with(&mut self, undecided: Vec<PaymentHash>) {
        self.receiving.grace_until_ms = self.now.time_ms.saturating_add(GAP_GRACE_MS);
        for hash in undecided {
            let is_on_chain =
                |key: &CircuitKey| self.receiving.htlcs.get(key).is_some_and(|htlc| htlc.on_chain);
            let on_chain =
                self.receiving.sets_of(&hash).flat_map(|set| &set.parts).copied().filter(is_on_chain);
            for key in on_chain.collect::<Vec<_>>() {
                self.fail_on_chain_part(key);
            }
        }
        if self.rules.removal_fails_sets {
            self.fail_sets_at_removed();
        }
        self.decide_pending(None);
    }

    /// Completes the reconciliation once every front node has connected. HTLCs that are still missing from a set count
    /// as lost.
    fn close_restoration(&mut self) {
        let time_ms = self.now.time_ms;
        let Some(restored) = &mut self.restore.status else { return };
        let waits = !restored.ended || !restored.unheard.is_empty() || time_ms < restored.closes_at_ms;
        if restored.closed || waits {
            return;
        }
        restored.closed = true;
        for hash in restored.proved.clone() {
            self.finish_invoice(hash);
        }
    }

    /// Updates which HTLCs are still undetermined at the end of an entry, and resumes the sets that no longer have to wait.
    pub(crate) fn settle_doubts(&mut self) {
        let Some(mut restored) = self.restore.status.take() else { return };
        if restored.closed {
            self.restore.status = Some(restored);
            return;
        }
        let before = restored.in_doubt.len();
        restored.in_doubt.retain(|key| self.is_undetermined(key));
        let fewer = restored.in_doubt.len() < before;
        let silent = restored.unheard.len();
        restored
            .unheard
            .retain(|node| self.cluster.front_node(node).is_some_and(|front| front.session.is_none()));
        let ends = !restored.ended && restored.in_doubt.is_empty();
        restored.ended |= ends;
        if ends || restored.unheard.len() < silent {
            restored.closes_at_ms = self.now.time_ms.saturating_add(GAP_GRACE_MS);
        }
        self.restore.status = Some(restored);
        if ends {
            self.end_reconciliation();
        } else if fewer && self.rules.doubt_per_set {
            self.go_on_where_certain();
        }
        self.close_restoration();
        self.accept_deferred_sets();
    }

    /// Resumes the sets that have no undetermined HTLC, while other HTLCs are still undetermined.
    pub(crate) fn go_on_where_certain(&mut self) {
        let undecided = self.receiving.index.sets.iter().copied();
        let certain = undecided.filter(|hash| !self.sets().is_set_undetermined(hash)).collect();
        self.go_on_with(certain);
    }

    /// Returns whether the HTLC is not final and has not been replayed since the restore, which closed all sessions.
    fn is_undetermined(&self, key: &CircuitKey) -> bool {
        let Some(htlc) = self.receiving.htlcs.get(key) else { return false };
        let session = self.cluster.front_nodes.get(&key.node).and_then(|front| front.session.as_ref());
        let held = session.is_some_and(|session| session.id == htlc.session);
        let gone_undecided = htlc.gone && htlc.verdict.is_none_or(|verdict| verdict != Verdict::Settle);
        self.sets().may_hear_of(key) && !htlc.final_state.is_final() && !held && !gone_undecided
    }

    /// Stops waiting for LND's reports, at an operator's request.
    pub(crate) fn accept_restoration(&mut self) -> Reply {
        let waits =
            |restored: &&mut RestoreStatus| !restored.in_doubt.is_empty() || !restored.unheard.is_empty();
        let awaited_fenced = self.restore.end_wait_for_fenced_settles();
        let Some(restored) = self.restore.status.as_mut().filter(waits) else {
            if awaited_fenced {
                return Reply::Done;
            }
            return invalid(Reason::NothingInDoubt);
        };
        restored.given_up = std::mem::take(&mut restored.in_doubt);
        restored.unheard.clear();
        restored.ended = true;
        self.end_reconciliation();
        Reply::Done
    }
}
