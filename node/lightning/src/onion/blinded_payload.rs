//! The TLV streams of a blinded payment: the instructions for a forwarding hop, and the payload of the last hop.

use super::packet::OnionLayer;
use super::payload::block_height;
use super::tlv::{TlvReader, truncated_bytes, write_record};
use mux_machine::machine::model::FrontNodePolicy;
use mux_machine::types::{BlockHeight, Msat, PaymentHash};
use secp256k1::SecretKey;

const SHORT_CHANNEL_ID: u64 = 2;
const PAYMENT_RELAY: u64 = 10;
const PAYMENT_CONSTRAINTS: u64 = 12;

const AMT_TO_FORWARD: u64 = 2;
const OUTGOING_CLTV: u64 = 4;
const ENCRYPTED_DATA: u64 = 10;
const TOTAL_AMOUNT: u64 = 18;

/// Encodes the instructions for a forwarding hop. They set no minimum amount.
pub(crate) fn relay_data(policy: &FrontNodePolicy, expiry_max: BlockHeight) -> Vec<u8> {
    let mut relay = policy.cltv_delta.to_be_bytes().to_vec();
    relay.extend(policy.fee_ppm.to_be_bytes());
    relay.extend(truncated_bytes(policy.fee_base_msat.into()));
    let mut data = Vec::new();
    write_record(&mut data, SHORT_CHANNEL_ID, &policy.scid.to_be_bytes());
    write_record(&mut data, PAYMENT_RELAY, &relay);
    write_record(&mut data, PAYMENT_CONSTRAINTS, &expiry_max.to_be_bytes());
    data
}

/// The onion payload for the last hop of a blinded path.
pub(crate) struct BlindedPayload {
    pub(crate) amt_to_forward: Msat,
    pub(crate) outgoing_cltv: BlockHeight,
    pub(crate) encrypted_data: Vec<u8>,
    pub(crate) total_msat: Msat,
}

/// Why an onion has no [`BlindedPayload`].
pub(crate) enum BlindedFault {
    OtherKey,
    NotFinal,
    Payload,
}

impl BlindedPayload {
    pub(crate) fn peel(key: &SecretKey, hash: &PaymentHash, onion: &[u8]) -> Result<Self, BlindedFault> {
        let layer = OnionLayer::open(key, &hash.0, onion).map_err(|_| BlindedFault::OtherKey)?;
        let frame = layer.frame().map_err(|_| BlindedFault::Payload)?;
        if !frame.is_last() {
            return Err(BlindedFault::NotFinal);
        }
        Self::parse(frame.payload).ok_or(BlindedFault::Payload)
    }

    /// BOLT 4 allows exactly these records, so even odd and custom types are invalid.
    fn parse(payload: &[u8]) -> Option<Self> {
        let mut records = TlvReader::new(payload, 0);
        let mut take = |tlv_type: u64| records.next().ok()?.filter(|record| record.tlv_type == tlv_type);
        let read = Self {
            amt_to_forward: Msat(take(AMT_TO_FORWARD)?.truncated(8).ok()?),
            outgoing_cltv: block_height(&take(OUTGOING_CLTV)?).ok()?,
            encrypted_data: take(ENCRYPTED_DATA)?.value.to_vec(),
            total_msat: Msat(take(TOTAL_AMOUNT)?.truncated(8).ok()?),
        };
        records.next().ok()?.is_none().then_some(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_damaged_payload_is_refused_unless_it_is_still_canonical(
            at in 0..14_usize,
            removed in 0..=1_usize,
            inserted in prop::collection::vec(any::<u8>(), 0..3),
        ) {
            let mut bytes = vec![2, 1, 9, 4, 2, 1, 0, 10, 2, 7, 7, 18, 1, 9];
            drop(bytes.splice(at..at + removed, inserted));
            if let Some(read) = BlindedPayload::parse(&bytes) {
                let mut again = Vec::new();
                write_record(&mut again, AMT_TO_FORWARD, &truncated_bytes(read.amt_to_forward.0));
                write_record(&mut again, OUTGOING_CLTV, &truncated_bytes(read.outgoing_cltv.into()));
                write_record(&mut again, ENCRYPTED_DATA, &read.encrypted_data);
                write_record(&mut again, TOTAL_AMOUNT, &truncated_bytes(read.total_msat.0));
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
