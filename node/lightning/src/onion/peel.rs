use super::failure_key::FailureKey;
use super::packet::{OnionLayer, PeelError};
use super::payload::{FinalPayload, PayloadError};
use mux_machine::types::PaymentHash;
use secp256k1::SecretKey;

/// A decrypted onion that is addressed to the virtual node.
#[derive(Debug)]
pub struct Peeled {
    /// The parsed payload, or the reason why it is invalid.
    pub payload: Result<FinalPayload, PayloadError>,
    /// Whether the virtual node is the final hop. If not, the payer requests a forward, which is impossible without
    /// channels.
    pub is_final: bool,
    /// The key that encrypts a failure for the payer.
    pub failure_key: FailureKey,
}

/// Decrypts the onion that LND provides for the next hop. The associated data is the payment hash (BOLT 4, "Packet
/// Forwarding").
///
/// # Errors
/// [`PeelError`] if the onion is malformed or was not built for this key and hash.
pub fn peel(secret: &SecretKey, hash: &PaymentHash, onion_blob: &[u8]) -> Result<Peeled, PeelError> {
    let layer = OnionLayer::open(secret, &hash.0, onion_blob)?;
    let (payload, is_final) = match layer.frame() {
        Ok(frame) => (FinalPayload::parse(frame.payload, frame.offset), frame.is_last()),
        // Without a valid payload length the next HMAC cannot be found, so treat this hop as final.
        Err(error) => (Err(error), true),
    };
    Ok(Peeled { payload, is_final, failure_key: FailureKey::new(layer.shared) })
}
