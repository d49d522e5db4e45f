//! The forwarding node's side of BOLT 4: how LND processes an onion for the virtual node and the failure that comes
//! back. Used only in simulations and tests.

use super::failure_key::FailureKey;
use super::packet::{ONION_PACKET_BYTES, OnionLayer, PeelError};
use super::payload::{PayloadError, PayloadFault, block_height};
use super::tlv::TlvReader;
use mux_machine::types::{BlockHeight, Msat, PaymentHash};
use secp256k1::SecretKey;

/// The result of decrypting one onion layer.
#[derive(Debug)]
pub struct Hop {
    /// This hop's payload, without the length prefix.
    pub payload: Vec<u8>,
    /// The packet for the next hop, or `None` at the final hop.
    pub next: Option<[u8; ONION_PACKET_BYTES]>,
    /// The key that encrypts this hop's failures and wraps failures from later hops.
    pub failure_key: FailureKey,
}

/// The onion payload for a forwarding hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardPayload {
    /// Amount of the outgoing HTLC.
    pub amt_to_forward: Msat,
    /// CLTV expiry of the outgoing HTLC.
    pub outgoing_cltv: BlockHeight,
    /// Short channel id of the outgoing channel.
    pub scid: u64,
}

/// Decrypts one layer of an onion.
///
/// # Errors
/// The errors of [`super::peel`]. An invalid payload length gives [`PeelError::Length`].
pub fn take_layer(secret: &SecretKey, hash: &PaymentHash, onion: &[u8]) -> Result<Hop, PeelError> {
    let layer = OnionLayer::open(secret, &hash.0, onion)?;
    let frame = layer.frame().map_err(|_| PeelError::Length(onion.len()))?;
    let (payload, next) = (frame.payload.to_vec(), layer.next_packet(&frame));
    Ok(Hop { payload, next, failure_key: FailureKey::new(layer.shared) })
}

impl Hop {
    /// Parses the payload of a forwarding hop.
    ///
    /// # Errors
    /// The payload violates BOLT 1 or BOLT 4.
    pub fn forward_payload(&self) -> Result<ForwardPayload, PayloadError> {
        let (mut amount, mut cltv, mut scid) = (None, None, None);
        let mut records = TlvReader::new(&self.payload, 1);
        while let Some(record) = records.next()? {
            match record.tlv_type {
                2 => amount = Some(Msat(record.truncated(8)?)),
                4 => cltv = Some(block_height(&record)?),
                6 => {
                    let bytes = record.value.try_into().map_err(|_| record.error(PayloadFault::Value))?;
                    scid = Some(u64::from_be_bytes(bytes));
                }
                even if even % 2 == 0 => return Err(record.error(PayloadFault::UnknownEven)),
                _odd => {}
            }
        }
        let missing = |tlv_type| PayloadError { tlv_type, offset: 0, fault: PayloadFault::Missing };
        Ok(ForwardPayload {
            amt_to_forward: amount.ok_or_else(|| missing(2))?,
            outgoing_cltv: cltv.ok_or_else(|| missing(4))?,
            scid: scid.ok_or_else(|| missing(6))?,
        })
    }
}
