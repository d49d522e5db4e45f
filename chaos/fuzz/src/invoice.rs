//! The reply to a BOLT 12 invoice request, and its BOLT 11 wrapper.

use crate::payee::{NETWORK, NOW_MS, PAYEE, rng, unsigned};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_lightning::wrapper::wrap;
use muxd_offers::message::Contents;
use muxd_offers::request::refusal;
use muxd_offers::signature::sign_invoice;

/// Reads `data` as an error, as an invoice, and as an invoice with a valid signature.
pub fn run(data: &[u8]) {
    assert!(accept(&Contents::InvoiceError(data.to_vec())).is_none());
    accept(&Contents::Invoice(data.to_vec()));
    sign_and_accept(data);
}

/// An invoice and an error.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let invoice = PAYEE.request.respond(&PAYEE.keys, &PAYEE.invoice).expect("the invoice should be valid");
    vec![invoice.bytes().to_vec(), refusal("sold out").bytes().to_vec()]
}

fn sign_and_accept(data: &[u8]) -> Option<ForeignInvoice> {
    accept(&Contents::Invoice(sign_invoice(&unsigned(data)?, &PAYEE.keys.node_keypair()).ok()?))
}

fn accept(reply: &Contents) -> Option<ForeignInvoice> {
    let fetched = PAYEE.fetch.verify(&PAYEE.fetch.destinations()[0], reply, NOW_MS).ok()?;
    assert_eq!(fetched.node_id, *PAYEE.keys.node_public());
    let blinded = fetched.to_blinded(|_| Some(PAYEE.peer.public_key()));
    let text = wrap(&blinded, NETWORK, &fetched.description, &mut rng()).ok()?;
    let wrapper: ForeignInvoice = text.parse().expect("a wrapper should be a valid payment request");
    assert_eq!((wrapper.hash, wrapper.amount_msat), (fetched.hash, Some(PAYEE.invoice.amount_msat.0)));
    assert_eq!(wrapper.allows_parts(), fetched.allows_mpp);
    Some(wrapper)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_accepted() {
        assert!(super::sign_and_accept(&super::seeds()[0]).is_some());
    }
}
