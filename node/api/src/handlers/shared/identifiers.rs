//! Parses the payment hashes, HTLC set ids and idempotency keys in requests.

use super::error::ApiError;
use mux_raft::types::{PaymentHash, SetId};
use muxd_access::rpc::IDEMPOTENCY_KEY;
use tonic::metadata::MetadataMap;

const KEY_BYTES_MAX: usize = 64;

/// Returns a request's idempotency key: the one in its message, or else the one in its metadata. Empty if it has none.
pub(crate) fn idempotency_key(in_message: &str, metadata: &MetadataMap) -> Result<String, ApiError> {
    let key = match metadata.get(IDEMPOTENCY_KEY).filter(|_| in_message.is_empty()) {
        Some(key) => key.to_str().map_err(|_| "idempotency-key: only printable ASCII characters are allowed"),
        None => Ok(in_message),
    };
    match key.map_err(|why| ApiError::Invalid(why.into()))? {
        key if key.len() > KEY_BYTES_MAX => {
            Err(ApiError::Invalid(format!("idempotency_key is longer than {KEY_BYTES_MAX} bytes")))
        }
        key => Ok(key.to_owned()),
    }
}

/// Converts a slice to 32 bytes, with LND's error. `what` names the field.
pub(crate) fn bytes_32(what: &str, bytes: &[u8]) -> Result<[u8; 32], String> {
    bytes.try_into().map_err(|_| format!("invalid {what} length of {}, want 32", bytes.len()))
}

pub(crate) fn payment_hash(bytes: &[u8]) -> Result<PaymentHash, ApiError> {
    PaymentHash::try_from(bytes).map_err(|error| ApiError::Invalid(format!("hash: {error}")))
}

pub(crate) fn optional_set_id(bytes: &[u8]) -> Result<Option<SetId>, ApiError> {
    if bytes.is_empty() { Ok(None) } else { set_id(bytes).map(Some) }
}

pub(crate) fn set_id(bytes: &[u8]) -> Result<SetId, ApiError> {
    SetId::try_from(bytes).map_err(|error| ApiError::Invalid(format!("set_id: {error}")))
}
