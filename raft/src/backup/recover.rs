//! Applies the merged receipts to a backup's state and archive, and starts a new generation.

use super::books::{RECEIPTS, RecoveredBooks};
use super::branches::ABANDONED_BRANCH;
use super::replay::REPLAYED;
use super::restore::{RestoreError, failed, void_open};
use super::scratch::{Map, ScratchDatabase};
use crate::archive::Archive;
use crate::machine::model::{Event, EventKind, Invoice, InvoiceState, InvoiceTerms};
use crate::machine::restore::MAY_LACK_INTERNAL;
use crate::machine::restore::history::RecordOrigin;
use crate::machine::restore::receipt::Receipt;
use crate::machine::restore::{InvoiceNumbers, NUMBERS_PER_MS, RestoreGap, RestoreMark};
use crate::machine::{NewRecord, State};
use crate::mutant::{Mutant, planted};
use crate::types::{ApplicationId, LogTimeMs, Msat, PaymentHash};
use rand::{Rng, RngExt as _};
use std::collections::BTreeSet;
use std::num::NonZeroU8;

/// The payment hashes, by the time of the invoice's last change.
const ORDER: Map = Map::new("order");
/// The indexes that recovered invoices have taken.
const NUMBERS: Map = Map::new("numbers");
/// The recovered events with their owners, by sequence number.
const EVENTS: Map = Map::new("events");
/// The payments in the report.
const LISTED: Map = Map::new("listed");

/// The highest start of a generation. It leaves as many numbers again below 2^53.
const BASE_MAX: u64 = 1 << 52;

/// The result of applying the journals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The number of payments that are newer in the journals than in the backup.
    pub payments: u64,
    /// The sum of those payments.
    pub amount_msat: Msat,
    /// The payments that get a new `settle_index` or final event, although an application may have seen the old one.
    pub announced_again: BTreeSet<PaymentHash>,
    /// The invoices with a payment that the books cannot hold, because they have another outcome.
    pub conflicts: BTreeSet<PaymentHash>,
    /// The number of open invoices that were canceled.
    pub voided: u64,
}

impl RecoveredBooks {
    /// Turns the backup's state and archive into those of a new cluster, and passes each recovered payment to `list`.
    /// `now_ms` is the Unix time. With `void`, no earlier invoice accepts a new payment. Blocks.
    ///
    /// # Errors
    /// The clock is wrong by centuries, or a file cannot be written. The state is then unusable.
    pub fn apply(
        mut self,
        state: &mut State,
        archive: &dyn Archive,
        (now_ms, rng): (LogTimeMs, &mut impl Rng),
        void: bool,
        list: &mut dyn FnMut(&Invoice) -> std::io::Result<()>,
    ) -> Result<RecoveryReport, RestoreError> {
        // The caller took the present and the gaps from clocks, without the corrections that followed the backup.
        let calendar = self.calendar().clone();
        let corrected_ms = calendar.offset_ms().saturating_sub(state.cluster.calendar().offset_ms());
        let now_ms = now_ms.saturating_add(corrected_ms);
        for gap in &mut self.gaps {
            gap.to_ms = gap.to_ms.saturating_add(corrected_ms).min(now_ms).max(gap.to_ms);
        }
        let base = self.base(now_ms, rng)?;
        // Applications may have been told that the earlier invoices are canceled.
        let void = void || self.follows_voiding;
        let awaits_journal = self.begin_lineage(state);
        let scratch = &self.scratch;
        let mut installer = Installer {
            backup: self.backup,
            backup_numbers: state.receiving.last_numbers(),
            backup_event: state.receiving.event_sequence(),
            last_numbers: [base; 3],
            unannounced: Vec::new(),
            report: RecoveryReport { conflicts: std::mem::take(&mut self.conflicts), ..Default::default() },
            state,
            archive,
            scratch,
        };
        // The archive is pruned from its start, so it needs the invoices in the order of time.
        scratch.for_each(RECEIPTS, |Receipt { invoice, .. }| {
            let changed_ms = invoice.finalized_at_ms.max(invoice.decided_at_ms).max(invoice.created_at_ms);
            scratch.put(
                ORDER,
                &[changed_ms.to_be_bytes().as_slice(), &invoice.hash.0].concat(),
                &invoice.hash,
            )
        })?;
        scratch.for_each(ORDER, |hash: PaymentHash| {
            scratch.get(RECEIPTS, &hash.0)?.map_or(Ok(()), |receipt| installer.install(receipt, list))
        })?;
        let from_receipts = installer.report.payments;
        scratch.for_each(REPLAYED, |hash| installer.list_replayed(&hash, list))?;
        let Installer { backup_numbers, backup_event, last_numbers, unannounced, mut report, .. } = installer;
        scratch.for_each(EVENTS, |(event, owner)| append(archive, state.install_event(event, owner)))?;
        let key_epoch = NonZeroU8::new(rng.random::<u8>() & !InvoiceTerms::OWNED).unwrap_or(NonZeroU8::MIN);
        let mark = RestoreMark { key_epoch, prefix: rng.random() };
        state.begin_generation(base, mark, last_numbers, backup_event, self.start_time_ms(now_ms));
        for (hash, outcome, kind, owner) in unannounced {
            report.announced_again.insert(hash);
            append(archive, state.announce(hash, outcome, kind, owner))?;
        }
        let settling =
            state.receiving.decided_from(1).filter(|invoice| invoice.state == InvoiceState::Settling);
        report
            .announced_again
            .extend(settling.map(|invoice| invoice.hash).chain(state.receiving.promised_invoices()));
        let settled_since = self
            .highest_settle_index
            .saturating_sub(state.receiving.unraised_settle_index(backup_numbers[2]));
        let known = from_receipts.saturating_add(report.announced_again.len() as u64);
        // The gaps end by the clock. Records from the future must not make them look old to the rules for recent gaps.
        let ahead_ms = self.latest_ms.saturating_sub(now_ms);
        for gap in &mut self.gaps {
            gap.to_ms = gap.to_ms.saturating_add(ahead_ms).min(self.latest_ms).max(gap.to_ms);
        }
        let missing = settled_since.saturating_sub(known);
        state.restore.expect_late_payments(if awaits_journal { missing } else { 0 });
        self.infer_gaps(missing, awaits_journal, now_ms);
        state.restore.set_gaps(self.gaps, self.cursors);
        self.unexplained.iter().for_each(|(node, htlcs)| state.note_unexplained(*node, htlcs));
        state.repeat_corrections(&calendar);
        state.date_undetermined_invoices(self.latest_ms);
        if void {
            state.restore.refuse_earlier_invoices();
        }
        // A journal that turns up may show that an open invoice was paid, and its application may know that.
        if void && !awaits_journal {
            report.voided = void_open(state, archive).map_err(failed)?;
        }
        Ok(report)
    }

    /// Records the takeover, and returns whether a journal could not be read.
    fn begin_lineage(&mut self, state: &mut State) -> bool {
        let Some(mut takeover) = self.takeover.take() else { return false };
        takeover.unread.extend(self.front_nodes.keys().filter(|node| !self.cursors.contains_key(node)));
        takeover.front_nodes.extend(self.front_nodes.keys().chain(self.cursors.keys()));
        let awaits_journal = !takeover.unread.is_empty();
        state.begin_lineage(takeover);
        awaits_journal
    }

    /// Returns the new cluster's first log time, which should follow that of every backup of the lost cluster: a restore
    /// of such a backup ignores earlier gaps. A leader steps over a large lag, but corrects a small one only slowly.
    fn start_time_ms(&self, now_ms: LogTimeMs) -> LogTimeMs {
        const SMALL_LAG_MS: LogTimeMs = 60_000;
        let is_small = now_ms.checked_sub(self.latest_ms).is_some_and(|lag_ms| lag_ms <= SMALL_LAG_MS);
        if is_small { now_ms } else { self.latest_ms }
    }

    /// Returns a number above all that any earlier cluster can have used, including a restore that left no trace.
    fn base(&self, now_ms: LogTimeMs, rng: &mut impl Rng) -> Result<u64, RestoreError> {
        const DAY_MS: u64 = 86_400_000;
        let known_ms = self.latest_ms.max(self.highest_number / NUMBERS_PER_MS);
        // A clock that is behind cannot separate two restores, so a random distance does.
        let start_ms = if now_ms > known_ms {
            now_ms
        } else {
            known_ms.saturating_add(rng.random_range(DAY_MS..30 * DAY_MS))
        };
        start_ms.checked_mul(NUMBERS_PER_MS).filter(|base| *base <= BASE_MAX).ok_or_else(|| {
            RestoreError::Refused("the time is centuries ahead: correct the clock, and restore again".into())
        })
    }

    /// Adds the gaps that no journal reported. `missing` is the number of settle indexes without a receipt.
    fn infer_gaps(&mut self, missing: u64, awaits_journal: bool, now_ms: LogTimeMs) {
        let (from_ms, to_ms) = (self.backup.time_ms, now_ms.max(self.latest_ms));
        let gap = |node, alias: &str, cause: &str| RestoreGap {
            node,
            alias: alias.into(),
            from_ms,
            to_ms,
            cause: cause.into(),
        };
        for (node, alias) in self.front_nodes.iter().filter(|(node, _)| !self.cursors.contains_key(node)) {
            self.gaps.push(gap(Some(*node), alias, "the configuration does not list this front node"));
        }
        if let Some(from_ms) = self.branches.abandoned_ms {
            self.gaps.push(RestoreGap { from_ms, ..gap(None, "", ABANDONED_BRANCH) });
        }
        if self.may_lack_internal && !planted(Mutant::InternalIgnoresGap) {
            self.gaps.push(gap(None, "", MAY_LACK_INTERNAL));
        }
        if missing > 0 && self.gaps.is_empty() && !self.is_cluster_running {
            self.gaps.push(gap(None, "", &format!("at least {missing} settle indexes have no receipt")));
        }
        // The gap of an unread journal can end.
        if self.follows_gaps && (awaits_journal || self.gaps.is_empty()) {
            let cause = "an earlier restore had gaps, so applications may have skipped payments that are recovered now";
            self.gaps.push(gap(None, "", cause));
        }
    }
}

struct Installer<'a> {
    state: &'a mut State,
    archive: &'a dyn Archive,
    scratch: &'a ScratchDatabase,
    backup: RecordOrigin,
    backup_numbers: InvoiceNumbers,
    backup_event: u64,
    /// The last numbers of the new generation.
    last_numbers: InvoiceNumbers,
    /// The finished payments whose final event was not recovered.
    unannounced: Vec<(PaymentHash, InvoiceState, EventKind, Option<ApplicationId>)>,
    report: RecoveryReport,
}

impl Installer<'_> {
    fn install(
        &mut self,
        mut receipt: Receipt,
        list: &mut dyn FnMut(&Invoice) -> std::io::Result<()>,
    ) -> Result<(), RestoreError> {
        let Invoice { hash, state, .. } = receipt.invoice;
        if (planted(Mutant::RestoreSkipsUnconfirmed) && state == InvoiceState::Settling)
            || (planted(Mutant::RestoreForgetsHolds) && state == InvoiceState::Accepted)
        {
            return Ok(());
        }
        let former = self.find(&hash)?.filter(|former| !former.is_hidden_by(&receipt.invoice));
        if let Some(former) = former.as_ref().filter(|former| !may_replace(former, &receipt.invoice)) {
            if state.is_decided() && !former.is_same_payment(&receipt.invoice) {
                self.report.conflicts.insert(hash);
            }
            return Ok(());
        }
        if state == InvoiceState::Open {
            let is_failed =
                |key| receipt.parts.iter().any(|part| part.key == key && part.failed_at_ms.is_some());
            for (key, expiry) in receipt.offered.iter().filter(|(key, _)| !is_failed(**key)) {
                self.state.expect_replay(hash, *key, *expiry);
            }
        }
        if !receipt.origin.follows(self.backup) {
            return Ok(());
        }
        if self.renumber(&mut receipt.invoice, former.as_ref())? {
            receipt.events.clear();
        }
        self.keep_events(&receipt)?;
        self.count(&receipt.invoice, list)?;
        append(self.archive, self.state.install_receipt(receipt, former))
    }

    fn find(&self, hash: &PaymentHash) -> Result<Option<Invoice>, RestoreError> {
        if let Some(invoice) = self.state.receiving.invoice(hash) {
            return Ok(Some(invoice.clone()));
        }
        Ok(self.archive.invoice(self.state.books.archive_tip(), hash).map_err(failed)?.map(|one| one.invoice))
    }

    fn list_replayed(
        &mut self,
        hash: &PaymentHash,
        list: &mut dyn FnMut(&Invoice) -> std::io::Result<()>,
    ) -> Result<(), RestoreError> {
        self.find(hash)?.map_or(Ok(()), |invoice| self.count(&invoice, list))
    }

    /// Adds a payment to the report, once.
    fn count(
        &mut self,
        invoice: &Invoice,
        list: &mut dyn FnMut(&Invoice) -> std::io::Result<()>,
    ) -> Result<(), RestoreError> {
        let Some(set) = invoice.set.as_ref().filter(|_| invoice.state.is_decided()) else { return Ok(()) };
        if !self.scratch.put_new(LISTED, &invoice.hash.0, &())? {
            return Ok(());
        }
        let amount =
            if invoice.state == InvoiceState::Settling { set.sum_msat } else { invoice.received_msat };
        self.report.payments += 1;
        self.report.amount_msat.0 = self.report.amount_msat.0.saturating_add(amount.0);
        list(invoice).map_err(failed)
    }

    /// Replaces the numbers that belong to another invoice, and returns whether there were any. Replicas that lost their
    /// disks and were bootstrapped again count from 1, and can still receive payments of stateless invoices.
    fn renumber(&mut self, invoice: &mut Invoice, former: Option<&Invoice>) -> Result<bool, RestoreError> {
        let former = former.map_or([0; 3], |one| [one.add_index, one.decision_index, one.settle_index]);
        let numbers = [&mut invoice.add_index, &mut invoice.decision_index, &mut invoice.settle_index];
        let mut is_renumbered = false;
        for (kind, number) in numbers.into_iter().enumerate() {
            let key = [kind.to_be_bytes().as_slice(), &number.to_be_bytes()].concat();
            if former[kind] != 0 {
                *number = former[kind];
            } else if *number != 0
                && (*number <= self.backup_numbers[kind] || !self.scratch.put_new(NUMBERS, &key, &())?)
            {
                self.last_numbers[kind] += 1;
                (*number, is_renumbered) = (self.last_numbers[kind], true);
            }
        }
        Ok(is_renumbered)
    }

    /// Keeps the events after the backup, with exactly one final event for a finished payment.
    fn keep_events(&mut self, receipt: &Receipt) -> Result<(), RestoreError> {
        let Invoice { hash, state, finalized_at_ms, received_msat, .. } = receipt.invoice;
        let is_outcome = |event: &Event| (event.state, event.time_ms) == (state, finalized_at_ms);
        let (owner, mut is_announced) = (receipt.invoice.owner(), false);
        for event in receipt.events.values().filter(|event| event.sequence > self.backup_event) {
            let is_open =
                matches!(event.state, InvoiceState::Open | InvoiceState::Accepted | InvoiceState::Settling);
            if is_open || is_outcome(event) {
                is_announced |=
                    self.scratch.put_new(EVENTS, &event.sequence.to_be_bytes(), &(event, owner))? && !is_open;
            }
        }
        let kind = match state {
            InvoiceState::Settled if !is_announced => EventKind::Settled { received_msat },
            InvoiceState::Partial if !is_announced => EventKind::Partial { received_msat },
            _ => return Ok(()),
        };
        self.unannounced.push((hash, state, kind, owner));
        Ok(())
    }
}

/// Terminal states and settle decisions in the backup stay as they are.
fn may_replace(former: &Invoice, later: &Invoice) -> bool {
    match former.state {
        InvoiceState::Open | InvoiceState::Accepted => true,
        InvoiceState::Settling => later.state.is_decided() && former.is_same_payment(later),
        InvoiceState::Settled | InvoiceState::Partial | InvoiceState::Canceled | InvoiceState::Expired => {
            false
        }
    }
}

pub(super) fn append(archive: &dyn Archive, records: Vec<NewRecord>) -> Result<(), RestoreError> {
    if records.is_empty() {
        return Ok(());
    }
    archive.wait_for_room().and_then(|()| archive.append(records)).map_err(failed)
}
