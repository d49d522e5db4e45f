//! The records of outgoing payments. They are stored formats: never change a field or a variant, and only append variants.

use super::annotation::{Annotation, PayDetails};
use crate::types::{ApplicationId, LogTimeMs, Msat, NodePubkey, PaymentHash, Preimage, Scope};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A random number that identifies an attempt. LND stores it with its record of the payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptTag(pub [u8; 16]);

impl AttemptTag {
    /// The last bytes of a tag whose other bytes are 8 random ones and their MAC.
    pub const SIGNED_SUFFIX: [u8; 4] = *b"mux1";

    /// Returns whether a cluster at feature level 13 or later created the tag, with any seed.
    #[must_use]
    pub fn is_signed(&self) -> bool {
        self.0.ends_with(&Self::SIGNED_SUFFIX)
    }
}

/// What the application asked for. `Debug` omits it, because a payment request contains a payment secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentOrder {
    /// The BOLT 11 payment request, if there is one.
    pub payment_request: String,
    /// The other fields of the application's `SendPaymentRequest`, in protobuf. They are removed when the payment ends,
    /// unless it has failed and only they have its destination.
    pub options: Vec<u8>,
}

impl fmt::Debug for PaymentOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PaymentOrder(…)")
    }
}

/// The one request that an attempt may send. Its times are Unix times, which LND checks against its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRequest {
    /// The front node that routes the payment.
    pub node: NodePubkey,
    /// The attempt's tag.
    pub tag: AttemptTag,
    /// The time from which LND refuses the request's macaroon.
    pub expires_at_ms: u64,
    /// How long LND may send new HTLCs.
    pub timeout_s: u16,
    /// The time from which a request that LND has not recorded can no longer send an HTLC.
    pub fence_ms: u64,
}

impl AttemptRequest {
    /// Creates the request of an attempt that sends nothing, and only tracks a node's record. It has no cutoff to wait for.
    #[must_use]
    pub const fn tracking(node: NodePubkey, tag: AttemptTag) -> Self {
        Self { node, tag, expires_at_ms: 0, timeout_s: 0, fence_ms: 0 }
    }

    /// Creates the request of a first attempt that sends nothing, and waits for a disabled node. Requires feature level 15.
    #[must_use]
    pub const fn waiting(node: NodePubkey, tag: AttemptTag) -> Self {
        Self { expires_at_ms: u64::MAX, ..Self::tracking(node, tag) }
    }

    /// Returns whether [`Self::waiting`] has created the request.
    #[must_use]
    pub const fn waits(&self) -> bool {
        self.only_tracks() && self.expires_at_ms == u64::MAX
    }

    /// Returns whether the attempt uses this node.
    #[must_use]
    pub fn is_at(&self, node: &NodePubkey) -> bool {
        self.node == *node && !self.waits()
    }

    /// Returns whether [`Self::tracking`] or [`Self::waiting`] has created the request.
    #[must_use]
    pub const fn only_tracks(&self) -> bool {
        self.timeout_s == 0
    }
}

/// One try to pay through one front node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The request.
    pub request: AttemptRequest,
    /// Whether a replica has reported that LND has a record with the tag.
    pub is_seen: bool,
    /// Why the attempt failed, if it did.
    pub failure: Option<Failure>,
}

/// Why an attempt or a payment failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureReason {
    /// LND ran out of time.
    Timeout,
    /// LND found no route, or no front node was available.
    NoRoute,
    /// LND reported an error that a retry cannot fix.
    Error,
    /// The receiver refused the payment.
    IncorrectDetails,
    /// The front node's balance is too low.
    InsufficientBalance,
    /// LND stopped because its caller had disconnected.
    Canceled,
    /// LND or its proxy refused the request, or the request was never sent.
    Refused,
    /// The request did not reach LND before its cutoff.
    Fenced,
    /// The caller's budget does not allow the payment.
    OverBudget,
    /// An operator declared the payment failed.
    Resolved,
    /// The caller had canceled the payment before it failed. From feature level 15 on, and never for an attempt.
    CanceledByCaller,
}

/// Why an attempt failed, in the detail that decides about the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// No request reached the node.
    Unreachable,
    /// The proxy process was stopping.
    ProxyStops,
    /// The request expired, or was refused, while the node did not answer.
    TooSlow,
    /// The attempt waited for HTLC slots, and sent nothing.
    Waited,
    /// The attempt waited for a disabled node, and sent nothing.
    Disabled,
    /// LND found no route with the HTLC slots that the attempt had.
    Restricted,
    /// The attempt only tracked another client's payment.
    OtherClient,
    /// A blinded path failed, whose key begins with these bytes.
    Path(u64),
    /// An HTLC failed on its route.
    Hop,
    /// LND tried no route. [`Self::CallerFee`] and [`Self::BudgetFee`] also say whose fee limit applied.
    NoRoute,
    /// No route was within the caller's fee limit.
    CallerFee,
    /// No route was within the budget's fee limit.
    BudgetFee,
    /// The proxy's cap refused the payment.
    Cap,
    /// The reason says it all.
    Other(FailureReason),
}

/// A failure with its explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The kind of failure.
    pub reason: FailureReason,
    /// A sentence for operators, at most [`DETAIL_BYTES_MAX`](crate::machine::sending::DETAIL_BYTES_MAX) bytes.
    pub detail: String,
    /// The cause, if the proposer knew one and the feature level stores it. Read it with [`Self::cause`].
    pub cause: Option<Cause>,
}

impl Failure {
    /// Creates a failure that has no more detailed cause than its reason.
    pub fn new(reason: FailureReason, detail: impl Into<String>) -> Self {
        Self { reason, detail: detail.into(), cause: None }
    }
}

/// The proof and cost of a payment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Success {
    /// The preimage of the payment hash.
    pub preimage: Preimage,
    /// The routing fee.
    pub fee_msat: Msat,
    /// The settled HTLCs in protobuf, at most [`HTLCS_BYTES_MAX`](crate::machine::sending::HTLCS_BYTES_MAX) bytes.
    pub htlcs: Vec<u8>,
    /// Whether another client of the front node paid the hash. The budget is not charged then.
    pub is_foreign: bool,
}

/// The result of an attempt or a payment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The receiver was paid.
    Succeeded(Success),
    /// No money has left, and none can leave.
    Failed(Failure),
}

/// The end of a payment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentEnd {
    /// The sequence number of the end event.
    pub sequence: u64,
    /// The log time of the end.
    pub time_ms: LogTimeMs,
    /// The log time at which this record was appended to the archive.
    pub archived_at_ms: LogTimeMs,
    /// The result.
    pub outcome: Outcome,
}

/// An outgoing payment. A hash whose payment failed can get a new payment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingPayment {
    /// The payment hash.
    pub hash: PaymentHash,
    /// Identifies the call that started the payment.
    pub id: AttemptTag,
    /// The sequence number of the start event.
    pub index: u64,
    /// The root key of the budget, or 0 for a payment that was adopted after a restore.
    pub root_key: u64,
    /// What the application asked for.
    pub order: PaymentOrder,
    /// The amount for the receiver. See [`Self::sent_msat`] for what it received.
    pub amount_msat: Msat,
    /// The lower of the caller's and the budget's fee limits.
    pub fee_limit_msat: Msat,
    /// The log time of the start.
    pub created_at_ms: LogTimeMs,
    /// The log time from which no attempt starts.
    pub retry_until_ms: LogTimeMs,
    /// The attempts, oldest first. While the payment is in flight, the last one is open.
    pub attempts: Vec<Attempt>,
    /// `None` while the payment is in flight.
    pub end: Option<PaymentEnd>,
    /// What the payee received, if the payment has succeeded with less than its amount.
    pub partial_msat: Option<Msat>,
    /// What a call of `Pay` has added.
    pub details: PayDetails,
}

impl OutgoingPayment {
    /// Returns whether the idempotency key with this id has started the payment.
    #[must_use]
    pub fn has_key(&self, id: &[u8; 32]) -> bool {
        self.details.key.is_some_and(|key| key.id == *id)
    }

    /// Returns the caller's own data.
    #[must_use]
    pub fn annotation(&self) -> Option<&Annotation> {
        self.details.annotation.as_deref()
    }

    /// Returns the application that sends the payment.
    #[must_use]
    pub fn owner(&self) -> Option<ApplicationId> {
        ApplicationId::of_budget_key(self.root_key)
    }

    /// Returns whether a caller that knows the hash may learn of this payment. Any application may be the sender of
    /// a payment without an owner, or of one that another client of a front node made.
    #[must_use]
    pub fn is_trackable_in(&self, scope: Scope) -> bool {
        self.owner().is_none()
            || scope.includes(self.owner())
            || self.success().is_some_and(|paid| paid.is_foreign)
    }

    /// Returns whether the payment takes no route, because it is for one of the cluster's invoices.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.attempts.first().is_some_and(|attempt| attempt.request.node.is_internal())
    }

    /// Returns the open attempt of a payment that is in flight at a front node.
    #[must_use]
    pub fn open_attempt(&self) -> Option<&Attempt> {
        self.attempts.last().filter(|_| self.end.is_none() && !self.is_internal())
    }

    /// Returns the result, or `None` while the payment is in flight.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        self.end.as_ref().map(|end| &end.outcome)
    }

    /// Returns whether the payment has failed, so that its hash can be paid again.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.outcome(), Some(Outcome::Failed(_)))
    }

    /// Returns what the payee has received: the settled HTLCs of a payment that succeeded, without their fees.
    #[must_use]
    pub fn sent_msat(&self) -> Msat {
        self.success().map_or(Msat::ZERO, |_| self.partial_msat.unwrap_or(self.amount_msat))
    }

    /// Returns the proof of a payment that succeeded.
    #[must_use]
    pub fn success(&self) -> Option<&Success> {
        match self.outcome()? {
            Outcome::Succeeded(success) => Some(success),
            Outcome::Failed(_) => None,
        }
    }
}

/// Totals over all outgoing payments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendingTotals {
    /// The number of payments that succeeded.
    pub succeeded: u64,
    /// The number of payments that failed.
    pub failed: u64,
    /// The number of failed payments whose hash got a new payment.
    pub replaced: u64,
    /// The amounts that the cluster paid.
    pub sent_msat: u64,
    /// The routing fees that the cluster paid.
    pub fees_msat: u64,
}

/// The upper half of every budget key. It is arbitrary, and stored in payments, so it must never change.
const BUDGET_KEY_PREFIX: u64 = 0x6b1d_93a7 << 32;

impl ApplicationId {
    /// Returns the root key id of the application's budget and payments. It signs no macaroon, so it is never rotated.
    #[must_use]
    pub fn budget_key(self) -> u64 {
        BUDGET_KEY_PREFIX | u64::from(self.get())
    }

    /// Returns the application whose [budget key](Self::budget_key) this is.
    #[must_use]
    pub fn of_budget_key(root_key: u64) -> Option<Self> {
        Self::new(u32::try_from(root_key ^ BUDGET_KEY_PREFIX).ok()?)
    }
}

/// The limits of a budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetLimits {
    /// The largest amount of one payment, without its fee.
    pub payment_max_msat: Msat,
    /// The limit for amounts and fees together in any 24 hours.
    pub day_max_msat: Msat,
    /// The fixed part of a payment's fee limit.
    pub fee_base_msat: Msat,
    /// The proportional part of a payment's fee limit, in parts per million.
    pub fee_ppm: u32,
}

impl BudgetLimits {
    /// Returns the largest fee for a payment of this amount.
    #[must_use]
    pub fn fee_max(&self, amount: Msat) -> Msat {
        amount.hop_fee(self.fee_base_msat, self.fee_ppm).unwrap_or(Msat(u64::MAX))
    }
}
