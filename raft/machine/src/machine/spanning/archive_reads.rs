//! Loads the archived records that an entry needs, before the entry changes any state.
//!
//! Finished invoices and their HTLCs are immutable, so they are only read. An entry that refers to one gets the same
//! reply as when the record was in memory. An open invoice moves back into memory if the entry may change it: see
//! `unpaid`.

use crate::machine::command::{Command, Envelope};
use crate::machine::model::LoadedRecords;
use crate::machine::model::archive::{ArchiveLookup, ArchiveTip, ArchiveUnreadable};
use crate::machine::receiving::Receiving;
use crate::machine::restore::RecoveryCommand;
use crate::machine::sending::NewPayment;
use crate::machine::state::State;
use crate::types::{CircuitKey, NodePubkey, PaymentHash};

/// Loads every record that the entry refers to and that is not in memory.
pub(crate) fn recall(
    state: &State,
    envelope: &Envelope,
    archive: &dyn ArchiveLookup,
) -> Result<LoadedRecords, ArchiveUnreadable> {
    let (receiving, tip) = (&state.receiving, &state.books.archive);
    let mut recall = RecordLoader { receiving, tip, archive, recalled: LoadedRecords::default() };
    if !state.rules.archive {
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
        Command::Sending(command) => command.new_payment().map_or(Ok(()), |new| recall.payment(new))?,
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
    receiving: &'state Receiving,
    tip: &'state ArchiveTip,
    archive: &'state dyn ArchiveLookup,
    recalled: LoadedRecords,
}

impl RecordLoader<'_> {
    fn payment(&mut self, new: &NewPayment) -> Result<(), ArchiveUnreadable> {
        if self.receiving.internal.was_enabled {
            self.recalled.internal_payment = self.archive.internal_payment(self.tip, &new.hash)?;
        }
        self.recalled.payment = self.archive.payment(self.tip, &new.hash)?;
        if let Some(owner) = new.owner() {
            self.recalled.owned_payment = self.archive.owned_payment(self.tip, owner, &new.hash)?;
        }
        Ok(())
    }

    fn invoice(&mut self, hash: &PaymentHash) -> Result<(), ArchiveUnreadable> {
        if self.receiving.invoices.contains_key(hash) || self.recalled.invoices.contains_key(hash) {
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
        if let Some(htlc) = self.receiving.htlcs.get(&key) {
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
