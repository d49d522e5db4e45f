//! A BOLT 12 invoice request.

use crate::payee::{NETWORK, NOW_MS, PAYEE, unsigned};
use muxd_lightning::blinding::BlindedInvoice;
use muxd_offers::message::Contents;
use muxd_offers::request::Request;
use muxd_offers::signature::sign_request;

/// Answers `data` as it is, and with a valid signature.
pub fn run(data: &[u8]) {
    answer(data);
    sign_and_answer(data);
}

/// A request with a quantity and a note.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    vec![PAYEE.fetch.contents().bytes().to_vec()]
}

fn sign_and_answer(data: &[u8]) -> Option<Contents> {
    let fields = unsigned(data)?.with(88, PAYEE.peer.public_key().serialize());
    answer(&sign_request(&fields, &PAYEE.peer).ok()?)
}

fn answer(data: &[u8]) -> Option<Contents> {
    let request = Request::parse(data, NETWORK, NOW_MS).ok()?;
    let invoice = BlindedInvoice { amount_msat: request.amount_msat(), ..PAYEE.invoice.clone() };
    let reply = request.respond(&PAYEE.keys, &invoice).ok();
    if request.offer_id() == PAYEE.offer.id() {
        let quantity = request.payment().quantity.unwrap_or(0);
        assert!((1..=PAYEE.offer.quantity_max()?).contains(&quantity));
        assert!(request.amount_msat().0 >= quantity * PAYEE.offer.amount_msat()?.0);
        assert!(reply.is_some(), "an accepted request got no invoice");
    }
    reply
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_accepted() {
        assert!(super::sign_and_answer(&super::seeds()[0]).is_some());
    }
}
