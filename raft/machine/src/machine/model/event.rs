//! The events that subscribers and webhooks read by sequence number.
//!
//! Every change to an invoice produces an event, numbered without gaps, that carries the invoice's new state.

use super::{FailReason, FinalState, InvoiceState};
use crate::types::{CircuitKey, LogTimeMs, Msat, PaymentHash, SetId};
use serde::{Deserialize, Serialize};

/// One change to an invoice. Events are in the order of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The sequence number, starting at 1. Only a restore skips numbers.
    pub sequence: u64,
    /// Log time of the change.
    pub time_ms: LogTimeMs,
    /// The invoice's payment hash.
    pub hash: PaymentHash,
    /// The invoice's state after the change.
    pub state: InvoiceState,
    /// The kind of change.
    pub kind: EventKind,
}

/// The kind of change that an [`Event`] reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// The invoice was created.
    Added,
    /// An HTLC joined the invoice's current set.
    HtlcJoined {
        /// The HTLC that joined.
        key: CircuitKey,
        /// The amount that the HTLC counts towards the invoice.
        amount_msat: Msat,
    },
    /// The set is complete.
    Accepted {
        /// The id of the set.
        set_id: SetId,
        /// The sum of the set's HTLCs.
        amount_msat: Msat,
    },
    /// The set was failed. The invoice is open again, canceled or expired.
    SetFailed {
        /// The reason for the failure.
        reason: FailReason,
        /// The sum of the set's HTLCs.
        amount_msat: Msat,
    },
    /// The settle decision was recorded.
    Settling {
        /// The id of the set that is being settled.
        set_id: SetId,
        /// The sum of the set's HTLCs.
        amount_msat: Msat,
    },
    /// Every HTLC is final and settled.
    Settled {
        /// The amount received.
        received_msat: Msat,
    },
    /// Every HTLC is final, but not all were settled.
    Partial {
        /// The amount received.
        received_msat: Msat,
    },
    /// The invoice was canceled.
    Canceled,
    /// The invoice expired.
    Expired,
    /// LND or an operator reported the resolution of an HTLC.
    HtlcFinal {
        /// The resolved HTLC.
        key: CircuitKey,
        /// The resolution.
        state: FinalState,
    },
    /// A restore canceled the invoice, because it may have been paid after the backup was taken. Used from feature
    /// level 3 on.
    Voided,
}
