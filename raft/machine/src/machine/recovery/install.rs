//! Puts the invoices and events from the journals into a backup's state. `mux_raft::backup::RecoveredBooks` calls these
//! steps in their order here, before the state belongs to a cluster.

use super::{Generation, RestoreGap, RestoreMark};
use crate::machine::apply::ApplyEffects;
use crate::machine::archive::NewRecord;
use crate::machine::level;
use crate::machine::model::{DetailsCause, Event, EventKind, Htlc, Invoice, InvoiceState};
use crate::machine::receipt::Receipt;
use crate::machine::receiving::competing_sets::Arrival;
use crate::machine::receiving::sets::SetFailure;
use crate::machine::receiving::settle_index::recover_settle_mode;
use crate::machine::state::State;
use crate::mutant::{Mutant, planted};
use crate::types::{ApplicationId, LogTimeMs, NodePubkey, PaymentHash};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// An `add_index`, a `decision_index` and a `settle_index`.
pub type InvoiceNumbers = [u64; 3];

impl State {
    pub fn last_numbers(&self) -> InvoiceNumbers {
        [self.core.last_add_index, self.core.last_decision_index, self.core.last_settle_index]
    }

    /// Replaces the backup's version of an unfinished invoice, if any, with that of a later receipt. Returns the records
    /// to append to the archive.
    pub fn install_receipt(&mut self, receipt: Receipt, former: Option<Invoice>) -> Vec<NewRecord> {
        let is_open = |invoice: &Invoice| invoice.state == InvoiceState::Open;
        if is_open(&receipt.invoice) && former.as_ref().is_some_and(is_open) {
            return Vec::new();
        }
        let mut step = ApplyEffects::default();
        self.replace_invoice(&mut step, receipt, former);
        self.archiving(&mut step).archive_finished();
        step.archived
    }

    pub(super) fn replace_invoice(
        &mut self,
        step: &mut ApplyEffects,
        receipt: Receipt,
        former: Option<Invoice>,
    ) {
        let Receipt { mut invoice, mut htlcs, mut parts, settle_mode, .. } = receipt;
        let hash = invoice.hash;
        if invoice.state == InvoiceState::Open {
            if former.is_none() {
                self.recovery.note_revived(hash);
            }
            // The parts of an incomplete set join again when LND replays them.
            (invoice.set, htlcs) = (None, Vec::new());
            parts.retain(|part| part.failed_at_ms.is_some());
        }
        former.into_iter().for_each(|former| self.archiving(step).wake(former));
        self.remove_superseded(step, &invoice);
        for htlc in htlcs {
            self.install_htlc(htlc, &invoice);
        }
        if !parts.is_empty() {
            self.parts.insert(hash, parts);
        }
        settle_mode.into_iter().for_each(|mode| recover_settle_mode(&mut self.settle_modes, mode));
        if invoice.offer_payment().is_some() {
            self.offers.last_event = Some(self.core.last_event);
        }
        self.records().insert_invoice(invoice);
    }

    /// Removes the backup's version of an invoice, and fails those of its HTLCs that are not in the later version's set.
    fn remove_superseded(&mut self, step: &mut ApplyEffects, later: &Invoice) {
        let failure = match later.state {
            InvoiceState::Canceled => SetFailure::Details(DetailsCause::Canceled),
            _ => SetFailure::MppTimeout,
        };
        for mut set in self.sets_of(&later.hash).cloned().collect::<Vec<_>>() {
            set.parts.retain(|key| later.set.as_ref().is_none_or(|kept| !kept.parts.contains(key)));
            self.receiving(step).fail_parts(&set, failure);
            self.competing.sets.remove(&(later.hash, set.total_msat));
            self.index.competing.remove(&(set.started_at_ms, (later.hash, set.total_msat)));
        }
        self.records().take_invoice(&later.hash);
        self.parts.remove(&later.hash);
        if self.feature_level() >= level::SUPERSEDED_INTENTS {
            self.core.intents.remove(&later.hash);
        }
    }

    fn install_htlc(&mut self, mut htlc: Htlc, invoice: &Invoice) {
        self.records().remove_htlc(&htlc.key);
        // The new cluster uses the sessions and log indexes after the backup's again.
        if invoice.state != InvoiceState::Settled {
            htlc.session = 0;
        }
        htlc.decided_at_index = htlc.decided_at_index.min(self.core.applied.index);
        if let (None, Some(set)) = (htlc.verdict, &invoice.set) {
            let arrival = Arrival { total_msat: set.total_msat, at_ms: set.started_at_ms };
            self.competing.arrivals.insert(htlc.key, arrival);
        } else {
            self.competing.arrivals.remove(&htlc.key);
            self.deadlines.remove(&htlc.key);
        }
        self.records().insert_htlc(htlc);
    }

    /// Appends an event whose sequence number is the highest so far. Returns the records to append to the archive.
    pub fn install_event(&mut self, event: Event, owner: Option<ApplicationId>) -> Vec<NewRecord> {
        let mut step = ApplyEffects::default();
        self.core.last_event = event.sequence;
        self.offers.last_event = self.offers.last_event.and(Some(event.sequence));
        self.ownership.note_event(event.sequence, owner);
        self.core.events.push_back(event);
        self.archiving(&mut step).archive_finished();
        step.archived
    }

    /// Turns the state into that of a new cluster, whose invoices continue after `numbers`, and its events after `base`.
    pub fn begin_generation(
        &mut self,
        (base, mark): (u64, RestoreMark),
        numbers: InvoiceNumbers,
        backup_event: u64,
        time_ms: LogTimeMs,
    ) {
        let (recovered_event, backup_ms) = (self.core.last_event, self.core.time_ms);
        self.recovery.generations.push(Generation { base, mark, backup_event, recovered_event, backup_ms });
        let heights = self.front_nodes().filter_map(|front| Some(front.tip?.height));
        self.recovery.backup_height = heights.min().unwrap_or(0);
        let [added, decided, settled] = numbers;
        (self.core.last_add_index, self.core.last_decision_index) = (added, decided);
        if !planted(Mutant::RestoreReusesNumbers) {
            self.core.last_settle_index = settled;
        }
        self.core.last_event = base;
        self.begin_anew();
        // The original cluster may have received their payments. Their payers can request new ones.
        self.extended.provisional = Default::default();
        self.core.time_ms = self.core.time_ms.max(time_ms);
        let hasher = Sha256::new_with_prefix(self.core.chain_hash).chain_update(base.to_be_bytes());
        self.core.chain_hash = hasher.finalize().into();
        self.raise_feature_level(&mut ApplyEffects::default(), level::RECOVERY.max(self.feature_level()));
        self.rebuild_index();
    }

    /// Records the gaps, in addition to the unaccepted ones of an earlier restore, and the front nodes to check.
    pub fn set_gaps(&mut self, gaps: Vec<RestoreGap>, cursors: BTreeMap<NodePubkey, Vec<Vec<u8>>>) {
        if self.recovery.are_gaps_accepted {
            self.recovery.earlier_gaps.append(&mut self.recovery.gaps);
        }
        self.recovery.gaps.extend(gaps);
        self.recovery.are_gaps_accepted = false;
        let unread = self.recovery.gaps.iter().filter_map(|gap| Some((gap.node?, Vec::new())));
        self.recovery.unchecked = unread.chain(cursors).collect();
    }

    /// Emits the final event of a recovered payment again. Returns the records to append to the archive.
    pub fn announce(
        &mut self,
        hash: PaymentHash,
        state: InvoiceState,
        kind: EventKind,
        owner: Option<ApplicationId>,
    ) -> Vec<NewRecord> {
        let sequence = self.core.last_event.saturating_add(1);
        self.install_event(Event { sequence, time_ms: self.core.time_ms, hash, state, kind }, owner)
    }
}
