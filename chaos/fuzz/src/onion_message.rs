//! The packet and payload of an onion message.

use crate::payee::{PAYEE, rng};
use muxd_lightning::onion::message::{TlvStream, build_packet};
use muxd_offers::message::{FirstNode, OnionMessage, open, seal};
use muxd_offers::request::refusal;
use muxd_offers::transport::request_path;

/// Opens `data` as a packet, and as the payload of a packet with a valid HMAC, which it answers.
pub fn run(data: &[u8]) {
    let forged = OnionMessage { path_key: PAYEE.peer.public_key(), packet: data.to_vec() };
    assert!(open(PAYEE.keys.node_secret(), &forged).is_err(), "a forged onion was accepted");
    answer(data);
}

/// A payload with a reply path.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let path = request_path(&PAYEE.keys, &PAYEE.peer.public_key()).0;
    let payload = TlvStream::default().with(2, path.encode()).with(4, path.hops[1].encrypted_data.clone());
    vec![payload.with(64, "request").encode()]
}

fn answer(payload: &[u8]) -> Option<OnionMessage> {
    let front = PAYEE.peer.public_key();
    let (path, path_key) = request_path(&PAYEE.keys, &front);
    let packet = build_packet(&PAYEE.peer.secret_key(), &[(path.hops[1].node_id, payload.to_vec())]).ok()?;
    let back = open(PAYEE.keys.node_secret(), &OnionMessage { path_key, packet }).ok()?.reply_path?;
    let first = if let FirstNode::Key(key) = back.first_node { key } else { front };
    Some(
        seal(&[front, first], &back, &refusal("no"), None, &mut rng())
            .expect("an accepted reply path should be usable"),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_accepted() {
        assert!(super::answer(&super::seeds()[0]).is_some());
    }
}
