//! Turns the state in a backup into that of a new cluster.

use crate::invariants::precondition;
use crate::machine::cluster::Members;
use crate::machine::level;
use crate::machine::level::{Rules, SINCE};
use crate::machine::model::archive::{ArchiveLookup, ArchiveUnreadable, NewRecord};
use crate::machine::model::{EventKind, Invoice, InvoiceState, Step};
use crate::machine::restore::Takeover;
use crate::machine::restore::lineage::Lineage;
use crate::machine::restore::status::RestoreStatus;
use crate::machine::state::State;
use crate::types::{LogTimeMs, PaymentHash};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

impl State {
    /// Turns a backup's state into the initial state of a new cluster: clears the link owners and members, and marks
    /// every HTLC without a final resolution as undetermined.
    pub fn begin_anew(&mut self) {
        // Forget channel verification: a channel verified after the backup would look unverified and fail its HTLCs.
        self.cluster.holds.channels.clear();
        for front in self.cluster.front_nodes.values_mut() {
            front.assigned = None;
            front.session = None;
        }
        self.rules = Rules::at(self.feature_level().max(SINCE.archive));
        let retired = std::mem::take(&mut self.cluster.members.retired);
        self.cluster.members = Members { retired, ..Members::default() };
        // The new replicas reuse the ids, and may run elsewhere.
        self.cluster.definition.zones.clear();
        let unresolved = self.receiving.index.unresolved.iter().copied();
        let in_doubt: BTreeSet<_> = unresolved.filter(|key| self.sets().may_hear_of(key)).collect();
        let unheard = self.cluster.front_nodes().map(|front| front.node).collect();
        let asked = u64::try_from(in_doubt.len()).unwrap_or(u64::MAX);
        let (at, time_ms) = (self.now.applied, self.now.time_ms);
        // An earlier restore may have inferred a decision, and still have been waiting for the other parts.
        let lacks_parts = |invoice: &&Invoice| {
            invoice.state == InvoiceState::Settling
                && invoice.set.as_ref().is_some_and(|set| set.sum_msat < set.total_msat)
        };
        let waiting = self.restore.status.take().filter(|former| !former.closed).map(|former| former.proved);
        let incomplete = self.receiving.decided_from(1).filter(lacks_parts).map(|invoice| invoice.hash);
        let proved = incomplete.chain(waiting.into_iter().flatten()).collect();
        self.restore.status =
            Some(RestoreStatus { at, time_ms, asked, in_doubt, proved, unheard, ..RestoreStatus::default() });
        // Change the hash so that this state is never mistaken for that of the original cluster.
        let mut hasher = Sha256::new_with_prefix(b"restored");
        hasher.update(self.chain_hash);
        self.chain_hash = hasher.finalize().into();
        self.rebuild_index();
    }

    /// Cancels the in-memory open invoices that have no HTLCs, emits a `Voided` event for each, and returns their
    /// number. They may have been paid after the backup and could otherwise be paid twice. Call this after
    /// [`Self::begin_anew`], and use [`Self::void_resting`] for archived unpaid invoices.
    pub fn void_open(&mut self) -> u64 {
        let unpaid = self.receiving.invoices.values();
        let unpaid = unpaid.filter(|invoice| invoice.state == InvoiceState::Open && invoice.set.is_none());
        let open: Vec<_> = unpaid.map(|invoice| invoice.hash).collect();
        self.void(&mut Step::default(), &open);
        u64::try_from(open.len()).unwrap_or(u64::MAX)
    }

    /// Cancels one batch of archived unpaid invoices, like [`Self::void_open`]. Batching bounds the memory use. Returns
    /// the records to append to the archive before the next call, or an empty list when no invoices are left.
    ///
    /// # Errors
    /// Fails if the invoices cannot be read from the archive.
    pub fn void_resting(&mut self, archive: &dyn ArchiveLookup) -> Result<Vec<NewRecord>, ArchiveUnreadable> {
        let unpaid = self.books.unpaid.first_resting(LogTimeMs::MAX, 0, archive)?;
        if unpaid.is_empty() {
            return Ok(Vec::new());
        }
        let hashes: Vec<_> = unpaid.iter().map(|invoice| invoice.hash).collect();
        let mut step = Step::default();
        unpaid.into_iter().for_each(|invoice| self.archiver(&mut step).wake(invoice));
        self.void(&mut step, &hashes);
        self.archiver(&mut step).archive_finished();
        Ok(self.seal(step.archived))
    }

    fn void(&mut self, step: &mut Step, open: &[PaymentHash]) {
        precondition!(self.restore.status.is_some(), "only a restore voids invoices");
        if open.is_empty() {
            return;
        }
        // Raise the feature level, because older versions cannot decode the `Voided` event.
        self.rules = Rules::at(self.feature_level().max(SINCE.voided_events));
        let time_ms = self.now.time_ms;
        for hash in open {
            if self.restore.is_left_to_fenced(*hash)
                || self.receiving.internal.is_reserved(hash)
                || self.restore.may_have_been_accepted(self.receiving.invoice(hash))
            {
                continue;
            }
            self.edit().change_invoice(hash, |invoice| {
                invoice.state = InvoiceState::Canceled;
                invoice.finalized_at_ms = time_ms;
            });
            self.receiver(step).emit(*hash, EventKind::Voided);
        }
        let mut hasher = Sha256::new_with_prefix(b"voided");
        hasher.update(self.chain_hash);
        self.chain_hash = hasher.finalize().into();
    }

    /// Raises a restored state to [`level::FLOOR`], so that its cluster serves from its first entry.
    pub fn raise_to_floor(&mut self) {
        self.raise_to(level::FLOOR);
    }

    /// Removes the settle requests that wait for their decision, and returns whether there were any. Their preimages must stay
    /// secret, and after a restore a lost entry may have canceled one. Applications repeat these requests.
    pub fn forget_settle_requests(&mut self) -> bool {
        let had_any = !self.receiving.intents.is_empty();
        self.receiving.intents.clear();
        for invoice in self.receiving.invoices.values_mut() {
            let requested = invoice.set.as_ref().is_some_and(|set| set.settle_intent);
            if requested
                && !invoice.state.is_decided()
                && let Some(set) = &mut invoice.make_mut().set
            {
                set.settle_intent = false;
            }
        }
        if had_any {
            self.rebuild_index();
        }
        had_any
    }

    /// Records a restore of this state. Call it before anything else changes the state.
    pub fn begin_lineage(&mut self, takeover: Takeover) {
        let Takeover { token, unread, unresolved, mut complete_payers, front_nodes, signed_nodes, payers } =
            takeover;
        let origin = self.origin();
        let unreconciled_since_ms = self.unreconciled_since_ms();
        let is_reconciled = unreconciled_since_ms.is_none();
        let has_signed_tags = self.rules.lineage && (is_reconciled || self.restore.lineage.has_signed_tags);
        let former = std::mem::take(&mut self.restore.lineage);
        if !is_reconciled {
            complete_payers.retain(|node| former.complete_payers.contains(node));
        }
        self.restore.lineage = Lineage {
            token,
            parent: Some(origin),
            unread,
            unresolved,
            is_wait_ended: false,
            missing_payments: 0,
            complete_payers,
            front_nodes,
            has_signed_tags,
            unreconciled_since_ms,
            original_events: former.original_events,
        };
        // The new replicas note their own issuers.
        self.restore.issuers = Default::default();
        self.cluster.check_paths_except(&signed_nodes);
        self.sending.note_used_nodes(payers);
        self.sending.distrust_missing_records();
        self.raise_to(SINCE.lineage);
    }
}
