//! The onion packet and its TLV payload.

use mux_raft::types::{Msat, PaymentHash, PaymentSecret};
use muxd_lightning::onion::payer::{PayloadBuilder, build_onion};
use muxd_lightning::onion::{Peeled, peel};
use secp256k1::{SECP256K1, SecretKey};

const HASH: PaymentHash = PaymentHash([7; 32]);

/// Peels `data` as a packet, and as the payload of a packet with a valid HMAC.
pub fn run(data: &[u8]) {
    assert!(peel(&key(1), &HASH, data).is_err(), "a forged onion was accepted");
    wrap_and_peel(data);
}

/// Payloads with a payment secret, a custom record and a next hop.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let payload = || PayloadBuilder::new(Msat(5_000), 800_000);
    let last = payload().payment_data(&PaymentSecret([3; 32]), Msat(10_000)).record(65_537, b"note");
    vec![last.framed(), payload().scid(42).framed()]
}

fn key(byte: u8) -> SecretKey {
    SecretKey::from_slice(&[byte; 32]).expect("the fixed bytes should be a valid secret key")
}

/// Returns `None` if the payload does not fit into a packet.
fn wrap_and_peel(payload: &[u8]) -> Option<Peeled> {
    let onion = build_onion(&key(2), &[(key(1).public_key(SECP256K1), payload.to_vec())], &HASH).ok()?;
    Some(peel(&key(1), &HASH, &onion.packet).expect("a well-formed onion should peel with any payload"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_a_valid_payload() {
        assert!(super::wrap_and_peel(&super::seeds()[0]).unwrap().payload.is_ok());
    }
}
