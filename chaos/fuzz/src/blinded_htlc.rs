//! The last payload of a blinded payment, and the offer's details in it.

use crate::payee::{HEIGHT, PAYEE, POLICY};
use mux_raft::machine::applications::offers::OfferPayment;
use mux_raft::machine::command::ProposedHtlc;
use muxd_lightning::onion::payer::{PayloadBuilder, build_onion};
use muxd_lightning::screen::{InterceptedHtlc, Screened, screen};

/// Screens an HTLC with the payload `data` and a valid HMAC, and decodes `data` as an [`OfferPayment`].
pub fn run(data: &[u8]) {
    if accept(data).is_some() {
        let sealed = PAYEE.invoice.paths[0].hops[1].encrypted_data.as_slice();
        assert!(data.windows(sealed.len()).any(|part| part == sealed), "forged data was accepted");
    }
    if let Some(payment) = OfferPayment::decode(data) {
        assert_eq!(OfferPayment::decode(&payment.encode()), Some(payment));
    }
}

/// A payload, and the offer's details.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let payload = PayloadBuilder::new(PAYEE.invoice.amount_msat, HEIGHT)
        .record(10, &PAYEE.invoice.paths[0].hops[1].encrypted_data)
        .record(18, &2_000_u16.to_be_bytes());
    vec![payload.framed(), PAYEE.request.payment().encode()]
}

fn accept(payload: &[u8]) -> Option<Box<ProposedHtlc>> {
    let invoice = &PAYEE.invoice;
    let hops = [(invoice.paths[0].hops[1].node_id, payload.to_vec())];
    let onion = build_onion(&PAYEE.peer.secret_key(), &hops, &invoice.hash).ok()?;
    let htlc = InterceptedHtlc {
        chan_id: 1,
        htlc_id: 1,
        hash: invoice.hash,
        outgoing_amount_msat: invoice.amount_msat,
        outgoing_expiry: HEIGHT + 100,
        incoming_amount_msat: invoice.amount_msat,
        incoming_expiry: HEIGHT + 200,
        scid: POLICY.scid,
        onion: &onion.packet,
        auto_fail_height: (HEIGHT + 181).cast_signed(),
    };
    match screen(&PAYEE.keys, &htlc, |_| Some(POLICY), Some(HEIGHT)) {
        Screened::Offer(accepted) => Some(accepted),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_accepted() {
        assert!(super::accept(&super::seeds()[0]).is_some());
    }
}
