//! Writes receipts to the journal of a front node's proxy.
//!
//! * The receipt of a settle decision travels with each SETTLE response.
//! * An HTLC of a hold invoice is journalled before it is proposed, so no application sees ACCEPTED before every part
//!   is in a journal.
//! * `writer` adds the later changes, and `restore_check` checks the node once after a restore.
//! * `cursor` is the writer's position. `heads` shows whether the proxy has newer data than the cluster.
//! * `decisions` gives the proxies the decided settles.
//! * `log_copy` copies the Raft log to the proxy, `base` gives that copy a beginning, and `fence` shows it the cluster's generation.
//! * `late_receipts` reads what a restore could not, and `proof` shows that a journal's downtime hides nothing.

mod base;
mod cursor;
mod decisions;
mod fence;
mod gaps;
mod heads;
mod late_receipts;
mod log_copy;
mod proof;
mod restore_check;
mod writer;

pub(super) use base::keep_base;
pub use cursor::{lacked_event_ms, tail_ms};
pub(super) use decisions::DecisionSource;
pub use fence::FenceView;
pub(super) use fence::{FenceVerdicts, follow_fence, generation_source};
pub use gaps::{gap_cause, gap_matters, is_late_bootstrap};
pub(super) use heads::{Comparer, Comparison, Evidence};
pub(super) use log_copy::copy_log;
pub use log_copy::{excuse_late_copies, is_copied, log_position};
pub(crate) use log_copy::{is_replayable, is_whole};
pub use proof::{KnownHtlcs, is_provable};
pub(super) use writer::keep_journal;

use cursor::Cursor;
use gaps::BEFORE_FIRST_EVENT_MS;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{CloseGaps, JournalStatus, SealedRecord, UpdateJournalRequest};
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::consensus::{Consensus, ProposeError, StateCell};
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::{InvoiceKind, InvoiceState};
use mux_raft::machine::restore::receipt::{JournalRecord, Receipt};
use mux_raft::machine::{ArchiveUnreadable, Command};
use mux_raft::types::{CircuitKey, NodePubkey, PaymentHash};
use muxd_front_node::{LndClient, LndError};
use muxd_lightning::keys::JournalKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The proxy's limit for one record.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// What a replica last learned about a front node's journal.
#[derive(Clone, Debug, Default)]
pub enum JournalView {
    /// The replica is not connected, or the proxy has not responded yet.
    #[default]
    Unknown,
    /// There is no proxy, or its journal is off.
    Absent,
    /// The last attempt to read the status or to write receipts failed.
    Failing(String),
    Present(JournalStatus),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum JournalError {
    #[error(transparent)]
    Proxy(#[from] LndError),
    #[error(transparent)]
    Consensus(#[from] ProposeError),
    #[error(transparent)]
    Archive(#[from] ArchiveUnreadable),
    #[error("{0}")]
    Refused(&'static str),
}

/// Creates the receipts for one front node's journal.
#[derive(Clone)]
pub(super) struct ReceiptSource {
    pub(super) node: NodePubkey,
    /// `None` if the links were started without the cluster's keys. The proxy then records a gap.
    pub(super) key: Option<JournalKey>,
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) blocking: BlockingRunner,
    /// The comparison with the current connection's proxy. Standbys compare in advance, so that a takeover does not wait.
    pub(super) compared: watch::Sender<Option<Comparison>>,
    /// Whether the node has several endpoints, so that replicas may have bypassed a proxy.
    pub(super) can_bypass: bool,
    pub(super) verdicts: FenceVerdicts,
}

impl ReceiptSource {
    /// Returns the evidence of an endpoint that has no journal.
    pub(super) const fn without_journal(&self) -> Evidence {
        if self.can_bypass { Evidence::NoHead } else { Evidence::NoJournal }
    }

    /// Returns once the link may act on its proxy.
    pub(super) async fn until_compared(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.compared.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops the link until its proxy is compared again, because a cursor is beyond the cluster's state.
    fn compare_again(&self) {
        self.compared.send_replace(None);
    }

    /// Does what must precede a proposal for a node with a journal.
    pub(super) async fn prepare(&self, client: &LndClient, command: &Command) -> Result<(), JournalError> {
        if !starts_session(command) {
            return self.write_ahead(client, command).await;
        }
        // A journal that does not respond has its own alarm, and must not stop payments.
        if self.is_new_node()
            && let Ok(Some(status)) = client.update_journal(UpdateJournalRequest::default()).await
        {
            self.close_gaps_of_new_node(client, &status).await?;
        }
        Ok(())
    }

    /// Returns whether neither this cluster nor, as far as it knows, an earlier generation has had a session at the node.
    fn is_new_node(&self) -> bool {
        self.consensus
            .state()
            .read(|state| state.cluster.front_node(&self.node).is_some() && !state.has_used(&self.node))
    }

    /// Dates the gaps that precede the node's first session so that every backup covers them, because the node has
    /// received no payment yet. Once that session has begun, they look like the gaps of a journal that was lost.
    async fn close_gaps_of_new_node(
        &self,
        client: &LndClient,
        status: &JournalStatus,
    ) -> Result<(), JournalError> {
        let is_unused = self.key.as_ref().is_some_and(|key| Cursor::decode(&status.cursor, key).is_none())
            && status.gaps.iter().all(|gap| gap.kind() != Kind::FencedSettle);
        if !is_unused || !self.is_new_node() {
            return Ok(());
        }
        // This replica may only be lagging.
        self.consensus.read_barrier().await?;
        if self.is_new_node() {
            let close = CloseGaps {
                revision: status.gap_revision,
                time_ms: BEFORE_FIRST_EVENT_MS,
                is_caught_up: false,
            };
            // If the call fails, the writer closes the gaps with the present time.
            let _ = client
                .update_journal(UpdateJournalRequest { close_gaps: Some(close), ..Default::default() })
                .await;
        }
        Ok(())
    }

    /// Encrypts a receipt. One that is too large loses the details of its parts, on which no amount depends.
    pub(super) fn seal(&self, receipt: Receipt) -> Option<SealedRecord> {
        let mut record = JournalRecord::Receipt(Box::new(receipt));
        self.seal_record(&record).or_else(|| {
            if let JournalRecord::Receipt(receipt) = &mut record {
                receipt.parts.clear();
            }
            self.seal_record(&record)
        })
    }

    fn seal_record(&self, record: &JournalRecord) -> Option<SealedRecord> {
        let sealed = self.key.as_ref()?.seal(&self.node, record, &mut rand::rng());
        (sealed.ciphertext.len() <= RECORD_BYTES_MAX).then_some(sealed)
    }

    pub(super) async fn find(&self, hash: PaymentHash) -> Result<Option<Receipt>, ArchiveUnreadable> {
        self.look_up(move |cell| cell.find_receipt(&hash)).await
    }

    async fn look_up<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateCell) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, ArchiveUnreadable> {
        let consensus = Arc::clone(&self.consensus);
        let read = self.blocking.run(BlockingWork::Archive, move || read(consensus.state())).await;
        read.map_err(|error| ArchiveUnreadable(error.to_string()))?
    }

    /// Journals the HTLCs in this command that may join the set of a hold invoice.
    async fn write_ahead(&self, client: &LndClient, command: &Command) -> Result<(), JournalError> {
        let mut invoices = BTreeMap::<_, BTreeMap<_, _>>::new();
        for part in hold_parts(command) {
            let key = CircuitKey { node: self.node, chan_id: part.chan_id, htlc_id: part.htlc_id };
            if self.consensus.state().read(|state| state.receiving.htlc(&key).is_none()) {
                invoices.entry(part.hash).or_default().insert(key, part.incoming_expiry);
            }
        }
        let mut records = Vec::new();
        for (hash, parts) in invoices {
            let mut found = self.find(hash).await?;
            if found.is_none() {
                // This replica may not have applied the invoice yet.
                self.consensus.read_barrier().await?;
                found = self.find(hash).await?;
            }
            // An accepted invoice may be open again when the HTLC is applied, unless it holds an internal payment. A restore
            // would recover that one without its payer.
            if let Some(mut receipt) = found
                && receipt.invoice.needs_preimage()
                && !receipt.invoice.is_paid_internally()
                && matches!(receipt.invoice.state, InvoiceState::Open | InvoiceState::Accepted)
            {
                receipt.offered = parts;
                records.extend(self.seal(receipt));
            }
        }
        while !records.is_empty() {
            let records = take_batch(&mut records);
            client.update_journal(UpdateJournalRequest { records, sync: true, ..Default::default() }).await?;
        }
        Ok(())
    }
}

/// Returns whether [`ReceiptSource::prepare`] has anything to do for a command.
pub(super) fn needs_journal(command: &Command) -> bool {
    starts_session(command) || hold_parts(command).next().is_some()
}

fn starts_session(command: &Command) -> bool {
    matches!(command.base(), Command::LinkUp { .. } | Command::ClaimLink { .. })
}

/// Returns the HTLCs in a command whose payment hash came from an application.
fn hold_parts(command: &Command) -> impl Iterator<Item = &ProposedHtlc> {
    command.htlcs().iter().filter(|part| part.terms.kind == InvoiceKind::Hold)
}

/// Removes as many of the first records as fit into one call.
fn take_batch(records: &mut Vec<SealedRecord>) -> Vec<SealedRecord> {
    let mut bytes = 0;
    let fits = |record: &&SealedRecord| {
        bytes += record.ciphertext.len();
        bytes <= RECORD_BYTES_MAX
    };
    let count = records.iter().take_while(fits).count();
    records.drain(..count).collect()
}
