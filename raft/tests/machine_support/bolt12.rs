//! BOLT 12 offers, identified by small numbers.

use super::node;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::offers::{OfferId, OfferPayment, OfferRecord};
use mux_raft::types::{ApplicationId, Msat};

fn padded<const BYTES: usize>(number: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    bytes
}

pub fn offer_id(number: u64) -> OfferId {
    OfferId(padded(number))
}

/// Owner 0 is no application.
pub fn offer_record(owner: u8, number: u64) -> OfferRecord {
    OfferRecord {
        id: offer_id(number),
        nonce: padded(number),
        owner: ApplicationId::new(owner.into()),
        encoded: vec![1, 2, 3],
        amount_msat: Msat(500),
        description: "tea".into(),
        expires_at_ms: None,
        quantity_max: Some(5),
        front_nodes: vec![node(1)],
    }
}

pub fn put_offer(owner: u8, number: u64) -> ApplicationCommand {
    ApplicationCommand::PutOffer(offer_record(owner, number))
}

pub fn set_disabled(number: u64, disabled: bool) -> ApplicationCommand {
    ApplicationCommand::SetOfferDisabled { id: offer_id(number), disabled }
}

pub fn offer_payment(number: u64) -> OfferPayment {
    OfferPayment { offer: offer_id(number), quantity: Some(2), payer_key: node(9), note: "thanks".into() }
}
