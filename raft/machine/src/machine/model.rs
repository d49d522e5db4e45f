//! The records that more than one topic reads. Links and the API read them too, and only `apply` changes them.

mod annotation;
pub mod archive;
mod event;
mod front_node;
pub(crate) mod ledger_row;
mod offer_payment;
pub mod parts;
pub(crate) mod payment;
mod position;
mod reason;
pub mod reply;
mod shared;
mod step;

pub use annotation::{Annotation, AnnotationTooLarge, PayDetails, PaymentKey, Recipient};
pub use event::{Event, EventKind};
pub use front_node::{
    FrontNode, FrontNodeAccess, FrontNodeEndpoint, FrontNodeExtra, FrontNodeMode, Session, Tip,
};
pub use offer_payment::{NOTE_BYTES_MAX, OfferPayment};
pub(crate) use position::Now;
pub use position::{LogPosition, RequestId};
pub(crate) use shared::CopyOnWrite;
pub(crate) use step::{LoadedRecords, PendingRecord, Step};

use crate::mutant::{Mutant, planted};
use crate::types::{
    ApplicationId, BlockHeight, CircuitKey, LogIndex, LogTimeMs, Msat, PaymentHash, PaymentSecret, Preimage,
    SessionId, SetId,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// The number of blocks before `incoming_expiry` from which LND fails a replayed HTLC on its own
/// (`lncfg.DefaultCltvInterceptDelta`). This is the effective deadline for settling.
pub const LND_INTERCEPT_DELTA: BlockHeight = 22;

/// The age in milliseconds after which a reported block height is stale.
pub const HEIGHT_FRESH_MS: LogTimeMs = 60_000;

/// The minimum number of blocks assumed to have been mined since a stale tip was reported.
pub(crate) const UNSEEN_BLOCKS_MIN: BlockHeight = 6;

/// The block interval in milliseconds assumed for a stale tip: half the average interval.
pub(crate) const UNSEEN_BLOCK_MS: LogTimeMs = 300_000;

/// The time in milliseconds without a report from the link owner after which a session is no longer live.
pub const SESSION_FRESH_MS: LogTimeMs = 3_000;

/// If a front node's link is down but its last height report is at most this many milliseconds old, another replica is
/// assumed to be taking over. A killed replica is detected within 1 s, and heights are reported every 5 s.
pub const INTERRUPTION_MS: LogTimeMs = 10_000;

/// The maximum distance in blocks from the median height before a front node's height is flagged as implausible.
pub(crate) const HEIGHT_DEVIATION_MAX: BlockHeight = 6;

/// The gap in log time (no quorum or no leader), in milliseconds, above which timers get a grace period of
/// [`GAP_GRACE_MS`].
pub const GAP_MS: LogTimeMs = 5_000;

/// The grace period for timers after a gap longer than [`GAP_MS`], in milliseconds.
pub const GAP_GRACE_MS: LogTimeMs = 10_000;

/// The number of blocks after its expiry at which an HTLC without a known resolution becomes UNCONFIRMED.
pub const UNCONFIRMED_AFTER_BLOCKS: BlockHeight = 144;

/// The number of blocks after an HTLC's expiry for which its fail decision is kept.
pub const FAIL_KEPT_BLOCKS: BlockHeight = 6;

/// The value of `margin_blocks` that leaves a late settle as many blocks as LND's own invoices have.
pub const WIDE_MARGIN_BLOCKS: BlockHeight = 18;

/// The number of blocks by which `incoming_expiry` must exceed `height + LND_INTERCEPT_DELTA + margin_blocks` for an
/// HTLC to be accepted.
pub const ACCEPT_SLACK_BLOCKS: BlockHeight = 6;

/// The number of blocks by which an outgoing expiry may fall short of `height + min_final_cltv`. Allows for blocks
/// mined while the payment was in flight.
pub const MIN_FINAL_SLACK_BLOCKS: BlockHeight = 3;

/// The kind of an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvoiceKind {
    /// An invoice that is committed to the Raft log before it is returned to the client.
    Stored,
    /// An invoice that is not stored until its first HTLC arrives.
    Stateless,
    /// A stored invoice for a hash whose preimage comes from the caller.
    Hold,
}

/// The invoice terms encoded in the payment secret, so that any replica can validate an HTLC without state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvoiceTerms {
    /// The kind of invoice.
    pub kind: InvoiceKind,
    /// The invoice amount. Zero lets the payer choose the amount.
    pub amount_msat: Msat,
    /// The expiry time in milliseconds, always a whole number of seconds.
    pub expires_at_ms: LogTimeMs,
    /// BOLT 11 `min_final_cltv_expiry_delta`.
    pub min_final_cltv: u16,
    /// The bit [`Self::OWNED`], and the [`Self::restore_epoch`].
    pub key_epoch: u8,
}

/// The routing policy of the hop from a front node to the virtual node, as announced in route hints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontNodePolicy {
    /// The virtual short channel id, which permanently identifies this policy.
    pub scid: u64,
    /// The base fee of the hop, in millisatoshi.
    pub fee_base_msat: u32,
    /// The proportional fee of the hop, in parts per million.
    pub fee_ppm: u32,
    /// The number of blocks between the incoming and the outgoing expiry.
    pub cltv_delta: u16,
}

/// The cluster-wide settings that operators can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Whether a complete set settles automatically. If false, an application must request the settlement.
    pub auto_settle: bool,
    /// The safety margin before LND's own deadline, in blocks.
    pub margin_blocks: BlockHeight,
    /// How long an incomplete set may wait for its remaining HTLCs.
    pub mpp_timeout_ms: LogTimeMs,
    /// How long an accepted set may wait for the application. Hold invoices wait until their block deadline instead.
    pub accept_timeout_ms: LogTimeMs,
    /// The maximum number of HTLCs in one set.
    pub parts_per_set_max: u32,
    /// The maximum number of undecided HTLCs on one channel.
    pub held_per_channel_max: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            auto_settle: true,
            margin_blocks: 6,
            mpp_timeout_ms: 60_000,
            accept_timeout_ms: 60_000,
            parts_per_set_max: 32,
            held_per_channel_max: 400,
        }
    }
}

/// The lifecycle state of an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum InvoiceState {
    /// The invoice is payable. It may have HTLC sets that are not accepted yet.
    Open,
    /// A complete HTLC set is held, with no settle or fail decision yet.
    Accepted,
    /// The settle decision is recorded, and every HTLC of the set must be settled.
    Settling,
    /// LND confirmed that every HTLC of the set is final and settled.
    Settled,
    /// The settle decision is recorded and every HTLC is final, but some of the funds were not received.
    Partial,
    /// The invoice was canceled and can no longer be paid.
    Canceled,
    /// The invoice expired and can no longer be paid.
    Expired,
}

impl InvoiceState {
    /// Returns whether the settle decision has been recorded, so that the preimage may be revealed.
    #[must_use]
    pub fn is_decided(self) -> bool {
        match self {
            Self::Settling | Self::Settled | Self::Partial => true,
            Self::Open | Self::Accepted | Self::Canceled | Self::Expired => false,
        }
    }
}

/// An invoice.
#[derive(Clone, PartialEq, Eq)]
pub struct Invoice {
    /// The payment hash, which identifies the invoice.
    pub hash: PaymentHash,
    /// The payment secret. Unless the caller supplied the hash, the preimage is derived from this secret and the
    /// cluster's seed.
    pub secret: PaymentSecret,
    /// The invoice terms encoded in the payment secret.
    pub terms: InvoiceTerms,
    /// The lifecycle state.
    pub state: InvoiceState,
    /// The BOLT 11 payment request, which is empty for a stateless invoice.
    pub payment_request: String,
    /// What the payer asked for, if this stateless invoice is for an offer.
    pub offer_payment: Option<Box<OfferPayment>>,
    /// The description text, which may be empty.
    pub description: String,
    /// The description hash, used instead of a description text.
    pub description_hash: Option<[u8; 32]>,
    /// The sequence number assigned at creation, or at the first HTLC of a stateless invoice.
    pub add_index: u64,
    /// The gap-free sequence number of the settle decision, or 0 if there is none yet.
    pub decision_index: u64,
    /// The sequence number assigned when the invoice becomes SETTLED or PARTIAL, or 0 until then. With
    /// [`super::receiving::Receiving::settled_at_decision`], it is assigned at the settle decision.
    pub settle_index: u64,
    /// Log time of creation.
    pub created_at_ms: LogTimeMs,
    /// Log time of the settle decision, or 0 if there is none yet.
    pub decided_at_ms: LogTimeMs,
    /// Log time at which the invoice became SETTLED, PARTIAL, CANCELED or EXPIRED, or 0 until then.
    pub finalized_at_ms: LogTimeMs,
    /// The number of the current or most recent payment attempt (HTLC set).
    pub attempt: u32,
    /// The current HTLC set: incomplete, accepted or decided. See [`super::receiving::Receiving::sets_of`] for competing sets.
    pub set: Option<HtlcSet>,
    /// The total amount that LND confirmed as settled.
    pub received_msat: Msat,
    /// The application's preimage for a [`InvoiceKind::Hold`] invoice, stored at the settle decision. A preimage
    /// supplied at creation is stored from the start, encrypted with the cluster's seed.
    pub preimage: Option<Preimage>,
    /// The application's own data.
    pub annotation: Option<Box<Annotation>>,
}

impl Invoice {
    /// Returns the application that owns the invoice.
    #[must_use]
    pub fn owner(&self) -> Option<ApplicationId> {
        self.terms.owner(&self.secret)
    }

    /// Returns whether this is a hold invoice that can only be settled with a preimage from its application.
    #[must_use]
    pub fn needs_preimage(&self) -> bool {
        self.terms.kind == InvoiceKind::Hold && self.preimage.is_none()
    }

    /// Returns whether an internal payment has paid the invoice, or is held for it.
    #[must_use]
    pub fn is_paid_internally(&self) -> bool {
        self.set.iter().flat_map(|set| &set.parts).any(|key| key.node.is_internal())
    }

    /// Returns whether two versions of an invoice have a part in common.
    pub fn is_same_payment(&self, other: &Self) -> bool {
        self.set.as_ref().zip(other.set.as_ref()).is_some_and(|(one, two)| !one.parts.is_disjoint(&two.parts))
    }
}

impl fmt::Debug for Invoice {
    /// Omits the payment request, which contains the payment secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invoice")
            .field("hash", &self.hash)
            .field("terms", &self.terms)
            .field("state", &self.state)
            .field("add_index", &self.add_index)
            .field("decision_index", &self.decision_index)
            .field("settle_index", &self.settle_index)
            .field("attempt", &self.attempt)
            .field("set", &self.set)
            .field("received_msat", &self.received_msat)
            .finish_non_exhaustive()
    }
}

/// The HTLCs of one attempt to pay an invoice, identified by the payment hash and the attempt number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HtlcSet {
    /// The attempt number.
    pub attempt: u32,
    /// The total payment amount, which every HTLC of the set declares in its onion.
    pub total_msat: Msat,
    /// The sum of the HTLCs' outgoing amounts.
    pub sum_msat: Msat,
    /// The HTLCs in the set.
    pub parts: BTreeSet<CircuitKey>,
    /// Log time at which the first HTLC arrived.
    pub started_at_ms: LogTimeMs,
    /// Log time at which the set became complete, or 0 until then.
    pub accepted_at_ms: LogTimeMs,
    /// Whether an application requested the settlement while the settlement preconditions were not met.
    pub settle_intent: bool,
    /// The SHA-256 hash of the sorted circuit keys. Present once the set is complete.
    pub id: Option<SetId>,
}

/// The settle or fail decision for an HTLC. A recorded decision never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Settle the HTLC with the invoice's preimage.
    Settle,
    /// Fail the HTLC. The reason alone determines the failure message that the payer receives.
    Fail(FailReason),
}

/// The reason for failing an HTLC. Every replica derives the same failure message for the payer from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailReason {
    /// `incorrect_or_unknown_payment_details` with the accept height. Used for an unknown, expired, paid or canceled
    /// invoice, a wrong amount, total or secret, and an expiry that is too soon.
    IncorrectDetails {
        /// The value of the failure message's `height` field.
        height: BlockHeight,
        /// The specific cause, for operators and tests. Payers cannot distinguish the causes.
        cause: DetailsCause,
    },
    /// `mpp_timeout`: the set stayed incomplete for too long. From feature level 9 on, also the reason for a part that
    /// gave way to better funded ones.
    MppTimeout,
    /// `temporary_channel_failure`, attributed to the front node so that the payer tries another route hint.
    Temporary {
        /// The specific cause, for operators and tests.
        cause: TemporaryCause,
    },
}

/// The specific cause of an `incorrect_or_unknown_payment_details` failure. Only operators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DetailsCause {
    /// The payment secret refers to a stored invoice that was never added or has been pruned.
    UnknownInvoice,
    /// The HTLC's payment secret does not match the invoice.
    WrongSecret,
    /// The invoice expired.
    Expired,
    /// The invoice or its HTLC set was canceled.
    Canceled,
    /// The invoice is already paid, or another set is being settled.
    AlreadyPaid,
    /// `total_msat` is zero, below the invoice amount, or above twice that amount. Below feature level 9, also if it
    /// differs from the set's total.
    WrongTotal,
    /// The set would exceed twice the invoice amount or, below feature level 9, the maximum number of HTLCs.
    TooMuch,
    /// The HTLC expires too soon.
    TooSoon,
    /// The set had no settle decision before the earliest block deadline of its HTLCs.
    Deadline,
    /// The application did not settle in time.
    AcceptTimeout,
    /// Another HTLC of the set went on chain because its channel was force-closed.
    SetOnChain,
    /// The HTLC was already on chain when first seen, or went on chain while undecided.
    OnChain,
}

/// The specific cause of a `temporary_channel_failure`. Only operators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TemporaryCause {
    /// Too many undecided HTLCs on the channel.
    ChannelFull,
    /// No block height is known to check the expiry against, or the front node's height is implausible.
    NoHeight,
    /// LND failed the HTLC on its own.
    FailedByLnd,
    /// The set was complete but did not meet the settlement preconditions in time, for example because a link was down.
    /// From feature level 8 on, also the cause for a part of a hold invoice on an unverified channel.
    GateClosed,
    /// The front node that held an HTLC of the set was removed. Used from feature level 3 on.
    FrontNodeRemoved,
}

/// The final resolution of an HTLC, as far as it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FinalState {
    /// The HTLC has no final resolution yet.
    Open,
    /// LND reported the HTLC as final and settled.
    Settled,
    /// LND reported the HTLC as final and not settled.
    Failed,
    /// The HTLC was resolved, but there is no record of the outcome. An operator must resolve it.
    Unconfirmed,
    /// An operator declared the HTLC settled.
    OperatorSettled,
    /// An operator declared the HTLC lost.
    OperatorLost,
}

impl FinalState {
    /// Returns whether LND or an operator has reported the outcome.
    #[must_use]
    pub fn is_final(self) -> bool {
        match self {
            Self::Settled | Self::Failed | Self::OperatorSettled | Self::OperatorLost => true,
            Self::Open | Self::Unconfirmed => false,
        }
    }
}

/// An HTLC that the cluster holds or has decided to settle or fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Htlc {
    /// The circuit key, which identifies the HTLC.
    pub key: CircuitKey,
    /// The payment hash of the invoice that the HTLC pays or tried to pay.
    pub hash: PaymentHash,
    /// The session (one uninterrupted interceptor stream) in which LND last delivered the HTLC.
    pub session: SessionId,
    /// The amount that counts towards the invoice.
    pub outgoing_amount_msat: Msat,
    /// The amount of the incoming HTLC.
    pub incoming_amount_msat: Msat,
    /// The CLTV expiry of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
    /// Whether LND reported that it no longer holds the HTLC, so that a settle or fail cannot reach it.
    pub gone: bool,
    /// Whether LND delivered the HTLC as an on-chain HTLC.
    pub on_chain: bool,
    /// The settle or fail decision, once it is made.
    pub verdict: Option<Verdict>,
    /// The final resolution.
    pub final_state: FinalState,
    /// The index of the Raft log entry that recorded the decision, or 0 if there is none yet.
    pub decided_at_index: LogIndex,
}

impl Htlc {
    /// Returns the first height at which a settle decision is no longer safe.
    #[must_use]
    pub fn settle_deadline(&self, margin_blocks: BlockHeight) -> BlockHeight {
        if planted(Mutant::DeadlineAtExpiry) {
            return self.incoming_expiry;
        }
        self.incoming_expiry.saturating_sub(LND_INTERCEPT_DELTA).saturating_sub(margin_blocks)
    }
}

impl InvoiceTerms {
    /// The bit of `key_epoch` that is set if an application owns the invoice.
    pub const OWNED: u8 = 0x80;
    /// The bytes of an owned invoice's payment secret that hold the owner's id, unencrypted and big-endian.
    pub const OWNER_BYTES: Range<usize> = 12..16;

    /// Returns the owner of the invoice with these terms and this secret. The secret must have been verified.
    #[must_use]
    pub fn owner(&self, secret: &PaymentSecret) -> Option<ApplicationId> {
        if self.key_epoch & Self::OWNED == 0 {
            return None;
        }
        ApplicationId::new(u32::from_be_bytes(*secret.0.get(Self::OWNER_BYTES)?.first_chunk::<4>()?))
    }

    /// Returns 0, or part of the [`RestoreMark`](super::restore::RestoreMark) of a restored cluster's stateless invoice.
    #[must_use]
    pub fn restore_epoch(&self) -> u8 {
        self.key_epoch & !Self::OWNED
    }
}

/// One change of the settled-at-decision setting. The history shows in which mode an archived invoice got its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SettleModeChange {
    /// The last `settle_index` that was assigned before the change.
    pub(crate) after_index: u64,
    pub(crate) time_ms: LogTimeMs,
    pub(crate) at_decision: bool,
}
