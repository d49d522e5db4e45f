//! Removes HTLC events from the subscriptions that the proxy relays.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use http_body::Body as _;
use http_body_util::{BodyStream, StreamBody};
use mux_proto::routerrpc::HtlcEvent;
use mux_proto::routerrpc::htlc_event::Event;
use muxd_lightning::keys::is_virtual_scid;
use prost::Message as _;

/// The method whose responses are filtered.
pub(super) const SUBSCRIBE_HTLC_EVENTS: &str = "/routerrpc.Router/SubscribeHtlcEvents";

/// The length of a gRPC message's prefix: a compression flag, and the message length.
const PREFIX_LEN: usize = 5;

/// Returns whether to remove an event.
pub(super) type EventFilter = fn(HtlcEvent) -> bool;

/// The filter for other interceptors. Such an event names a virtual scid as its outgoing channel. circuitbreaker looks that
/// channel up, and exits if LND does not have it.
pub(super) fn is_cluster_settlement(event: HtlcEvent) -> bool {
    matches!(event.event, Some(Event::SettleEvent(_))) && is_virtual_scid(event.outgoing_channel_id)
}

/// The filter for replicas, which such an event would only wake up.
pub(super) fn is_intermediate(event: HtlcEvent) -> bool {
    matches!(event.event, Some(Event::SettleEvent(_) | Event::ForwardEvent(_)))
}

/// Filters LND's response body. All other events, and the trailers, pass unchanged.
pub(super) fn without_events(body: Body, filter: EventFilter) -> Body {
    // A refusal has its status in the headers, which must then end the stream.
    if body.is_end_stream() {
        return body;
    }
    let mut buffer = BytesMut::new();
    let frames = BodyStream::new(body)
        .map_ok(move |frame| frame.map_data(|data| keep_others(&mut buffer, &data, filter)))
        .try_filter(|frame| std::future::ready(!frame.data_ref().is_some_and(Bytes::is_empty)));
    Body::new(StreamBody::new(frames))
}

/// Adds `data` to the buffer, and returns the complete messages that pass.
fn keep_others(buffer: &mut BytesMut, data: &[u8], filter: EventFilter) -> Bytes {
    buffer.extend_from_slice(data);
    let mut kept = BytesMut::new();
    while let Some([is_compressed, length @ ..]) = buffer.first_chunk::<PREFIX_LEN>().copied() {
        let end = PREFIX_LEN + u32::from_be_bytes(length) as usize;
        if buffer.len() < end {
            break;
        }
        let message = buffer.split_to(end);
        if is_compressed != 0 || !HtlcEvent::decode(&message[PREFIX_LEN..]).is_ok_and(filter) {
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

    #[tokio::test]
    async fn a_replica_gets_no_frame_for_an_intermediate_event() {
        let events = [
            Event::ForwardEvent(Default::default()),
            Event::SettleEvent(Default::default()),
            Event::ForwardFailEvent(Default::default()),
            Event::FinalHtlcEvent(Default::default()),
        ];
        let messages = events.map(|event| message(1, event));
        let body = Body::from_stream(futures::stream::iter(messages.clone().map(Ok::<_, axum::Error>)));
        let frames: Vec<Bytes> =
            without_events(body, is_intermediate).into_data_stream().try_collect().await.unwrap();
        assert_eq!(frames, messages[2..]);
        assert!(without_events(Body::empty(), is_intermediate).is_end_stream());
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
            let kept: Vec<u8> = stream
                .chunks(size)
                .flat_map(|data| keep_others(&mut buffer, data, is_cluster_settlement))
                .collect();
            assert_eq!(kept, [&real[..], &failed].concat(), "{size}");
        }
    }
}
