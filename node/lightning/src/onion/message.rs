//! The packets of onion messages. Unlike payment onions, they vary in size and have no associated data.

use super::packet::{HOP_PAYLOADS_BYTES, OnionLayer, PeelError};
use super::payer::{OnionError, build_sized, frame, occupied_bytes};
pub use super::tlv::TlvStream;
use secp256k1::{PublicKey, SecretKey};

/// The largest size of the hop payloads that BOLT 4 recommends.
const PAYLOADS_BYTES_MAX: usize = 32_768;
/// Larger packets than the standard one grow in these steps, because LND limits each peer's bytes per second.
const STEP_BYTES: usize = 512;

/// Builds a packet. Each hop is a public key and a payload without its length.
///
/// # Errors
/// [`OnionError::DoesNotFit`] if there is no hop, or if the payloads exceed 32 KiB.
pub fn build_packet(session_key: &SecretKey, hops: &[(PublicKey, Vec<u8>)]) -> Result<Vec<u8>, OnionError> {
    let hops: Vec<_> = hops.iter().map(|(key, payload)| (*key, frame(payload))).collect();
    let capacity = match occupied_bytes(&hops) {
        0..=HOP_PAYLOADS_BYTES => HOP_PAYLOADS_BYTES,
        bytes => bytes.next_multiple_of(STEP_BYTES).min(PAYLOADS_BYTES_MAX),
    };
    Ok(build_sized(session_key, &hops, &[], capacity)?.0)
}

/// Decrypts one layer. Returns this hop's payload, and the next hop's packet unless this hop is the last.
///
/// # Errors
/// The packet is malformed, too large, altered or for another key.
pub fn open_packet(secret: &SecretKey, packet: &[u8]) -> Result<(Vec<u8>, Option<Vec<u8>>), PeelError> {
    let layer = OnionLayer::open_sized(secret, &[], packet, 1..=PAYLOADS_BYTES_MAX)?;
    let frame = layer.frame().map_err(|_| PeelError::Length(packet.len()))?;
    Ok((frame.payload.to_vec(), layer.next_sized(&frame)))
}
