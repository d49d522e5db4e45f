//! Parses the payment hashes and HTLC set ids in requests.

use super::error::ApiError;
use mux_raft::types::{PaymentHash, SetId};

pub(crate) fn payment_hash(bytes: &[u8]) -> Result<PaymentHash, ApiError> {
    PaymentHash::try_from(bytes).map_err(|error| ApiError::Invalid(format!("hash: {error}")))
}

pub(crate) fn optional_set_id(bytes: &[u8]) -> Result<Option<SetId>, ApiError> {
    if bytes.is_empty() { Ok(None) } else { set_id(bytes).map(Some) }
}

pub(crate) fn set_id(bytes: &[u8]) -> Result<SetId, ApiError> {
    SetId::try_from(bytes).map_err(|error| ApiError::Invalid(format!("set_id: {error}")))
}
