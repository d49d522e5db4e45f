//! The commands that complete a restore.

use super::gaps::RestoreGap;
use super::receipt::Receipt;
use super::tls_issuers::TlsIssuers;
use crate::machine::level::SINCE;
use crate::types::{BlockHeight, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};

/// The maximum number of pending HTLCs in one entry. Keeps an entry below the log store's 7 KB limit.
pub const PENDING_PER_ENTRY_MAX: usize = 100;

/// An incoming HTLC that a front node lists as pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingHtlc {
    /// The incoming channel.
    pub chan_id: u64,
    /// The index of the HTLC in that channel.
    pub htlc_id: u64,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The CLTV expiry.
    pub expiry: BlockHeight,
}

/// A step that completes a restore. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// Records HTLCs that were pending when the cluster first reached a front node with a gap.
    NotePending {
        /// The front node.
        node: NodePubkey,
        /// The HTLCs, at most [`PENDING_PER_ENTRY_MAX`].
        htlcs: Vec<PendingHtlc>,
    },
    /// Lets a front node receive payments of earlier invoices.
    FinishCheck {
        /// The front node.
        node: NodePubkey,
        /// The current cursor of its journal, if it was read.
        cursor: Option<Vec<u8>>,
    },
    /// Lets subscribers resume across the gaps, at an operator's request.
    AcceptGaps,
    /// Records that a front node with a gap may have a channel whose close is unconfirmed. LND neither lists nor
    /// replays its HTLCs until the close confirms.
    NoteClosing {
        /// The front node.
        node: NodePubkey,
    },
    /// Records a payment or a cancellation of an earlier generation. Requires feature level 13.
    AddReceipt {
        /// The receipt.
        receipt: Box<Receipt>,
        /// Whether no other invoice has the receipt's indexes.
        are_numbers_free: bool,
    },
    /// Records that a journal was read after the restore. Requires feature level 13.
    FinishJournal {
        /// The front node.
        node: NodePubkey,
        /// The gaps that remain at that node.
        gaps: Vec<RestoreGap>,
    },
    /// Records that no fenced replica can settle these payments at a front node any more, and that the node's journal
    /// was read since. Requires feature level 13.
    FinishWithdrawal {
        /// The front node.
        node: NodePubkey,
        /// The payment hashes.
        hashes: Vec<PaymentHash>,
    },
    /// Records pending HTLCs that no record explains, so that only they can pay their invoices. Requires feature level 14.
    NoteUnexplained {
        /// The front node.
        node: NodePubkey,
        /// The HTLCs, at most [`PENDING_PER_ENTRY_MAX`].
        htlcs: Vec<PendingHtlc>,
    },
    /// Records the issuers of a replica's certificates. Requires feature level 14.
    NoteIssuers(TlsIssuers),
    /// Records that a recovery file was written, with the issuers of each replica in it. Requires feature level 14.
    NoteRecoveryFile(Vec<TlsIssuers>),
    /// Lets unknown idempotency keys pay again, at an operator's request. Requires feature level 15.
    AcceptLostKeys,
}

impl RecoveryCommand {
    /// Returns the feature level that introduced the command.
    pub(crate) fn level(&self) -> u16 {
        match self {
            Self::AddReceipt { receipt, .. } if receipt.invoice.annotation.is_some() => SINCE.annotations,
            Self::AcceptLostKeys => SINCE.annotations,
            Self::AddReceipt { .. } | Self::FinishJournal { .. } | Self::FinishWithdrawal { .. } => {
                SINCE.lineage
            }
            Self::NoteUnexplained { .. } | Self::NoteIssuers(_) | Self::NoteRecoveryFile(_) => {
                SINCE.restore_records
            }
            _ => SINCE.generations,
        }
    }
}
