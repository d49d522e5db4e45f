//! Charges the disk space for what each entry stores, and says which HTLCs must be refused for lack of it.

use crate::machine::applications::ApplicationCommand;
use crate::machine::books::disk_space::{
    DiskRefusal, DiskStage, EVENT_BYTES, FINAL_RECORD_BYTES, NewWork, stored_bytes,
};
use crate::machine::command::Command;
use crate::machine::model::Event;
use crate::machine::model::archive::NewRecord;
use crate::machine::receiving::ProposedHtlc;
use crate::machine::state::State;

const MOVE_PAUSE_MS: u64 = 1_000;

impl State {
    /// Accounts for what an entry has stored.
    pub(crate) fn count_disk_use(
        &mut self,
        command: Option<&Command>,
        archived: &[NewRecord],
        emitted: &[Event],
    ) {
        if !self.rules.disk_space {
            return;
        }
        for record in archived {
            self.books.disk_space.note_record(record, self.now.time_ms);
        }
        // Retention writes the records that it moves before their old copies are deleted, so it must not hurry.
        if self.books.disk_space.stage != DiskStage::Normal
            && !archived.is_empty()
            && command == Some(&Command::Tick)
            && self.is_pruning_due()
        {
            self.books.pruning.postpone(self.now.time_ms.saturating_add(MOVE_PAUSE_MS));
        }
        for event in emitted {
            self.books
                .disk_space
                .charge(self.applications.ownership.events.get(&event.sequence).copied(), EVENT_BYTES);
        }
        if let Some(ApplicationCommand::PutOffer(offer)) = command.and_then(Command::of_application) {
            // An offer is part of the snapshot, of which there are two while one is written.
            let bytes = offer.encoded.len().saturating_add(offer.description.len());
            self.books.disk_space.charge(offer.owner, stored_bytes(bytes));
        }
        // A restore can finish invoices without an entry.
        let in_memory = u64::try_from(self.receiving.invoices.len()).unwrap_or(u64::MAX);
        let most = self.books.resting_count().saturating_add(in_memory).saturating_mul(FINAL_RECORD_BYTES.1);
        self.books.disk_space.owed_bytes = self.books.disk_space.owed_bytes.min(most);
    }

    /// Returns the reason, if any, why a new HTLC must be failed back instead of being proposed. The parts of a payment
    /// that has begun are never refused. After a restore, any HTLC can be such a part.
    #[must_use]
    pub fn disk_refusal_of_htlc(&self, htlc: &ProposedHtlc) -> Option<DiskRefusal> {
        let refusal = self.books.disk_refusal(NewWork::IncomingPayment, htlc.terms.owner(&htlc.secret))?;
        let has_begun = self.receiving.sets_of(&htlc.hash).next().is_some();
        let is_restoring = self.restore.is_reconciling() || self.restore.may_parts_follow();
        (!has_begun && !is_restoring).then_some(refusal)
    }
}
