//! LND's error texts. Clients match on these texts, and LND returns nearly all of them with the code UNKNOWN.
//!
//! Errors that LND does not have (no quorum, an unknown outcome, a reused idempotency key) keep the codes of
//! [`ApiError`].

use crate::handlers::shared::error::ApiError;
use mux_raft::machine::Rejection;
use mux_raft::machine::model::InvoiceState;
use tonic::{Code, Status};

/// The reason why a call of the LND-compatible API failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LndError {
    #[error("invoice with payment hash already exists")]
    Duplicate,
    #[error("unable to locate invoice")]
    NotFound,
    /// A call that modifies an invoice did not find it. LND uses a different status code than for a lookup.
    #[error("unable to locate invoice")]
    Missing,
    /// The invoice has no held payment to settle.
    #[error("invoice still open")]
    StillOpen,
    /// The invoice is cancelled or expired.
    #[error("invoice already canceled")]
    Canceled,
    /// The cluster has already decided to settle the invoice.
    #[error("invoice already settled")]
    Settled,
    /// The invoice cannot be deleted, because it is not cancelled.
    #[error("invoice not canceled")]
    NotCanceled,
    #[error("invoice hash must be provided")]
    NoHash,
    /// The request is invalid. Returned with LND's text and the code UNKNOWN.
    #[error("{0}")]
    Refused(String),
    /// The request is invalid. Returned with the code INVALID_ARGUMENT, for the cases in which LND uses that code.
    #[error("{0}")]
    Invalid(String),
    /// The invoice cannot be settled yet. The cluster settles it as soon as the preconditions are met.
    #[error("outcome unknown: {0}")]
    Undecided(String),
    /// An error that has no equivalent in LND.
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
            ApiError::Description(character) => Self::Refused(character.lnd_text()),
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

/// Converts a slice to 32 bytes. `what` names the field in the error: "hash" or "preimage".
pub(super) fn bytes_32(what: &str, bytes: &[u8]) -> Result<[u8; 32], LndError> {
    crate::handlers::shared::identifiers::bytes_32(what, bytes).map_err(LndError::Refused)
}

/// Decodes hex, with the error texts of Go's `encoding/hex`.
pub(super) fn from_hex(text: &str) -> Result<Vec<u8>, LndError> {
    hex::decode(text).map_err(|_| {
        LndError::Refused(match text.bytes().find(|byte| !byte.is_ascii_hexdigit()) {
            Some(byte) => format!("encoding/hex: invalid byte: U+{byte:04X} '{}'", char::from(byte)),
            None => "encoding/hex: odd length hex string".into(),
        })
    })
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
        assert_eq!(wished.code(), Code::Aborted, "the invoice may still be settled");
        let short = bytes_32("hash", &[1; 5]).unwrap_err();
        assert_eq!(short.to_string(), "invalid hash length of 5, want 32");
    }
}
