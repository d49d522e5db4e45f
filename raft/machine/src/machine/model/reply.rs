//! The results of applying a Raft log entry.

pub use super::reason::Reason;

use super::archive::NewRecord;
use super::event::Event;
use super::{InvoiceState, Verdict};
use crate::types::{ApplicationId, CircuitKey, NodePubkey, PaymentHash, SessionId};
use serde::{Deserialize, Serialize};

/// The result of a command, which is identical on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded and returns no data.
    Done,
    /// The session that [`crate::machine::Command::LinkUp`] opened.
    Session(SessionId),
    /// The reply to [`crate::machine::Command::OfferHtlcs`]: one result per HTLC, in order.
    Offers(Vec<HtlcReply>),
    /// The reply to [`crate::machine::Command::AddInvoice`].
    InvoiceAdded {
        /// The sequence number assigned to the invoice.
        add_index: u64,
    },
    /// The reply to [`crate::machine::Command::SettleInvoice`].
    Settle(SettleReply),
    /// The reply to [`crate::machine::Command::HtlcFinals`]: the `(chan_id, htlc_id)` of each HTLC that the state does not
    /// contain.
    UnknownHtlcs(Vec<(u64, u64)>),
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
    /// The reply to [`crate::machine::Command::PutWebhook`]. Used from feature level 6 on.
    Webhook {
        /// The webhook's id.
        id: u64,
    },
}

/// The result for one intercepted HTLC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HtlcReply {
    /// The HTLC was recorded and will be decided later.
    Held,
    /// The settle or fail decision, whether new or recorded earlier.
    Decided(Verdict),
    /// Nothing changed, and the link must propose the HTLC again. Either the session is not the current one or, from
    /// feature level 4 on, no height is known to validate the HTLC (see [`crate::machine::receiving::SetView::can_judge`]).
    Stale,
}

/// The result of a settle request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleReply {
    /// The settle decision is recorded, by this command or an earlier one.
    Decided {
        /// The sequence number of the decision.
        decision_index: u64,
    },
    /// The settlement preconditions are not met, so nothing was decided. The request is remembered if `keep_intent` was
    /// set.
    GateClosed,
}

/// The reason why a command changed nothing. The caller must handle it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The payment hash has already been used.
    #[error("an invoice with payment hash {0} already exists")]
    InvoiceExists(PaymentHash),
    /// No such invoice.
    #[error("no invoice with payment hash {0}")]
    UnknownInvoice(PaymentHash),
    /// The invoice has no matching HTLC set.
    #[error("no such HTLC set for payment hash {0}")]
    UnknownSet(PaymentHash),
    /// The invoice's state does not allow the command.
    #[error("the invoice is {0:?}")]
    WrongState(InvoiceState),
    /// The preimage is wrong, missing or not expected for this kind of invoice.
    #[error("{0}")]
    WrongPreimage(Reason),
    /// No such front node.
    #[error("unknown front node {0}")]
    UnknownFrontNode(NodePubkey),
    /// The proposing replica is not assigned to hold the front node's interceptor stream.
    #[error("replica is not assigned to this front node")]
    NotAssigned,
    /// The HTLC is unknown, or an operator may not resolve it.
    #[error("HTLC {0} {1}")]
    Htlc(CircuitKey, Reason),
    /// The command refers to an interceptor session that has ended or was replaced.
    #[error("stale session")]
    StaleSession,
    /// The command's arguments are invalid.
    #[error("{0}")]
    Invalid(Reason),
    /// No such webhook. Used from feature level 6 on.
    #[error("no webhook {0}")]
    UnknownWebhook(u64),
    /// The application does not exist or was removed. Used from feature level 12 on.
    #[error("no application {0}")]
    UnknownApplication(ApplicationId),
    /// No such Lightning address was added at run time. Used from feature level 12 on.
    #[error("no Lightning address {0:?} was added at run time")]
    UnknownAddress(String),
    /// The name or id is taken. Used from feature level 12 on.
    #[error("{0}")]
    InUse(Reason),
    /// A limit leaves no room. The request id stays unused, so a retry can succeed. Used from feature level 12 on.
    #[error("{0}")]
    LimitReached(Reason),
}

pub(crate) fn invalid(why: Reason) -> Reply {
    Reply::Rejected(Rejection::Invalid(why))
}

/// The outcome of applying one Raft log entry: the reply, and a summary of what changed. Tasks that are notified of
/// a change must read the details from the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// The reply, or `None` for an entry without a command.
    pub reply: Option<Reply>,
    /// The front nodes that have a newly decided HTLC or a changed link.
    pub nodes: Vec<NodePubkey>,
    /// Whether the entry emitted invoice events.
    pub events: bool,
    /// The invoice events that the entry emitted, so that the caller can log them.
    pub changes: Vec<Event>,
    /// The alarms to report to operators. Every replica that applies the entry raises the same alarms.
    pub alarms: Vec<Alarm>,
    /// The records that left memory. They must be added to the archive before the new state becomes visible to readers.
    pub archived: Vec<NewRecord>,
}

/// An incident that needs an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// LND reported that it settled an HTLC without a settle decision. The HTLC is kept forever: see
    /// [`crate::machine::receiving::Receiving::unexpected_settles`].
    SettledWithoutDecision(CircuitKey),
    /// An HTLC of a decided set or of an accepted hold invoice is final, and its funds were not received.
    DecidedPartLost(CircuitKey),
    /// The outcome of a decided HTLC cannot be determined. An operator must resolve it.
    Unconfirmed(CircuitKey),
    /// A reported outcome contradicts the recorded final resolution, which is kept.
    ContradictingFinal(CircuitKey),
}
