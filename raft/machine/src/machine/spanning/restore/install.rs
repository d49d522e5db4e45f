//! Puts the invoices and events from the journals into a backup's state. `mux_raft::backup::RecoveredBooks` calls these
//! steps in their order here, before the state belongs to a cluster.

use crate::machine::level::SINCE;
use crate::machine::model::archive::NewRecord;
use crate::machine::model::{DetailsCause, Event, EventKind, Htlc, Invoice, InvoiceState, Step};
use crate::machine::receiving::competing_sets::Arrival;
use crate::machine::receiving::sets::SetFailure;
use crate::machine::receiving::settle_index::recover_settle_mode;
use crate::machine::restore::receipt::Receipt;
use crate::machine::restore::{Generation, InvoiceNumbers, RestoreMark};
use crate::machine::state::State;
use crate::mutant::{Mutant, planted};
use crate::types::{ApplicationId, LogTimeMs, PaymentHash};
use sha2::{Digest as _, Sha256};

impl State {
    /// Replaces the backup's version of an unfinished invoice, if any, with that of a later receipt. Returns the records
    /// to append to the archive.
    pub fn install_receipt(&mut self, receipt: Receipt, former: Option<Invoice>) -> Vec<NewRecord> {
        let is_open = |invoice: &Invoice| invoice.state == InvoiceState::Open;
        if is_open(&receipt.invoice) && former.as_ref().is_some_and(is_open) {
            return Vec::new();
        }
        if receipt.invoice.annotation.is_some() {
            self.raise_to(SINCE.annotations);
        }
        let mut step = Step::default();
        self.replace_invoice(&mut step, receipt, former);
        self.archiver(&mut step).archive_finished();
        self.seal(step.archived)
    }

    pub(super) fn replace_invoice(&mut self, step: &mut Step, receipt: Receipt, former: Option<Invoice>) {
        let Receipt { mut invoice, mut htlcs, mut parts, settle_mode, .. } = receipt;
        let hash = invoice.hash;
        if invoice.state == InvoiceState::Open {
            if former.is_none() {
                self.restore.note_revived(hash);
            }
            // The parts of an incomplete set join again when LND replays them.
            (invoice.set, htlcs) = (None, Vec::new());
            parts.retain(|part| part.failed_at_ms.is_some());
        }
        former.into_iter().for_each(|former| self.archiver(step).wake(former));
        self.remove_superseded(step, &invoice);
        for htlc in htlcs {
            self.install_htlc(htlc, &invoice);
        }
        if !parts.is_empty() {
            self.receiving.parts.insert(hash, parts);
        }
        settle_mode.into_iter().for_each(|mode| recover_settle_mode(&mut self.receiving.settle_modes, mode));
        if invoice.offer_payment.is_some() {
            self.applications.offers.last_event = Some(self.receiving.last_event);
        }
        self.edit().insert_invoice(invoice);
    }

    /// Removes the backup's version of an invoice, and fails those of its HTLCs that are not in the later version's set.
    fn remove_superseded(&mut self, step: &mut Step, later: &Invoice) {
        let failure = match later.state {
            InvoiceState::Canceled => SetFailure::Details(DetailsCause::Canceled),
            _ => SetFailure::MppTimeout,
        };
        for mut set in self.receiving.sets_of(&later.hash).cloned().collect::<Vec<_>>() {
            set.parts.retain(|key| later.set.as_ref().is_none_or(|kept| !kept.parts.contains(key)));
            self.receiver(step).fail_parts(&set, failure);
            self.receiving.competing.sets.remove(&(later.hash, set.total_msat));
            self.receiving.index.competing.remove(&(set.started_at_ms, (later.hash, set.total_msat)));
        }
        self.edit().take_invoice(&later.hash);
        self.receiving.parts.remove(&later.hash);
        if self.rules.superseded_intents {
            self.receiving.intents.remove(&later.hash);
        }
    }

    fn install_htlc(&mut self, mut htlc: Htlc, invoice: &Invoice) {
        self.edit().remove_htlc(&htlc.key);
        // The new cluster uses the sessions and log indexes after the backup's again.
        if invoice.state != InvoiceState::Settled {
            htlc.session = 0;
        }
        htlc.decided_at_index = htlc.decided_at_index.min(self.now.applied.index);
        if let (None, Some(set)) = (htlc.verdict, &invoice.set) {
            let arrival = Arrival { total_msat: set.total_msat, at_ms: set.started_at_ms };
            self.receiving.competing.arrivals.insert(htlc.key, arrival);
        } else {
            self.receiving.competing.arrivals.remove(&htlc.key);
            self.receiving.deadlines.remove(&htlc.key);
        }
        self.edit().insert_htlc(htlc);
    }

    /// Appends an event whose sequence number is the highest so far. Returns the records to append to the archive.
    pub fn install_event(&mut self, event: Event, owner: Option<ApplicationId>) -> Vec<NewRecord> {
        let mut step = Step::default();
        self.receiving.last_event = event.sequence;
        self.applications.offers.last_event = self.applications.offers.last_event.and(Some(event.sequence));
        self.applications.ownership.note_event(event.sequence, owner);
        self.receiving.events.push_back(event);
        self.archiver(&mut step).archive_finished();
        self.seal(step.archived)
    }

    /// Turns the state into that of a new cluster, whose invoices continue after `numbers`, and its events after `base`.
    pub fn begin_generation(
        &mut self,
        base: u64,
        mark: RestoreMark,
        numbers: InvoiceNumbers,
        backup_event: u64,
        time_ms: LogTimeMs,
    ) {
        let (recovered_event, backup_ms) = (self.receiving.last_event, self.now.time_ms);
        self.restore.generations.push(Generation { base, mark, backup_event, recovered_event, backup_ms });
        let heights = self.cluster.front_nodes().filter_map(|front| Some(front.tip?.height));
        self.restore.backup_height = heights.min().unwrap_or(0);
        let [added, decided, settled] = numbers;
        (self.receiving.last_add_index, self.receiving.last_decision_index) = (added, decided);
        if !planted(Mutant::RestoreReusesNumbers) {
            self.receiving.last_settle_index = settled;
        }
        self.receiving.last_event = base;
        self.begin_anew();
        // The original cluster may have received their payments. Their payers can request new ones.
        self.receiving.provisional = Default::default();
        self.now.time_ms = self.now.time_ms.max(time_ms);
        let hasher = Sha256::new_with_prefix(self.chain_hash).chain_update(base.to_be_bytes());
        self.chain_hash = hasher.finalize().into();
        self.raise_to(SINCE.generations);
        self.rebuild_index();
    }

    /// Emits the final event of a recovered payment again. Returns the records to append to the archive.
    pub fn announce(
        &mut self,
        hash: PaymentHash,
        state: InvoiceState,
        kind: EventKind,
        owner: Option<ApplicationId>,
    ) -> Vec<NewRecord> {
        let sequence = self.receiving.last_event.saturating_add(1);
        self.install_event(Event { sequence, time_ms: self.now.time_ms, hash, state, kind }, owner)
    }
}
