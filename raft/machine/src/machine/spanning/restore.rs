//! The steps of a restore that change several topics.
//!
//! * `backup`, `install`: turn a backup and the journals' receipts into the state of a new cluster, before it starts.
//! * `late_receipts`: add receipts to the running cluster. `recovered_times`: date the payments whose end is missing.
//! * `receipts`, `heads`: what a cluster tells the proxies, so that it can be restored and notices a rollback.

mod backup;
mod heads;
mod install;
mod late_receipts;
mod receipts;
mod recovered_times;

use crate::machine::level::SINCE;
use crate::machine::model::Step;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::restore::{PENDING_PER_ENTRY_MAX, PendingHtlc, RecoveryCommand};
use crate::machine::state::State;
use crate::types::{BlockHeight, CircuitKey, NodePubkey, PaymentHash};

impl State {
    pub(crate) fn execute_recovery(&mut self, step: &mut Step, command: &RecoveryCommand) -> Reply {
        let (restore, time_ms) = (&mut self.restore, self.now.time_ms);
        match command {
            RecoveryCommand::NotePending { htlcs, .. } | RecoveryCommand::NoteUnexplained { htlcs, .. }
                if htlcs.len() > PENDING_PER_ENTRY_MAX =>
            {
                return invalid(Reason::EntryTooLong(PENDING_PER_ENTRY_MAX));
            }
            RecoveryCommand::NotePending { node, htlcs } if restore.awaits_check(node) => {
                for htlc in htlcs {
                    let key = CircuitKey { node: *node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                    self.expect_replay(htlc.hash, key, htlc.expiry);
                }
            }
            RecoveryCommand::NoteClosing { node } if restore.awaits_check(node) => {
                restore.await_closes(time_ms)
            }
            RecoveryCommand::NotePending { .. } | RecoveryCommand::NoteClosing { .. } => {}
            RecoveryCommand::FinishCheck { node, cursor } => {
                restore.finish_check(&self.cluster, time_ms, *node, cursor.as_ref())
            }
            RecoveryCommand::AcceptGaps if restore.gaps.is_empty() => {
                return invalid(Reason::NoGaps);
            }
            RecoveryCommand::AcceptGaps => {
                restore.are_gaps_accepted = true;
                if restore.refuses_after_gaps() {
                    restore.refuse_earlier_invoices();
                }
            }
            RecoveryCommand::AddReceipt { receipt, are_numbers_free } => {
                return self.add_late_receipt(step, receipt, *are_numbers_free);
            }
            RecoveryCommand::FinishJournal { node, gaps } => restore.finish_journal(node, gaps, time_ms),
            RecoveryCommand::FinishWithdrawal { node, hashes } => {
                for hash in hashes {
                    restore.lineage.unresolved.remove(&(*hash, *node));
                }
            }
            RecoveryCommand::NoteUnexplained { node, htlcs } => self.note_unexplained(*node, htlcs),
            RecoveryCommand::AcceptLostKeys => restore.may_lack_keys = false,
            RecoveryCommand::NoteIssuers(issuers) => return restore.issuers.note(*issuers),
            RecoveryCommand::NoteRecoveryFile(replicas) => {
                return restore.issuers.note_recovery_file(replicas);
            }
        }
        Reply::Done
    }

    /// Lets only these pending HTLCs pay their invoices.
    pub fn note_unexplained(&mut self, node: NodePubkey, htlcs: &[PendingHtlc]) {
        for htlc in htlcs {
            let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
            self.expect_replay(htlc.hash, key, htlc.expiry);
            self.restore.unexplained.insert(htlc.hash);
            self.raise_to(SINCE.restore_records);
        }
    }

    /// Records that an earlier generation may have accepted this HTLC.
    pub fn expect_replay(&mut self, hash: PaymentHash, key: CircuitKey, expiry: BlockHeight) {
        if self.receiving.htlc(&key).is_none() {
            self.restore.pending.entry(hash).or_default().insert(key, expiry);
        }
    }
}
