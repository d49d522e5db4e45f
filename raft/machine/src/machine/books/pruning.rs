//! Prunes the archive from its start, if a retention period is set.
//!
//! * A record is pruned once the period has passed. An invoice must also have expired, and so must its HTLCs, because a
//!   replayed HTLC must find its recorded decision.
//! * From feature level 13 on, an invoice that must stay longer is appended again, so that it does not keep the records
//!   behind it. Each record moves at most once per retention period.
//! * A pruned outgoing payment that succeeded is appended again, without its details.
//! * A page of the ledger is never pruned. It moves like an invoice that must stay.
//! * From feature level 15 on, nothing moves unless a record behind it can be removed, so an idle cluster writes nothing.

use super::{ArchiveHandler, Books};
use crate::machine::cluster::NodeView;
use crate::machine::model::archive::{ArchiveLookup, ArchiveRecord, ArchiveUnreadable, ArchivedInvoice};
use crate::machine::model::payment::{Outcome, OutgoingPayment, PaymentEnd};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{Invoice, InvoiceKind, InvoiceState, PendingRecord};
use crate::machine::receiving::index::TOMBSTONE_SLACK_MS;
use crate::types::LogTimeMs;
use serde::{Deserialize, Serialize};

/// The maximum number of records that one tick prunes.
const FORGOTTEN_PER_TICK_MAX: usize = 256;

/// The minimum retention period: one hour.
const KEEP_FINISHED_MIN_MS: LogTimeMs = 3_600_000;

/// The interval at which the leader proposes a tick for pruning, even if it is busy.
const PRUNE_EVERY_MS: LogTimeMs = 10_000;

/// The snapshot section of pruning, from feature level 13 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PruningProgress {
    /// The end of the archive when the current pass started. The records that the pass has moved come after it.
    pass_end: u64,
    pass_started_ms: LogTimeMs,
    /// When the next tick is due.
    pub(crate) due_ms: LogTimeMs,
    /// The latest time at which a pruned invoice had finished.
    pruned_until_ms: LogTimeMs,
}

impl PruningProgress {
    /// Delays the next tick for pruning.
    pub(crate) fn postpone(&mut self, until_ms: LogTimeMs) {
        self.due_ms = self.due_ms.max(until_ms);
    }

    /// Returns whether a record may move to `end`, and starts a new pass if needed. Waiting delays no other record,
    /// because those after the current pass were archived less than a retention period ago.
    fn may_move(&mut self, number: u64, end: u64, now_ms: LogTimeMs, keep_ms: LogTimeMs) -> bool {
        if number >= self.pass_end {
            if now_ms < self.pass_started_ms.saturating_add(keep_ms) {
                return false;
            }
            (self.pass_end, self.pass_started_ms) = (end, now_ms);
        }
        true
    }
}

/// What retention does with the first record of the archive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposal {
    Wait,
    Prune,
    Move,
}

impl ArchiveHandler<'_> {
    pub(crate) fn set_retention(&mut self, keep_finished_ms: Option<LogTimeMs>) -> Reply {
        if keep_finished_ms.is_some_and(|keep_ms| keep_ms < KEEP_FINISHED_MIN_MS) {
            return invalid(Reason::RetentionTooShort);
        }
        self.books.keep_finished_ms = keep_finished_ms;
        Reply::Done
    }

    /// Prunes the oldest archive records whose retention period has passed. Runs before a tick is applied.
    pub(crate) fn forget_archived(
        &mut self,
        entry_ms: LogTimeMs,
        archive: &dyn ArchiveLookup,
    ) -> Result<(), ArchiveUnreadable> {
        let Some(keep_ms) = self.books.keep_finished_ms else {
            return Ok(());
        };
        let now_ms = self.now.time_ms;
        // An unreadable record must leave the state unchanged, so nothing changes until all have been read.
        let (mut tip, mut progress) = (self.books.archive, self.books.pruning);
        let mut taken = Vec::<(ArchiveRecord, bool, Disposal)>::new();
        while tip.first < tip.next.saturating_sub(self.books.lasting_tail) {
            let (record, hash_after) = archive.record(tip.first)?;
            let follows_moved = taken.last().is_some_and(|(_, _, disposal)| *disposal == Disposal::Move);
            let disposal = match self.disposal(&record, keep_ms) {
                _ if follows_moved && matches!(record, ArchiveRecord::Parts { .. }) => Disposal::Move,
                _ if taken.len() >= FORGOTTEN_PER_TICK_MAX => break,
                Disposal::Move if self.is_displaced(&record, archive)? => Disposal::Prune,
                Disposal::Move if !progress.may_move(tip.first, tip.next, now_ms, keep_ms) => break,
                Disposal::Wait => break,
                disposal => disposal,
            };
            let may_return = disposal == Disposal::Move || matches!(record, ArchiveRecord::Payment(_));
            let had_extension = may_return && archive.has_extension(tip.first)?;
            (tip.first, tip.first_hash) = (tip.first.saturating_add(1), hash_after);
            taken.push((record, had_extension, disposal));
        }
        self.books.archive = tip;
        if self.rules.retention_skips {
            let pause_ms = if taken.len() >= FORGOTTEN_PER_TICK_MAX { 0 } else { PRUNE_EVERY_MS };
            let due_ms = now_ms.max(entry_ms).saturating_add(pause_ms);
            self.books.pruning = PruningProgress { due_ms, ..progress };
        }
        for (record, had_extension, disposal) in taken {
            match record {
                ArchiveRecord::Invoice(archived) if archived.invoice.state == InvoiceState::Open => {
                    let hash = archived.invoice.hash;
                    self.wake(archived.invoice);
                    if disposal == Disposal::Move {
                        self.rest_one(&hash);
                    }
                }
                record if disposal == Disposal::Move => self.append_again(record, had_extension),
                record => self.forget_record(record, had_extension),
            }
        }
        Ok(())
    }

    /// Returns whether a later invoice has taken this one's hash. A move would hide that invoice, which could then be paid again.
    fn is_displaced(
        &self,
        record: &ArchiveRecord,
        archive: &dyn ArchiveLookup,
    ) -> Result<bool, ArchiveUnreadable> {
        let ArchiveRecord::Invoice(archived) = record else { return Ok(false) };
        let invoice = &archived.invoice;
        if !self.rules.squatters || invoice.terms.kind != InvoiceKind::Hold {
            return Ok(false);
        }
        let latest = archive.invoice(&self.books.archive, &invoice.hash)?;
        Ok(latest.is_some_and(|latest| latest.invoice.terms.kind == InvoiceKind::Stateless))
    }

    fn disposal(&self, record: &ArchiveRecord, keep_ms: LogTimeMs) -> Disposal {
        let now_ms = self.now.time_ms;
        let since_ms = match record {
            ArchiveRecord::Ledger(_) => return Disposal::Move,
            ArchiveRecord::Events(events) => events.last().map(|event| event.time_ms),
            // These belong to a preceding record, which has just been pruned.
            ArchiveRecord::Parts { .. } | ArchiveRecord::OwnedEvents { .. } => None,
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment) => {
                payment.end.as_ref().map(|end| end.archived_at_ms)
            }
            ArchiveRecord::Invoice(archived) if archived.invoice.state == InvoiceState::Open => {
                Some(archived.invoice.created_at_ms)
            }
            ArchiveRecord::Invoice(archived) => Some(archived.invoice.finalized_at_ms),
        };
        if since_ms.is_some_and(|since_ms| since_ms.saturating_add(keep_ms) > now_ms) {
            return Disposal::Wait;
        }
        let ArchiveRecord::Invoice(archived) = record else { return Disposal::Prune };
        if archived.invoice.state == InvoiceState::Open {
            // The record is outdated unless the invoice is still unpaid. Below level 13, it then returns to memory.
            let moves = self.rules.retention_skips && self.books.unpaid.is_resting(&archived.invoice);
            return if moves { Disposal::Move } else { Disposal::Prune };
        }
        match (self.has_expired(archived), self.rules.retention_skips) {
            (true, _) => Disposal::Prune,
            (false, true) => Disposal::Move,
            (false, false) => Disposal::Wait,
        }
    }

    /// Returns whether a finished invoice and its HTLCs are past their expiry.
    fn has_expired(&self, archived: &ArchivedInvoice) -> bool {
        let payable_ms = archived.invoice.terms.expires_at_ms.saturating_add(TOMBSTONE_SLACK_MS);
        let heights = NodeView { rules: self.rules, now: self.now, cluster: self.cluster };
        // A removed front node no longer reports heights or replays HTLCs.
        let past_expiry = archived.htlcs.iter().all(|htlc| {
            self.cluster.front_node(&htlc.key.node).is_none()
                || heights.lowest_fresh_height().is_some_and(|height| height > htlc.incoming_expiry)
        });
        payable_ms <= self.now.time_ms && past_expiry
    }

    /// Updates the state for a pruned record, which is not an unpaid invoice.
    fn forget_record(&mut self, record: ArchiveRecord, had_extension: bool) {
        self.applications.ownership.note_pruned(&record);
        if self.rules.kept_dead_letters {
            self.applications.note_missed_events(&record);
        }
        match record {
            ArchiveRecord::Invoice(archived) => {
                let invoice = archived.invoice;
                if self.receiving.deleted.remove(&invoice.hash) {
                    self.applications.shares.count_deleted(invoice.owner(), -1);
                }
                let counts = &mut self.books.archived_counts;
                match counts.get(&invoice.state).map_or(0, |count| count.saturating_sub(1)) {
                    0 => counts.remove(&invoice.state),
                    count => counts.insert(invoice.state, count),
                };
                if self.rules.retention_skips {
                    self.books.pruning.pruned_until_ms =
                        self.books.pruning.pruned_until_ms.max(invoice.finalized_at_ms);
                }
            }
            ArchiveRecord::Events(events) => {
                events.last().into_iter().for_each(|last| self.restore.note_pruned_event(last.sequence));
            }
            ArchiveRecord::Payment(payment) => self.keep_paid_hash(*payment, had_extension),
            ArchiveRecord::Parts { .. }
            | ArchiveRecord::OwnedEvents { .. }
            | ArchiveRecord::RefusedPayment(_)
            | ArchiveRecord::Ledger(_) => {}
        }
    }

    /// Appends a pruned payment to the archive again if it succeeded, without its payment request and routes. The
    /// cluster never forgets a paid hash or its key, because it would otherwise pay it again or report it as unknown.
    fn keep_paid_hash(&mut self, mut payment: OutgoingPayment, had_extension: bool) {
        let Some(PaymentEnd { archived_at_ms, outcome: Outcome::Succeeded(success), .. }) = &mut payment.end
        else {
            return;
        };
        (*archived_at_ms, success.htlcs) = (self.now.time_ms, Vec::new());
        payment.order.payment_request = String::new();
        (payment.details.annotation, payment.details.recipient) = (None, None);
        self.append_again(ArchiveRecord::Payment(Box::new(payment)), had_extension);
    }

    fn append_again(&mut self, record: ArchiveRecord, had_extension: bool) {
        self.step.archived.push(PendingRecord { record, had_extension: Some(had_extension) });
    }
}

impl Books {
    /// Notes a record that is being appended.
    pub(crate) fn count_lasting(&mut self, pending: &PendingRecord) {
        let is_lasting = match &pending.record {
            ArchiveRecord::Ledger(_) => true,
            // Only a paid hash is appended again.
            ArchiveRecord::Payment(_) => pending.had_extension.is_some(),
            // Its final record will follow.
            ArchiveRecord::Invoice(archived) => archived.invoice.state == InvoiceState::Open,
            _ => false,
        };
        self.lasting_tail = if is_lasting { self.lasting_tail.saturating_add(1) } else { 0 };
    }

    /// Returns whether an unknown invoice from a receipt may be unknown only because retention has removed it.
    #[must_use]
    pub fn may_have_pruned(&self, invoice: &Invoice) -> bool {
        let since_ms =
            if invoice.state.is_decided() { invoice.decided_at_ms } else { invoice.finalized_at_ms };
        since_ms <= self.pruning.pruned_until_ms
    }

    /// Returns the latest time at which a pruned invoice had finished. Only pruning from feature level 13 on counts.
    #[must_use]
    pub fn pruned_until_ms(&self) -> LogTimeMs {
        self.pruning.pruned_until_ms
    }
}
