//! What LND says when a call fails. Its clients test for these texts; nearly all of them come with the code UNKNOWN.
//!
//! What cannot happen at an LND node (no quorum, an unknown outcome, a key that was used for something else) keeps the codes of
//! [`ApiError`].

use crate::api::error::ApiError;
use mux_raft::machine::Rejection;
use mux_raft::machine::model::InvoiceState;
use tonic::{Code, Status};

/// Why a call of LND's API failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LndError {
    /// The hash is in use.
    #[error("invoice with payment hash already exists")]
    Duplicate,
    /// There is none, and the call is a look-up.
    #[error("unable to locate invoice")]
    NotFound,
    /// There is none, and the call is to change it.
    #[error("unable to locate invoice")]
    Missing,
    /// Nothing is held that could be settled.
    #[error("invoice still open")]
    StillOpen,
    /// Cancelled, or expired.
    #[error("invoice already canceled")]
    Canceled,
    /// The decision to settle was taken.
    #[error("invoice already settled")]
    Settled,
    /// Only a cancelled one can be deleted.
    #[error("invoice not canceled")]
    NotCanceled,
    /// No hash was sent.
    #[error("invoice hash must be provided")]
    NoHash,
    /// The request makes no sense. The text is LND's.
    #[error("{0}")]
    Refused(String),
    /// The same, where LND gives a code.
    #[error("{0}")]
    Invalid(String),
    /// It cannot be settled now, and will be as soon as it can.
    #[error("outcome unknown: {0}")]
    Undecided(String),
    /// A failure that LND does not know.
    #[error(transparent)]
    Api(ApiError),
}

impl From<ApiError> for LndError {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Rejected(Rejection::InvoiceExists(_)) => Self::Duplicate,
            ApiError::Rejected(Rejection::UnknownInvoice(_)) => Self::Missing,
            ApiError::Rejected(Rejection::WrongState(state)) => match state {
                InvoiceState::Open | InvoiceState::Accepted => Self::StillOpen,
                InvoiceState::Canceled | InvoiceState::Expired => Self::Canceled,
                InvoiceState::Settling | InvoiceState::Settled | InvoiceState::Partial => Self::Settled,
            },
            other => Self::Api(other),
        }
    }
}

impl From<LndError> for Status {
    fn from(error: LndError) -> Self {
        let code = match &error {
            LndError::NotFound => Code::NotFound,
            LndError::Invalid(_) => Code::InvalidArgument,
            LndError::Undecided(_) => Code::Aborted,
            LndError::Api(error) => return error.clone().into(),
            LndError::Duplicate
            | LndError::Missing
            | LndError::StillOpen
            | LndError::Canceled
            | LndError::Settled
            | LndError::NotCanceled
            | LndError::NoHash
            | LndError::Refused(_) => Code::Unknown,
        };
        Self::new(code, error.to_string())
    }
}

/// 32 bytes. `what`: hash or preimage.
pub(super) fn bytes_32(what: &str, bytes: &[u8]) -> Result<[u8; 32], LndError> {
    let wrong = |_| LndError::Refused(format!("invalid {what} length of {}, want 32", bytes.len()));
    bytes.try_into().map_err(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::ProposeError;
    use mux_raft::types::PaymentHash;

    #[test]
    fn failures_have_the_codes_and_texts_that_clients_of_lnd_test_for() {
        let hash = PaymentHash([1; 32]);
        let state = |state| ApiError::from(Rejection::WrongState(state));
        for (error, code, text) in [
            (
                Rejection::InvoiceExists(hash).into(),
                Code::Unknown,
                "invoice with payment hash already exists",
            ),
            (Rejection::UnknownInvoice(hash).into(), Code::Unknown, "unable to locate invoice"),
            (state(InvoiceState::Open), Code::Unknown, "invoice still open"),
            (state(InvoiceState::Expired), Code::Unknown, "invoice already canceled"),
            (state(InvoiceState::Partial), Code::Unknown, "invoice already settled"),
            (ApiError::Exists("other".into()), Code::AlreadyExists, "other"),
            (ProposeError::Unavailable("no quorum".into()).into(), Code::Unavailable, "no quorum"),
        ] {
            let status = Status::from(LndError::from(error));
            assert_eq!((status.code(), status.message()), (code, text));
        }
        assert_eq!(Status::from(LndError::NotFound).code(), Code::NotFound);
        let wished = Status::from(LndError::Undecided("not decided: a link is down".into()));
        assert_eq!(wished.code(), Code::Aborted, "it may be settled yet");
        let short = bytes_32("hash", &[1; 5]).unwrap_err();
        assert_eq!(short.to_string(), "invalid hash length of 5, want 32");
    }
}
