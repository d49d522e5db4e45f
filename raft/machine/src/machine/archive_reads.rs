//! Loads the archived records that an entry needs, before the entry changes any state.
//!
//! Finished invoices and their HTLCs are immutable, so they are only read. An entry that refers to one gets the same
//! reply as when the record was in memory. An open invoice moves back into memory if the entry may change it: see
//! `unpaid`.

use super::archive::{ArchiveLookup, ArchiveTip, ArchiveUnreadable, ArchivedInvoice};
use super::command::{Command, Envelope};
use super::level;
use super::model::{Htlc, Invoice, InvoiceState};
use super::recovery::RecoveryCommand;
use super::sending::{NewPayment, OutgoingPayment};
use super::state::{StateSinceLevel1, StateSinceLevel2};
use crate::mutant::{Mutant, planted};
use crate::types::{CircuitKey, NodePubkey, PaymentHash};
use std::collections::BTreeMap;

/// The archived records that the current entry refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LoadedRecords {
    pub(super) invoices: BTreeMap<PaymentHash, Invoice>,
    pub(super) htlcs: BTreeMap<CircuitKey, Htlc>,
    /// The latest finished payment with the hash that the entry names.
    pub(super) payment: Option<OutgoingPayment>,
    /// The latest finished internal payment with that hash.
    pub(super) internal_payment: Option<OutgoingPayment>,
    /// The sending application's latest finished or refused payment with that hash.
    pub(super) owned_payment: Option<OutgoingPayment>,
}

impl LoadedRecords {
    pub(super) fn has_htlc(&self, key: &CircuitKey) -> bool {
        self.htlcs.contains_key(key)
    }

    /// Returns the loaded invoices that were archived unpaid and are still open.
    pub(super) fn open(&self) -> Vec<Invoice> {
        let invoices = self.invoices.values();
        invoices.filter(|invoice| invoice.state == InvoiceState::Open).cloned().collect()
    }

    fn take(&mut self, archived: Option<ArchivedInvoice>) {
        let Some(ArchivedInvoice { invoice, htlcs }) = archived else { return };
        if planted(Mutant::RestingUnknown) && invoice.state == InvoiceState::Open {
            return;
        }
        self.htlcs.extend(htlcs.into_iter().map(|htlc| (htlc.key, htlc)));
        self.invoices.insert(invoice.hash, invoice);
    }
}

/// Loads every record that the entry refers to and that is not in memory.
pub(super) fn recall(
    core: &StateSinceLevel1,
    extended: &StateSinceLevel2,
    envelope: &Envelope,
    archive: &dyn ArchiveLookup,
) -> Result<LoadedRecords, ArchiveUnreadable> {
    let mut recall =
        RecordLoader { core, tip: &extended.archive, archive, recalled: LoadedRecords::default() };
    if extended.feature_level() < level::ARCHIVE {
        return Ok(recall.recalled);
    }
    match &envelope.command {
        Command::OfferHtlcs { node, .. } | Command::OfferHtlcsWithRecords { node, .. } => {
            for proposed in envelope.command.htlcs() {
                recall.htlc(*node, proposed.chan_id, proposed.htlc_id)?;
                recall.invoice(&proposed.hash)?;
            }
        }
        Command::HtlcFinals { node, finals } => {
            for end in finals {
                recall.htlc(*node, end.chan_id, end.htlc_id)?;
            }
        }
        Command::ResolveHtlc { key, .. } => recall.htlc(key.node, key.chan_id, key.htlc_id)?,
        Command::AddInvoice(invoice) | Command::AddInvoiceWithPreimage(invoice, _) => {
            recall.invoice(&invoice.hash)?
        }
        Command::SettleInvoice { hash, .. }
        | Command::CancelInvoice { hash, .. }
        | Command::DeleteInvoice { hash } => recall.invoice(hash)?,
        Command::Sending(command) => {
            command.new_payment().map_or(Ok(()), |new| recall.payment(new, extended))?
        }
        Command::Internal(command) => command.claimed().map_or(Ok(()), |(hash, _)| recall.invoice(hash))?,
        Command::Recovery(RecoveryCommand::AddReceipt { receipt, .. }) => {
            recall.invoice(&receipt.invoice.hash)?
        }
        Command::Tick
        | Command::Configure(_)
        | Command::PutFrontNode { .. }
        | Command::AssignLink { .. }
        | Command::LinkUp { .. }
        | Command::LinkReport { .. }
        | Command::LinkDown { .. }
        | Command::RaiseFeatureLevel { .. }
        | Command::SetRetention { .. }
        | Command::AcceptRestoration
        | Command::EnrolStore { .. }
        | Command::NoteLogs { .. }
        | Command::PutFrontNodeAccess { .. }
        | Command::SetFrontNodeDisabled { .. }
        | Command::RemoveFrontNode { .. }
        | Command::RetireReplica { .. }
        | Command::ClaimLink { .. }
        | Command::TakeSeat { .. }
        | Command::WantReplicas { .. }
        | Command::SetRootKey { .. }
        | Command::PutWebhook { .. }
        | Command::RemoveWebhook { .. }
        | Command::NoteDeliveries { .. }
        | Command::SetSettledAtDecision { .. }
        | Command::VerifyChannels { .. }
        | Command::SetChannelSlots { .. }
        | Command::ChangeFirewall { .. }
        | Command::Recovery(_)
        | Command::Application(_)
        | Command::DiskSpace(_)
        | Command::Clock(_)
        | Command::WidenMargin
        | Command::Definition(_)
        | Command::Extended(_)
        | Command::RemoveDeadLetter { .. } => {}
    }
    Ok(recall.recalled)
}

struct RecordLoader<'state> {
    core: &'state StateSinceLevel1,
    tip: &'state ArchiveTip,
    archive: &'state dyn ArchiveLookup,
    recalled: LoadedRecords,
}

impl RecordLoader<'_> {
    fn payment(&mut self, new: &NewPayment, extended: &StateSinceLevel2) -> Result<(), ArchiveUnreadable> {
        if extended.internal.was_enabled {
            self.recalled.internal_payment = self.archive.internal_payment(self.tip, &new.hash)?;
        }
        self.recalled.payment = self.archive.payment(self.tip, &new.hash)?;
        if let Some(owner) = new.owner() {
            self.recalled.owned_payment = self.archive.owned_payment(self.tip, owner, &new.hash)?;
        }
        Ok(())
    }

    fn invoice(&mut self, hash: &PaymentHash) -> Result<(), ArchiveUnreadable> {
        if self.core.invoices.contains_key(hash) || self.recalled.invoices.contains_key(hash) {
            return Ok(());
        }
        let archived = self.archive.invoice(self.tip, hash)?;
        self.recalled.take(archived);
        Ok(())
    }

    /// Loads an HTLC's invoice from the archive. This is needed even if the HTLC is in memory, because events about the
    /// HTLC include the state of its invoice, which may be archived.
    fn htlc(&mut self, node: NodePubkey, chan_id: u64, htlc_id: u64) -> Result<(), ArchiveUnreadable> {
        let key = CircuitKey { node, chan_id, htlc_id };
        if let Some(htlc) = self.core.htlcs.get(&key) {
            let hash = htlc.hash;
            return self.invoice(&hash);
        }
        if !self.recalled.has_htlc(&key) {
            let archived = self.archive.invoice_of(self.tip, &key)?;
            self.recalled.take(archived);
        }
        Ok(())
    }
}
