//! Middleware that removes the server's file paths from responses. REST and the console pass through it too.
//!
//! It edits the errors of applications and of all RPCs that are open to them, and the diagnostic fields in the
//! responses to applications.

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::{BufMut as _, Bytes};
use http::HeaderMap;
use http_body_util::BodyExt as _;
use muxd_access::macaroon::ApplicationCaller;
use muxd_access::rpc::{self, ApplicationAccess, RPCS};
use muxd_common::rest::json::MessageDescriptors;
use muxd_common::server_paths::{log_and_hide_paths, without_paths};
use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use tonic::{Code, Status};

/// The codes of errors that describe the server. The others describe the request, and may quote it. Errors from LND
/// have any code, so they are edited where they are relayed.
const SERVER_FAULTS: [Code; 7] = [
    Code::Internal,
    Code::Unavailable,
    Code::Aborted,
    Code::DataLoss,
    Code::DeadlineExceeded,
    Code::FailedPrecondition,
    Code::ResourceExhausted,
];

/// The last words of the names of string fields that describe the server. No user writes these fields.
const DIAGNOSTICS: [&str; 11] = [
    "cause", "error", "failure", "notes", "path", "problem", "remedy", "state", "summary", "warning",
    "warnings",
];

/// The response types that have a diagnostic field, by gRPC path. Other responses are not decoded.
static WITH_DIAGNOSTICS: LazyLock<BTreeMap<String, MessageDescriptor>> = LazyLock::new(|| {
    let descriptors = MessageDescriptors::new(mux_proto::LND_DESCRIPTORS)
        .expect("the descriptors that are compiled into the program should be valid");
    let own = RPCS.iter().map(rpc::Rpc::name).filter(|name| name.starts_with("mux.v1."));
    own.filter_map(|name| Some((format!("/{name}"), descriptors.method(name)?.output())))
        .filter(|(_, response)| has_diagnostics(response, &mut BTreeSet::new()))
        .collect()
});

pub(crate) async fn hide_paths(request: Request, next: Next) -> Response {
    let (path, is_application) =
        (request.uri().path(), request.extensions().get::<ApplicationCaller>().is_some());
    if !is_application && !rpc::find(path).is_some_and(|rpc| rpc.applications == ApplicationAccess::Open) {
        return next.run(request).await;
    }
    let kind = is_application.then(|| WITH_DIAGNOSTICS.get(path)).flatten();
    let mut response = next.run(request).await;
    if response.headers().contains_key(Status::GRPC_STATUS) {
        edit_status(response.headers_mut());
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |mut frame| {
            frame.trailers_mut().into_iter().for_each(edit_status);
            frame.map_data(|data| kind.and_then(|kind| edit_messages(kind, &data)).unwrap_or(data))
        }))
    })
}

fn edit_status(headers: &mut HeaderMap) {
    if !headers.contains_key(Status::GRPC_MESSAGE) {
        return;
    }
    if let Some(status) =
        Status::from_header_map(headers).filter(|status| SERVER_FAULTS.contains(&status.code()))
        && let Cow::Owned(text) = log_and_hide_paths(status.message())
    {
        headers.remove(Status::GRPC_MESSAGE);
        // If this fails, the error has no text.
        let _ = Status::new(status.code(), text).add_header(headers);
    }
}

/// Returns the edited gRPC messages, or `None` if they have no path. tonic puts only whole messages into a frame.
fn edit_messages(kind: &MessageDescriptor, mut data: &[u8]) -> Option<Bytes> {
    // Every path has a slash, so most responses need no decoding.
    if !data.contains(&b'/') {
        return None;
    }
    let (mut messages, mut is_edited) = (Vec::new(), false);
    while let Some(([_compression, length @ ..], rest)) = data.split_first_chunk::<5>() {
        let (encoded, rest) = rest.split_at_checked(u32::from_be_bytes(*length).try_into().ok()?)?;
        let mut message = DynamicMessage::decode(kind.clone(), encoded).ok()?;
        is_edited |= edit_fields(&mut message);
        messages.push(message);
        data = rest;
    }
    let mut edited = is_edited.then(Vec::new)?;
    for message in messages {
        edited.put_u8(0);
        edited.put_u32(message.encoded_len().try_into().ok()?);
        message.encode(&mut edited).ok()?;
    }
    Some(edited.into())
}

/// Returns whether a field was changed. The operator reads the same fields unchanged, so nothing is logged.
fn edit_fields(message: &mut DynamicMessage) -> bool {
    message.fields_mut().fold(false, |is_edited, (field, value)| edit_value(&field, value) | is_edited)
}

fn edit_value(field: &FieldDescriptor, value: &mut Value) -> bool {
    match value {
        Value::Message(message) => edit_fields(message),
        Value::List(values) => {
            values.iter_mut().fold(false, |is_edited, value| edit_value(field, value) | is_edited)
        }
        Value::String(text) if is_diagnostic(field) => {
            let Cow::Owned(edited) = without_paths(text) else { return false };
            *text = edited;
            true
        }
        _ => false,
    }
}

fn is_diagnostic(field: &FieldDescriptor) -> bool {
    let has_word = field.name().rsplit('_').next().is_some_and(|word| DIAGNOSTICS.contains(&word));
    field.kind() == Kind::String && (has_word || field.full_name() == "mux.v1.Alarm.detail")
}

fn has_diagnostics(message: &MessageDescriptor, seen: &mut BTreeSet<String>) -> bool {
    seen.insert(message.full_name().to_owned())
        && message.fields().any(|field| match field.kind() {
            Kind::Message(inner) => has_diagnostics(&inner, seen),
            _ => is_diagnostic(&field),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::middleware::from_fn;
    use futures::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use mux_proto::mux::v1::{Alarm, FrontNodeInfo, GetOverviewResponse, ListFrontNodesResponse};
    use tower::ServiceExt as _;

    const FAULT: &str = "cannot read /var/lib/mux/archive: I/O error";
    const HIDDEN: &str = "cannot read [details are in the replica's log output]";

    /// Returns the text that a cluster-wide macaroon receives for an error, as a response and at the end of a stream.
    async fn received(path: &str, code: Code) -> [String; 2] {
        let mut trailers = HeaderMap::new();
        Status::new(code, FAULT).add_header(&mut trailers).unwrap();
        let frames = stream::iter([Ok::<_, Status>(Frame::<Bytes>::trailers(trailers))]);
        let mut texts = Vec::new();
        for response in
            [Status::new(code, FAULT).into_http(), Response::new(Body::new(StreamBody::new(frames)))]
        {
            let response = std::sync::Arc::new(parking_lot::Mutex::new(Some(response)));
            let handler = move || std::future::ready(response.lock().take().unwrap());
            let router = axum::Router::new().fallback(handler).layer(from_fn(hide_paths));
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            let (parts, body) = router.oneshot(request).await.unwrap().into_parts();
            let headers = body.collect().await.unwrap().trailers().cloned().unwrap_or(parts.headers);
            let status = Status::from_header_map(&headers).unwrap();
            assert_eq!(status.code(), code);
            texts.push(status.message().to_owned());
        }
        texts.try_into().unwrap()
    }

    #[tokio::test]
    async fn paths_are_hidden_only_in_server_errors_and_not_for_operator_rpcs() {
        for code in [Code::Internal, Code::Unavailable] {
            assert_eq!(received("/lnrpc.Lightning/SubscribeInvoices", code).await, [HIDDEN; 2]);
            assert_eq!(received("/mux.v1.ClusterService/SaveBackup", code).await, [FAULT; 2]);
        }
        for code in [Code::InvalidArgument, Code::NotFound, Code::Unknown] {
            assert_eq!(
                received("/lnrpc.Lightning/AddInvoice", code).await,
                [FAULT; 2],
                "it quotes the caller"
            );
        }
    }

    #[test]
    fn paths_are_hidden_in_the_detail_of_an_alarm() {
        let frame = |detail: &str| {
            let alarms = vec![Alarm { detail: detail.into(), ..Default::default() }];
            let response = GetOverviewResponse { alarms, ..Default::default() };
            let length = u32::try_from(response.encoded_len()).unwrap().to_be_bytes();
            [&[0], length.as_slice(), &response.encode_to_vec()].concat()
        };
        let kind = &WITH_DIAGNOSTICS["/mux.v1.ConsoleService/GetOverview"];
        assert_eq!(edit_messages(kind, &frame(FAULT)), Some(frame(HIDDEN).into()));
    }

    #[test]
    fn paths_are_hidden_only_in_the_diagnostic_fields_of_each_message_in_a_frame() {
        let frame = |diagnostic: &str| {
            let node =
                FrontNodeInfo { alias: FAULT.into(), offer_warning: diagnostic.into(), ..Default::default() };
            let mut response = ListFrontNodesResponse::default();
            response.front_nodes.push(node);
            let length = u32::try_from(response.encoded_len()).unwrap().to_be_bytes();
            [&[0], length.as_slice(), &response.encode_to_vec()].concat().repeat(2)
        };
        let kind = &WITH_DIAGNOSTICS["/mux.v1.ClusterService/ListFrontNodes"];
        assert_eq!(edit_messages(kind, &frame(FAULT)), Some(frame(HIDDEN).into()));
        assert_eq!(edit_messages(kind, &frame("no proxy")), None);
    }
}
