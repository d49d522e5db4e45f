//! Makes an in-process gRPC call, which passes through the same middleware and checks as a call from the network.

use super::read;
use super::refusal::RestError;
use crate::handlers::InPieces;
use axum::body::Body;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream;
use http::header::{CONTENT_TYPE, TE};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited, StreamBody};
use mux_raft::network::InboundConnectionInfo;
use mux_raft::trace;
use muxd_access::macaroon::CallerAddress;
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage as _, Value};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tonic::codec::{DecodeBuf, Decoder, Streaming};
use tonic::service::Routes;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Code, Status};
use tower::Service as _;

/// The size limit for a request body, in bytes: about a thousand times the size of an invoice request.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// The time for a client to send the whole request body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The size limit for a response, in bytes. LND's gateway has the same limit.
const ANSWER_BYTES_MAX: usize = 200 << 20;

pub(super) enum CallInput {
    /// A message that was parsed from the URL.
    Message(DynamicMessage),
    /// A JSON body, which is read only after the call is authorized, and the fields from the path, which override it.
    Body(Body, DynamicMessage),
}

/// Holds the error if the request body cannot be read or parsed.
type BodyError = Arc<OnceLock<RestError>>;

pub(super) type ResponseStream = Streaming<DynamicMessage>;

/// Calls the RPC at `path`, and returns the response metadata and messages.
pub(super) async fn make(
    mut routes: Routes,
    path: PathAndQuery,
    answer: MessageDescriptor,
    metadata: HeaderMap,
    extensions: &Extensions,
    given: CallInput,
) -> Result<(HeaderMap, ResponseStream), RestError> {
    let unusable = BodyError::default();
    let noted = Arc::clone(&unusable);
    let message = stream::once(async move {
        let read = match given {
            CallInput::Message(message) => Ok(message),
            CallInput::Body(body, in_path) => {
                read_body(body, in_path.descriptor()).await.map(|mut message| {
                    for (field, value) in in_path.fields() {
                        message.set_field(&field, value.clone());
                    }
                    message
                })
            }
        };
        read.map(|message| Frame::data(framed(&with_hex_hashes(message)))).map_err(|refusal| {
            let status = Status::new(refusal.code, refusal.text.clone());
            // This future runs once, so the cell is still empty.
            let _ = noted.set(refusal);
            status
        })
    });
    let mut request = request(path, metadata, StreamBody::new(message));
    request.extensions_mut().insert(InPieces);
    if let Some(connection) = extensions.get::<TlsConnectInfo<InboundConnectionInfo>>() {
        if let Some(address) = connection.get_ref().address {
            request.extensions_mut().insert(CallerAddress(address.ip().to_canonical()));
        }
        request.extensions_mut().insert(connection.clone());
    }
    let Ok(response) = routes.call(request).await;
    let (parts, body) = response.into_parts();
    let decoder = DynamicMessageDecoder(answer);
    if let Some(status) = Status::from_header_map(&parts.headers) {
        return match status.code() {
            Code::Ok => Ok((parts.headers, ResponseStream::new_empty(decoder, body))),
            _ => Err(unusable.get().cloned().unwrap_or_else(|| status.into())),
        };
    }
    let answers = ResponseStream::new_response(decoder, body, parts.status, None, Some(ANSWER_BYTES_MAX));
    Ok((parts.headers, answers))
}

/// Calls an LND RPC that replicas do not implement, without a request message, and returns the resulting error.
pub(super) async fn call_unserved(mut routes: Routes, call: &str, metadata: HeaderMap) -> RestError {
    let path = PathAndQuery::try_from(format!("/{call}")).unwrap_or_else(|_| PathAndQuery::from_static("/"));
    let Ok(response) = routes.call(request(path, metadata, Empty::<Bytes>::new())).await;
    let status = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
    status
        .map_or_else(|| RestError::new(Code::Unimplemented, "this call is not served here"), RestError::from)
}

fn request<B>(path: PathAndQuery, metadata: HeaderMap, body: B) -> http::Request<B> {
    let mut request = http::Request::new(body);
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = Uri::from(path);
    *request.headers_mut() = metadata;
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    request
}

/// The fields of 32 bytes that webhooks, exports and `muxcli` show in hexadecimal.
const HASH_FIELDS: [&str; 7] =
    ["hash", "r_hash", "payment_hash", "set_id", "preimage", "description_hash", "offer_hash"];

/// Reads the hashes again that were given as 64 hexadecimal digits, which are also the base64 of 48 bytes.
fn with_hex_hashes(mut message: DynamicMessage) -> DynamicMessage {
    for name in HASH_FIELDS {
        let text =
            message.get_field_by_name(name).and_then(|value| Some(BASE64_STANDARD.encode(value.as_bytes()?)));
        if let Some(hash) = text.filter(|text| text.len() == 64).and_then(|text| hex::decode(text).ok()) {
            message.set_field_by_name(name, Value::Bytes(hash.into()));
        }
    }
    message
}

/// Encodes a gRPC frame: the compression flag (zero), the length and the message.
fn framed(message: &DynamicMessage) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(length.saturating_add(5));
    frame.put_u8(0);
    // The body size limit keeps the length far below `u32::MAX`.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    frame.extend_from_slice(&message.encode_to_vec());
    frame.freeze()
}

async fn read_body(body: Body, kind: MessageDescriptor) -> Result<DynamicMessage, RestError> {
    let all = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect());
    let all = all.await.map_err(|_| {
        let text = format!("the request body did not arrive within {} seconds", BODY_TIMEOUT.as_secs());
        RestError::new(Code::DeadlineExceeded, text).with_http(StatusCode::REQUEST_TIMEOUT)
    })?;
    let all = all.map_err(|error| {
        if error.is::<LengthLimitError>() { too_large() } else { RestError::unreadable(error.to_string()) }
    })?;
    read::read(&kind, &all.to_bytes()).map_err(|error| RestError::unreadable(format!("{error:#}")))
}

pub(super) fn too_large() -> RestError {
    let text = format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes");
    RestError::new(Code::ResourceExhausted, text).with_http(StatusCode::PAYLOAD_TOO_LARGE)
}

/// The prefix of HTTP headers that carry gRPC metadata.
const PREFIX: &str = "grpc-metadata-";

/// The headers that are forwarded as metadata without needing the prefix.
const OWN_NAMES: [&str; 4] = ["authorization", "grpc-timeout", "idempotency-key", trace::HEADER];

/// The transport headers, which a client cannot set as metadata.
const TRANSPORT: [&str; 6] =
    ["host", "te", "content-type", "content-length", "connection", "transfer-encoding"];

/// Converts HTTP request headers to gRPC metadata.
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

/// Decodes protobuf messages of the type that the descriptor gives.
struct DynamicMessageDecoder(MessageDescriptor);

impl Decoder for DynamicMessageDecoder {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), from);
        message.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
