//! Makes a gRPC call within the process: no socket, the same services, layers and checks.

use super::read;
use super::refusal::Refusal;
use crate::macaroon::CallerAddress;
use axum::body::Body;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream;
use http::header::{CONTENT_TYPE, TE};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited, StreamBody};
use mux_raft::network::GuestInfo;
use mux_raft::trace;
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tonic::codec::{DecodeBuf, Decoder, Streaming};
use tonic::service::Routes;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Code, Status};
use tower::Service as _;

/// Largest request: a thousand times what an invoice needs.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// Who begins a request has to end it.
pub(super) const BODY_PATIENCE: Duration = Duration::from_secs(30);

/// Largest answer: what LND's gateway takes.
const ANSWER_BYTES_MAX: usize = 200 << 20;

/// What a call is given.
pub(super) enum Given {
    /// It was in the URL.
    Message(DynamicMessage),
    /// It is in the body, which is read when the caller has been let in.
    Body(Body, MessageDescriptor),
}

/// Why a body cannot be used.
type Unusable = Arc<OnceLock<Refusal>>;

/// An answer, message by message.
pub(super) type Answers = Streaming<DynamicMessage>;

/// Makes the call.
///
/// # Errors
/// What is answered instead.
pub(super) async fn make(
    mut routes: Routes,
    path: PathAndQuery,
    answer: MessageDescriptor,
    metadata: HeaderMap,
    extensions: &Extensions,
    given: Given,
) -> Result<(HeaderMap, Answers), Refusal> {
    let unusable = Unusable::default();
    let noted = Arc::clone(&unusable);
    let message = stream::once(async move {
        let read = match given {
            Given::Message(message) => Ok(message),
            Given::Body(body, kind) => read_body(body, kind).await,
        };
        read.map(|message| Frame::data(framed(&message))).map_err(|refusal| {
            let status = Status::new(refusal.code, refusal.text.clone());
            // Set once: this runs once.
            let _ = noted.set(refusal);
            status
        })
    });
    let mut request = request(path, metadata, StreamBody::new(message));
    if let Some(connection) = extensions.get::<TlsConnectInfo<GuestInfo>>() {
        if let Some(address) = connection.get_ref().address {
            request.extensions_mut().insert(CallerAddress(address.ip().to_canonical()));
        }
        request.extensions_mut().insert(connection.clone());
    }
    let Ok(response) = routes.call(request).await;
    let (parts, body) = response.into_parts();
    if let Some(status) = Status::from_header_map(&parts.headers) {
        return match status.code() {
            Code::Ok => Ok((parts.headers, Answers::new_empty(Reader(answer), body))),
            _ => Err(unusable.get().cloned().unwrap_or_else(|| status.into())),
        };
    }
    let answers = Answers::new_response(Reader(answer), body, parts.status, None, Some(ANSWER_BYTES_MAX));
    Ok((parts.headers, answers))
}

/// What the services say of a call that none of them has, whatever it is given.
pub(super) async fn try_elsewhere(mut routes: Routes, call: &str, metadata: HeaderMap) -> Refusal {
    let path = PathAndQuery::try_from(format!("/{call}")).unwrap_or_else(|_| PathAndQuery::from_static("/"));
    let Ok(response) = routes.call(request(path, metadata, Empty::<Bytes>::new())).await;
    let said = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
    said.map_or_else(|| Refusal::new(Code::Unimplemented, "ask an LND node"), Refusal::from)
}

fn request<Sent>(path: PathAndQuery, metadata: HeaderMap, body: Sent) -> http::Request<Sent> {
    let mut request = http::Request::new(body);
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = Uri::from(path);
    *request.headers_mut() = metadata;
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    request
}

/// As gRPC sends it: not compressed, its length, itself.
fn framed(message: &DynamicMessage) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(length.saturating_add(5));
    frame.put_u8(0);
    // A message read from a body is not larger than that, or hardly.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    frame.extend_from_slice(&message.encode_to_vec());
    frame.freeze()
}

async fn read_body(body: Body, kind: MessageDescriptor) -> Result<DynamicMessage, Refusal> {
    let all = tokio::time::timeout(BODY_PATIENCE, Limited::new(body, BODY_BYTES_MAX).collect());
    let all = all.await.map_err(|_| {
        let text = format!("the request did not end within {} seconds", BODY_PATIENCE.as_secs());
        Refusal::new(Code::DeadlineExceeded, text).with_http(StatusCode::REQUEST_TIMEOUT)
    })?;
    let all = all.map_err(|error| {
        if error.is::<LengthLimitError>() { too_large() } else { Refusal::unreadable(error.to_string()) }
    })?;
    read::read(&kind, &all.to_bytes()).map_err(Refusal::unreadable)
}

pub(super) fn too_large() -> Refusal {
    let text = format!("a request may have {BODY_BYTES_MAX} bytes");
    Refusal::new(Code::ResourceExhausted, text).with_http(StatusCode::PAYLOAD_TOO_LARGE)
}

/// Metadata with another name in HTTP.
const PREFIX: &str = "grpc-metadata-";

/// Headers that go with the call under their own names.
const OWN_NAMES: [&str; 4] = ["authorization", "grpc-timeout", "idempotency-key", trace::HEADER];

/// Belong to the transport, whoever sends them.
const TRANSPORT: [&str; 6] =
    ["host", "te", "content-type", "content-length", "connection", "transfer-encoding"];

/// What the services are told of the request's headers.
pub(super) fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = if OWN_NAMES.contains(&name.as_str()) {
            name.clone()
        } else {
            let Some(own) = name.as_str().strip_prefix(PREFIX) else { continue };
            let Ok(own) = HeaderName::try_from(own) else { continue };
            if own.as_str().starts_with("grpc-") || TRANSPORT.contains(&own.as_str()) {
                continue;
            }
            own
        };
        metadata.append(name, value.clone());
    }
    metadata
}

/// Reads messages by their description.
struct Reader(MessageDescriptor);

impl Decoder for Reader {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), from);
        message.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
