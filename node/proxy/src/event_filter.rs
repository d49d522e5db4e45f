//! Removes the cluster's settlements from the HTLC events that another interceptor receives.
//!
//! Such an event names a virtual scid as its outgoing channel. circuitbreaker looks that channel up, and exits if LND
//! does not have it.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use mux_proto::routerrpc::HtlcEvent;
use mux_proto::routerrpc::htlc_event::Event;
use muxd_lightning::keys::is_virtual_scid;
use prost::Message as _;

/// The method whose responses are filtered.
pub(super) const SUBSCRIBE_HTLC_EVENTS: &str = "/routerrpc.Router/SubscribeHtlcEvents";

/// The length of a gRPC message's prefix: a compression flag, and the message length.
const PREFIX_LEN: usize = 5;

/// Filters LND's response body. All other events, and the trailers, pass unchanged.
pub(super) fn without_cluster_settlements(body: Body) -> Body {
    let mut buffer = BytesMut::new();
    Body::new(
        body.map_frame(move |frame: Frame<Bytes>| frame.map_data(|data| keep_others(&mut buffer, &data))),
    )
}

/// Adds `data` to the buffer, and returns the complete messages that pass.
fn keep_others(buffer: &mut BytesMut, data: &[u8]) -> Bytes {
    buffer.extend_from_slice(data);
    let mut kept = BytesMut::new();
    while let Some([is_compressed, length @ ..]) = buffer.first_chunk::<PREFIX_LEN>().copied() {
        let end = PREFIX_LEN + u32::from_be_bytes(length) as usize;
        if buffer.len() < end {
            break;
        }
        let message = buffer.split_to(end);
        let is_of_cluster = |event: HtlcEvent| {
            matches!(event.event, Some(Event::SettleEvent(_))) && is_virtual_scid(event.outgoing_channel_id)
        };
        if is_compressed != 0 || !HtlcEvent::decode(&message[PREFIX_LEN..]).is_ok_and(is_of_cluster) {
            kept.extend_from_slice(&message);
        }
    }
    kept.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(block: u64, event: Event) -> Vec<u8> {
        let bytes = HtlcEvent { outgoing_channel_id: block << 40, event: Some(event), ..Default::default() }
            .encode_to_vec();
        [&[0][..], &u32::try_from(bytes.len()).unwrap().to_be_bytes(), &bytes].concat()
    }

    #[test]
    fn only_settlements_with_a_virtual_scid_are_removed_however_the_stream_is_split() {
        let (settle, fail) =
            (|| Event::SettleEvent(Default::default()), Event::ForwardFailEvent(Default::default()));
        let (real, ours, failed) =
            (message(800_000, settle()), message(9_000_000, settle()), message(9_000_000, fail));
        let stream = [&real[..], &ours, &failed, &ours].concat();
        for size in 1..=stream.len() {
            let mut buffer = BytesMut::new();
            let kept: Vec<u8> = stream.chunks(size).flat_map(|data| keep_others(&mut buffer, data)).collect();
            assert_eq!(kept, [&real[..], &failed].concat(), "{size}");
        }
    }
}
