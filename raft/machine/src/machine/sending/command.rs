//! The commands for outgoing payments. Each one is idempotent, so none needs a request id.

use super::declined::HashPrefix;
use crate::machine::level::SINCE;
use crate::machine::model::payment::{
    AttemptRequest, AttemptTag, BudgetLimits, Failure, Outcome, PaymentOrder,
};
use crate::types::{ApplicationId, Msat, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum size of a payment request and its options. Keeps an entry below the log store's 7 KB limit.
pub const ORDER_BYTES_MAX: usize = 5_500;

/// The maximum size of the stored HTLCs of a payment.
pub const HTLCS_BYTES_MAX: usize = 5_500;

/// The maximum size of a failure's explanation.
pub const DETAIL_BYTES_MAX: usize = 300;

/// A payment to record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPayment {
    /// The payment hash.
    pub hash: PaymentHash,
    /// A random id of the call. It is also the tag of the first attempt.
    pub id: AttemptTag,
    /// The root key of the caller's budget.
    pub root_key: u64,
    /// What the application asked for, at most [`ORDER_BYTES_MAX`] bytes.
    pub order: PaymentOrder,
    /// The amount for the receiver.
    pub amount_msat: Msat,
    /// The caller's fee limit.
    pub fee_limit_msat: Msat,
    /// How long after the start a new attempt may begin.
    pub timeout_ms: u64,
}

impl NewPayment {
    /// Returns the application that sends the payment.
    #[must_use]
    pub fn owner(&self) -> Option<ApplicationId> {
        ApplicationId::of_budget_key(self.root_key)
    }
}

/// An operation on outgoing payments. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SendingCommand {
    /// Grants a budget to a root key that has never been used, or changes a budget.
    SetBudget {
        /// The root key's id.
        root_key: u64,
        /// A name for display.
        name: String,
        /// The limits.
        limits: BudgetLimits,
    },
    /// Starts a payment, or records it as failed if the budget does not allow it. Changes nothing unless `follows`
    /// matches. The proposer reads the state to learn the result.
    Start {
        /// The payment.
        payment: NewPayment,
        /// The index of the failed payment with this hash, or 0 if there is none. A delayed duplicate of this command
        /// can therefore not start the payment again after it has failed. An application passes the index of its own
        /// latest record if that is higher, and gets a failed record if another application has sent the hash.
        follows: u64,
        /// The first attempt, or why there is none.
        attempt: Result<AttemptRequest, Failure>,
    },
    /// Records that LND has a record of the open attempt. A missing record then proves nothing.
    NoteSeen {
        /// The payment hash.
        hash: PaymentHash,
        /// The attempt's tag.
        tag: AttemptTag,
    },
    /// Ends the open attempt, if it has this tag. The payment ends too, unless it continues with `next`.
    EndAttempt {
        /// The payment hash.
        hash: PaymentHash,
        /// The attempt's tag.
        tag: AttemptTag,
        /// The attempt's result.
        outcome: Outcome,
        /// The attempt that follows a failure. Only the process that proposed it may send its request.
        next: Option<AttemptRequest>,
    },
    /// Ends a payment with the result that an operator has established.
    Resolve {
        /// The payment hash.
        hash: PaymentHash,
        /// The tag of the open attempt.
        tag: AttemptTag,
        /// The result.
        outcome: Outcome,
    },
    /// After a restore, records a payment that the original cluster sent. It is in flight until a replica has tracked
    /// it.
    Adopt {
        /// The payment, whose `id` is the tag in LND's record.
        payment: NewPayment,
        /// The front node that has the record.
        node: NodePubkey,
    },
    /// Allows sending again after a restore, once the payments of all paying nodes are adopted.
    Reconcile,
    /// Records a payment that another client of a front node sent, unless the hash is paid or in flight. It is in
    /// flight until a replica has tracked it. Requires feature level 12.
    AdoptForeign {
        /// The payment.
        payment: NewPayment,
        /// The front node that has the record.
        node: NodePubkey,
    },
    /// Declares whether only the cluster pays through a front node. Its earlier payments must be adopted first.
    /// Requires feature level 12.
    SetExclusive {
        /// The front node.
        node: NodePubkey,
        /// Whether lookups may skip the node.
        is_exclusive: bool,
    },
    /// Notes sends that were declined without a record. Requires feature level 13.
    NoteDeclined {
        /// The root key of the caller's budget.
        root_key: u64,
        /// The payment hashes.
        hashes: BTreeSet<HashPrefix>,
    },
    /// Records that the caller has canceled a payment in flight, which then gets no further attempt. Its open attempt
    /// still needs a proof, and can succeed. Requires feature level 15.
    Cancel {
        /// The payment hash.
        hash: PaymentHash,
        /// The payment's id, so that a delayed command cannot cancel a later payment of the hash.
        id: AttemptTag,
    },
}

impl SendingCommand {
    /// Returns the payment whose archived predecessors the command must know.
    pub(crate) fn new_payment(&self) -> Option<&NewPayment> {
        match self {
            Self::Start { payment, .. }
            | Self::Adopt { payment, .. }
            | Self::AdoptForeign { payment, .. } => Some(payment),
            Self::SetBudget { .. }
            | Self::NoteSeen { .. }
            | Self::EndAttempt { .. }
            | Self::Resolve { .. }
            | Self::SetExclusive { .. }
            | Self::NoteDeclined { .. }
            | Self::Cancel { .. }
            | Self::Reconcile => None,
        }
    }

    /// Returns the feature level that introduced the command.
    pub(crate) fn level(&self) -> u16 {
        match self {
            Self::Start { attempt: Err(failure), .. }
            | Self::EndAttempt { outcome: Outcome::Failed(failure), .. }
            | Self::Resolve { outcome: Outcome::Failed(failure), .. }
                if failure.cause.is_some() =>
            {
                SINCE.coded_reasons
            }
            Self::Start { attempt: Ok(request), .. } if request.node.is_internal() => SINCE.internal,
            Self::Start { attempt: Ok(request), .. } if request.waits() => SINCE.waiting_payments,
            Self::AdoptForeign { .. } | Self::SetExclusive { .. } => SINCE.exclusive_nodes,
            Self::NoteDeclined { .. } => SINCE.shares,
            Self::Cancel { .. } => SINCE.canceled_payments,
            _ => SINCE.sending,
        }
    }
}
