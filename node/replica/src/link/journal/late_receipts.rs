//! Reads the receipts of earlier generations into a running cluster.

use super::gaps::{gap_cause, gap_matters, is_late_bootstrap};
use super::heads::Tails;
use super::proof::{KnownHtlcs, is_provable};
use super::{JournalError, ReceiptSource};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mux_proto::mux::proxy::v1::{JournalGap, JournalStatus, journal_gap::Kind};
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::backup::{ABANDONED_BRANCH, OVERLAP_MS};
use mux_raft::consensus::StateCell;
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::machine::restore::history::Head;
use mux_raft::machine::restore::history::RecordOrigin;
use mux_raft::machine::restore::receipt::{JournalRecord, Receipt};
use mux_raft::machine::restore::{
    MAY_LACK_INTERNAL, PENDING_PER_ENTRY_MAX, PendingHtlc, RecoveryCommand, RestoreGap,
};
use mux_raft::machine::{ArchiveUnreadable, Command, State};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::NodePubkey;
use muxd_front_node::LndClient;
use std::collections::{BTreeMap, BTreeSet};

/// The number of receipts that are proposed at the same time.
const CONCURRENT_MAX: usize = 64;

/// The size above which a receipt loses the details of its parts, so that it fits into an entry.
const RECEIPT_BYTES_MAX: usize = 64 << 10;

const UNKNOWN_NODE: &str = "the restore did not know this front node, and has not read its journal";

const MAY_BE_PRUNED: &str = "some receipts were skipped, because retention may have removed their invoices";

const RECEIPT_MAY_BE_MISSING: &str = "a fenced cluster settled an HTLC, and its receipt may be missing";

/// What to do with a receipt.
#[derive(Clone, Copy)]
enum ReceiptUse {
    Add {
        are_numbers_free: bool,
    },
    Skip,
    /// The payment may be missing, but adding it could count it twice.
    Report,
}

pub(super) struct LateReader<'a> {
    source: &'a ReceiptSource,
    client: &'a LndClient,
    /// The last entry that the restore had.
    parent: RecordOrigin,
    generation: u64,
    /// The HTLCs of hold invoices that an earlier generation may have accepted at this node.
    held: BTreeMap<(u64, u64), PendingHtlc>,
    /// The causes of the gaps that the records show.
    causes: BTreeSet<&'static str>,
    /// The front nodes that the records name and that the restore did not know, with their aliases.
    unknown_nodes: BTreeMap<NodePubkey, String>,
}

impl<'a> LateReader<'a> {
    /// Returns `None` unless version 0.9.0 or later has restored the cluster.
    pub(super) fn new(source: &'a ReceiptSource, client: &'a LndClient) -> Option<Self> {
        let (parent, generation) = source
            .consensus
            .state()
            .read(|state| Some((state.restore.parent_origin()?, state.restore.generation())))?;
        let (held, causes, unknown_nodes) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        Some(Self { source, client, parent, generation, held, causes, unknown_nodes })
    }

    /// Adds the payments and cancellations that the cluster lacks. Replaces the gap of a journal that the restore could
    /// not read with the gaps that it really has. `status` is a recent one.
    pub(super) async fn read(mut self, status: &JournalStatus) -> Result<(), JournalError> {
        let (node, consensus) = (self.source.node, &self.source.consensus);
        consensus.read_barrier().await?;
        let writer = status.cursor.first_chunk().map(|generation| u64::from_be_bytes(*generation));
        // Another restore may have run with a clock that was behind.
        let has_other_writer =
            writer.is_some_and(|writer| writer > self.parent.generation && writer != self.generation);
        let since_ms = if has_other_writer { 0 } else { self.parent.time_ms };
        // Finished payments come first, because the cluster would finish the others again under new numbers.
        self.pass(since_ms, |state| state != InvoiceState::Settling).await?;
        let status = self.pass(since_ms, |state| state == InvoiceState::Settling).await?;
        let held: Vec<_> = self.held.values().copied().collect();
        for htlcs in held.chunks(PENDING_PER_ENTRY_MAX) {
            self.propose(RecoveryCommand::NotePending { node, htlcs: htlcs.to_vec() }).await?;
        }
        if !consensus.state().read(|state| state.restore.awaits_journal(&node)) {
            return self.check_fenced_settles(&status).await;
        }
        let can_bypass = self.source.can_bypass;
        let date_ms = consensus.state().read(|state| state.cluster.calendar().date(self.parent.time_ms));
        let matters = |gap: &&JournalGap| {
            gap_matters(gap, since_ms, can_bypass) || is_late_bootstrap(gap, date_ms, can_bypass)
        };
        let gaps: Vec<_> = status.gaps.iter().filter(matters).collect();
        if !(gaps.is_empty() || gaps.iter().all(|gap| is_provable(gap)) && self.is_complete().await?) {
            self.causes.extend(gaps.into_iter().map(gap_cause));
        }
        if self.is_of_abandoned_branch().await? {
            self.causes.insert(ABANDONED_BRANCH);
        }
        self.finish().await
    }

    /// Returns whether the proxy has a head that is older than the restored state, and not in its history.
    async fn is_of_abandoned_branch(&self) -> Result<bool, JournalError> {
        let Some(key) = &self.source.key else { return Ok(false) };
        let heads = Box::pin(Tails::read(self.client, key, &self.source.node)).await?.heads;
        let is_earlier = |head: &&Head| {
            head.origin.generation == self.parent.generation && head.origin.time_ms < self.parent.time_ms
        };
        Ok(self
            .source
            .consensus
            .state()
            .read(|state| heads.iter().filter(is_earlier).any(|head| !state.has_reached(head))))
    }

    /// Adds a gap if a payment that followed the restore's read of the journal may be missing.
    async fn check_fenced_settles(mut self, status: &JournalStatus) -> Result<(), JournalError> {
        self.causes = causes_since_restore(&self.causes, &status.gaps);
        if self.causes.is_empty() { Ok(()) } else { self.finish().await }
    }

    /// Ends the wait for a journal that the node does not have.
    pub(super) async fn give_up(mut self) -> Result<(), JournalError> {
        self.causes.insert("the node has no proxy with a journal");
        self.finish().await
    }

    async fn finish(self) -> Result<(), JournalError> {
        let node = self.source.node;
        let (alias, to_ms) = self.source.consensus.state().read(|state| {
            let former = state
                .restore
                .restore_gaps()
                .iter()
                .rfind(|gap| gap.node == Some(node) && state.restore.awaits_journal(&node));
            let alias = state.cluster.front_node(&node).map(|front| front.alias.clone()).unwrap_or_default();
            (alias, former.map_or_else(|| state.time_ms(), |former| former.to_ms))
        });
        let from_ms = self.parent.time_ms;
        let gap = |node: &NodePubkey, alias: &str, cause: &str| RestoreGap {
            node: Some(*node),
            alias: alias.into(),
            from_ms,
            to_ms,
            cause: cause.into(),
        };
        let own = self.causes.iter().map(|cause| gap(&node, &alias, cause));
        let others = self.unknown_nodes.iter().map(|(node, alias)| gap(node, alias, UNKNOWN_NODE));
        let gaps = own.chain(others).collect();
        self.propose(RecoveryCommand::FinishJournal { node, gaps }).await
    }

    /// Returns whether the node's own records show that no payment is missing. Records its unexplained HTLCs.
    async fn is_complete(&self) -> Result<bool, JournalError> {
        let (node, since_ms) = (self.source.node, self.parent.time_ms);
        let read = move |cell: &StateCell| {
            let mut known = cell.read(|state| KnownHtlcs::in_memory(state, node));
            known
                .add_archived(&**cell.archive(), &cell.read(|state| *state.books.archive_tip()), since_ms)
                .map(|()| known)
        };
        let mut known = self.source.look_up(read).await?;
        known.proposed.extend(self.held.keys());
        known.height = self.source.consensus.state().read(|state| state.restore.backup_height());
        let may_note = self.source.consensus.state().read(State::takes_new_work);
        let unexplained = known.explain_node(self.client).await;
        let Some(unexplained) = unexplained.filter(|all| may_note || all.is_empty()) else {
            return Ok(false);
        };
        for htlcs in unexplained.chunks(PENDING_PER_ENTRY_MAX) {
            self.propose(RecoveryCommand::NoteUnexplained { node, htlcs: htlcs.to_vec() }).await?;
        }
        Ok(true)
    }

    /// Reads the journal, and adds the receipts whose state is wanted.
    async fn pass(
        &mut self,
        since_ms: u64,
        is_wanted: fn(InvoiceState) -> bool,
    ) -> Result<JournalStatus, JournalError> {
        let mut reader = self.client.read_journal(since_ms.saturating_sub(OVERLAP_MS)).await?;
        loop {
            let (message, mut receipts) = (reader.message().await?, Vec::<Receipt>::new());
            for sealed in &message.records {
                match self.source.key.as_ref().and_then(|key| key.open(&self.source.node, sealed)) {
                    Some(record) if record.origin().generation == self.generation => {}
                    Some(record) => receipts.extend(self.examine(record)),
                    None if sealed.time_ms < since_ms => {}
                    None => drop(
                        self.causes
                            .insert("some receipts were altered, or are from another node, seed or version"),
                    ),
                }
            }
            receipts.retain(|receipt| {
                is_wanted(receipt.invoice.state) && !planted(Mutant::RestoreIgnoresLateJournal)
            });
            let additions = stream::iter(receipts).map(|receipt| Box::pin(self.add(receipt)));
            let uses: Vec<ReceiptUse> = additions.buffer_unordered(CONCURRENT_MAX).try_collect().await?;
            if uses.iter().any(|one| matches!(one, ReceiptUse::Report)) {
                self.causes.insert(MAY_BE_PRUNED);
            }
            if let Some(status) = message.status {
                return Ok(status);
            }
        }
    }

    /// Returns the receipt of a payment or a cancellation that followed the restored state.
    fn examine(&mut self, record: JournalRecord) -> Option<Receipt> {
        let is_later = record.origin().follows(self.parent);
        let receipt = match record {
            JournalRecord::Receipt(receipt) => *receipt,
            JournalRecord::Cluster(cluster) if is_later => {
                // Joining such a node after the restore does not read its journal.
                let mut unknown = cluster.front_nodes;
                self.source
                    .consensus
                    .state()
                    .read(|state| unknown.retain(|node, _| !state.restore.is_known_to_restore(node)));
                self.unknown_nodes.append(&mut unknown);
                if cluster.has_gaps && cluster.origin.generation != self.parent.generation {
                    self.causes.insert("an earlier restore had gaps");
                }
                return None;
            }
            JournalRecord::Voided(origin) if origin.generation > self.parent.generation => {
                if !self.source.consensus.state().read(|state| state.restore.has_voided_earlier_invoices()) {
                    self.causes.insert("an earlier restore has canceled the open invoices");
                }
                return None;
            }
            JournalRecord::PaysInternally(origin) if is_later && origin.generation != self.generation => {
                self.causes.insert(MAY_LACK_INTERNAL);
                return None;
            }
            JournalRecord::Cluster(_)
            | JournalRecord::Calendar(..)
            | JournalRecord::Voided(_)
            | JournalRecord::PaysInternally(_) => {
                return None;
            }
        };
        let Invoice { hash, state, .. } = receipt.invoice;
        if state.is_decided() || state == InvoiceState::Canceled {
            self.held.retain(|_, htlc| htlc.hash != hash);
            return is_later.then_some(receipt);
        }
        let accepted = receipt.htlcs.iter().filter(|_| is_later).map(|htlc| (htlc.key, htlc.incoming_expiry));
        for (key, expiry) in accepted.chain(receipt.offered).filter(|(key, _)| key.node == self.source.node) {
            let (chan_id, htlc_id) = (key.chan_id, key.htlc_id);
            self.held.insert((chan_id, htlc_id), PendingHtlc { chan_id, htlc_id, hash, expiry });
        }
        None
    }

    async fn add(&self, mut receipt: Receipt) -> Result<ReceiptUse, JournalError> {
        let (node, invoice) = (self.source.node, receipt.invoice.clone());
        let judged = self.source.look_up(move |cell| judge(cell, node, &invoice)).await?;
        let ReceiptUse::Add { are_numbers_free } = judged else { return Ok(judged) };
        if JournalRecord::Receipt(Box::new(receipt.clone())).encode().len() > RECEIPT_BYTES_MAX {
            receipt.parts.clear();
        }
        self.propose(RecoveryCommand::AddReceipt { receipt: Box::new(receipt), are_numbers_free }).await?;
        Ok(judged)
    }

    async fn propose(&self, command: RecoveryCommand) -> Result<(), JournalError> {
        self.source.consensus.propose(Command::Recovery(command), None).await?;
        Ok(())
    }
}

/// Returns the causes of the gaps that a journal has gained since the restore read it. `found` has those of its records.
fn causes_since_restore(found: &BTreeSet<&'static str>, gaps: &[JournalGap]) -> BTreeSet<&'static str> {
    let is_open = |kind| gaps.iter().any(|gap| gap.kind() == kind && gap.covered_after_ms == 0);
    let may_be_unwritten =
        is_open(Kind::FencedSettle) && (is_open(Kind::WriteFailed) || is_open(Kind::NoReceipt));
    let skipped = found.contains(MAY_BE_PRUNED).then_some(MAY_BE_PRUNED);
    skipped.into_iter().chain(may_be_unwritten.then_some(RECEIPT_MAY_BE_MISSING)).collect()
}

/// Returns whether the cluster may never have read a receipt of this payment from the node's journal.
fn may_be_unread(state: &State, node: NodePubkey, invoice: &Invoice) -> bool {
    state.restore.awaits_journal(&node)
        || state.restore.awaits_check(&node)
        || state.sets().unaccepted_fenced_payments(node).any(|(hash, _)| *hash == invoice.hash)
}

/// Decides whether the cluster needs an invoice's receipt, and whether no other invoice has its indexes.
fn judge(cell: &StateCell, node: NodePubkey, invoice: &Invoice) -> Result<ReceiptUse, ArchiveUnreadable> {
    let is_recorded = |known: &Invoice| {
        let awaits_preimage = known.state == InvoiceState::Settling && known.needs_preimage();
        known.state.is_decided() && known.is_same_payment(invoice) && !awaits_preimage
    };
    match cell.find_invoice(&invoice.hash)? {
        Some(known) if is_recorded(&known.invoice) => return Ok(ReceiptUse::Skip),
        None if cell.read(|state| state.books.may_have_pruned(invoice)) => {
            let may_be_missing =
                invoice.state.is_decided() && cell.read(|state| may_be_unread(state, node, invoice));
            return Ok(if may_be_missing { ReceiptUse::Report } else { ReceiptUse::Skip });
        }
        _ => {}
    }
    let numbers = [
        (InvoiceOrder::Added, invoice.add_index),
        (InvoiceOrder::Decided, invoice.decision_index),
        (InvoiceOrder::Settled, invoice.settle_index),
    ];
    for (order, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
        let page = InvoicePage { order, first: number, last: number, newest_first: false, limit: 1 };
        if cell.list_invoices(page)?.iter().any(|other| other.invoice.hash != invoice.hash) {
            return Ok(ReceiptUse::Add { are_numbers_free: false });
        }
    }
    Ok(ReceiptUse::Add { are_numbers_free: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_receipt_of_a_fenced_cluster_leaves_a_gap_whether_or_not_a_write_failed() {
        let gaps = [Kind::FencedSettle, Kind::WriteFailed]
            .map(|kind| JournalGap { kind: kind.into(), ..JournalGap::default() });
        let found = BTreeSet::from([MAY_BE_PRUNED, "a cause that the restore has reported"]);
        assert_eq!(causes_since_restore(&found, &gaps[..1]), BTreeSet::from([MAY_BE_PRUNED]));
        assert_eq!(
            causes_since_restore(&found, &gaps),
            BTreeSet::from([MAY_BE_PRUNED, RECEIPT_MAY_BE_MISSING])
        );
        assert!(causes_since_restore(&BTreeSet::new(), &gaps[..1]).is_empty());
    }
}
