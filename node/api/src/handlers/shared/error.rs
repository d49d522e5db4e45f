//! Maps API errors to gRPC status codes. Handlers do not choose codes themselves.
//!
//! | cause | code |
//! |---|---|
//! | The request is invalid | INVALID_ARGUMENT |
//! | The requested object does not exist | NOT_FOUND |
//! | The hash, key or id is already in use | ALREADY_EXISTS |
//! | The client requested too many items at once, or reached a limit | RESOURCE_EXHAUSTED |
//! | The current state does not allow the operation | FAILED_PRECONDITION |
//! | The call had no effect; retry on this or another replica | UNAVAILABLE |
//! | The call may have taken effect; repeat it to find out | ABORTED, text "outcome unknown" |
//! | An internal fault needs an operator | INTERNAL |

use mux_raft::archive::TooManyReferences;
use mux_raft::consensus::ProposeError;
use mux_raft::machine::model::AnnotationTooLarge;
use mux_raft::machine::{Rejection, Reply};
use mux_raft::members::{MemberError, Refusal, RefusalKind};
use muxd_common::input::description::DisallowedCharacter;
use muxd_replica::sending::SendError;
use tonic::{Code, Status};

/// The reason why an API call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A new description is invalid.
    #[error(transparent)]
    Description(#[from] DisallowedCharacter),
    /// The requested object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The current state does not allow the operation.
    #[error("{0}")]
    Precondition(String),
    /// The object already exists.
    #[error("{0}")]
    Exists(String),
    /// The call had no effect and can be retried.
    #[error("{0}")]
    Unavailable(String),
    /// The requested stream position is no longer retained, or has not been reached yet.
    #[error("{0}")]
    OutOfRange(String),
    /// The client requested more items than one response can hold.
    #[error("{0}")]
    TooMany(String),
    /// A fault in this program or its stored state.
    #[error("{0}")]
    Internal(String),
    /// The state machine rejected the command.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The proposal failed or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl ApiError {
    /// The error for a reply that does not belong to the submitted command.
    pub(crate) fn unexpected(reply: &Reply) -> Self {
        tracing::debug!(?reply, "unexpected reply of the state machine");
        Self::Internal("the state machine gave an unexpected reply: report this as a bug".into())
    }

    /// Returns the gRPC status code for this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Invalid(_) | Self::Description(_) => Code::InvalidArgument,
            Self::NotFound(_) => Code::NotFound,
            Self::Precondition(_) => Code::FailedPrecondition,
            Self::Exists(_) => Code::AlreadyExists,
            Self::Unavailable(_) => Code::Unavailable,
            Self::OutOfRange(_) => Code::OutOfRange,
            Self::TooMany(_) => Code::ResourceExhausted,
            Self::Internal(_) => Code::Internal,
            Self::Rejected(rejection) => rejection_code(rejection),
            Self::Propose(ProposeError::Unavailable(_) | ProposeError::Fatal(_)) => Code::Unavailable,
            Self::Propose(ProposeError::Unknown(_)) => Code::Aborted,
        }
    }
}

fn rejection_code(rejection: &Rejection) -> Code {
    match rejection {
        Rejection::InvoiceExists(_) | Rejection::InUse(_) => Code::AlreadyExists,
        Rejection::LimitReached(_) => Code::ResourceExhausted,
        Rejection::UnknownInvoice(_)
        | Rejection::UnknownSet(_)
        | Rejection::UnknownFrontNode(_)
        | Rejection::UnknownApplication(_)
        | Rejection::UnknownAddress(_)
        | Rejection::UnknownWebhook(_) => Code::NotFound,
        Rejection::WrongState(_) | Rejection::NotAssigned | Rejection::Htlc(..) | Rejection::StaleSession => {
            Code::FailedPrecondition
        }
        Rejection::WrongPreimage(_) | Rejection::Invalid(_) => Code::InvalidArgument,
    }
}

impl From<AnnotationTooLarge> for ApiError {
    fn from(error: AnnotationTooLarge) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<TooManyReferences> for ApiError {
    fn from(error: TooManyReferences) -> Self {
        Self::TooMany(error.to_string())
    }
}

impl From<MemberError> for ApiError {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::Refused(refusal) => refusal.into(),
            MemberError::Propose(error) => error.into(),
        }
    }
}

impl From<SendError> for ApiError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Unavailable(why) => Self::Unavailable(why),
            SendError::Unknown(why) => ProposeError::Unknown(why).into(),
            SendError::Refused(why) => Self::Precondition(why),
        }
    }
}

impl From<Refusal> for ApiError {
    fn from(Refusal { kind, text }: Refusal) -> Self {
        match kind {
            RefusalKind::Invalid => Self::Invalid(text),
            RefusalKind::NotFound => Self::NotFound(text),
            RefusalKind::Exists => Self::Exists(text),
            RefusalKind::NotYet => Self::Unavailable(text),
            RefusalKind::Impossible | RefusalKind::NeedsForce => Self::Precondition(text),
        }
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let text = match &error {
            ApiError::Propose(ProposeError::Unknown(why)) => {
                format!(
                    "outcome unknown: the call may or may not have taken effect; repeat it to find out ({why})"
                )
            }
            // Omit the prefix "unavailable", which only repeats the status code.
            ApiError::Propose(ProposeError::Unavailable(why)) => why.clone(),
            other => other.to_string(),
        };
        Self::new(error.code(), text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::model::InvoiceState;
    use mux_raft::machine::model::reply::Reason;
    use mux_raft::types::{CircuitKey, NodePubkey, PaymentHash};

    #[test]
    fn every_api_error_maps_to_its_grpc_status_code() {
        let hash = PaymentHash([1; 32]);
        let node = NodePubkey([2; 33]);
        let key = CircuitKey { node, chan_id: 1, htlc_id: 2 };
        let table: Vec<(ApiError, Code)> = vec![
            (ProposeError::Unavailable("x".into()).into(), Code::Unavailable),
            (ProposeError::Unknown("x".into()).into(), Code::Aborted),
            (ProposeError::Fatal("x".into()).into(), Code::Unavailable),
            (Rejection::InvoiceExists(hash).into(), Code::AlreadyExists),
            (Rejection::UnknownInvoice(hash).into(), Code::NotFound),
            (Rejection::UnknownSet(hash).into(), Code::NotFound),
            (Rejection::UnknownFrontNode(node).into(), Code::NotFound),
            (Rejection::WrongState(InvoiceState::Settled).into(), Code::FailedPrecondition),
            (Rejection::WrongPreimage(Reason::Sentence("x".into())).into(), Code::InvalidArgument),
            (Rejection::Invalid(Reason::Sentence("x".into())).into(), Code::InvalidArgument),
            (Rejection::NotAssigned.into(), Code::FailedPrecondition),
            (Rejection::Htlc(key, Reason::Sentence("is final".into())).into(), Code::FailedPrecondition),
            (Rejection::StaleSession.into(), Code::FailedPrecondition),
            (ApiError::OutOfRange("x".into()), Code::OutOfRange),
            (ApiError::TooMany("x".into()), Code::ResourceExhausted),
        ];
        for (error, code) in table {
            assert_eq!(Status::from(error.clone()).code(), code, "{error:?}");
        }
        let unknown = Status::from(ApiError::from(ProposeError::Unknown("x".into())));
        assert!(unknown.message().contains("outcome unknown"), "clients and muxcli go by this");
    }
}
