//! Parses an HTTP request into an RPC and its input.

use super::call::{BODY_BYTES_MAX, CallInput, too_large};
use super::refusal::RestError;
use super::table::{self, RouteMatch};
use super::{Call, fields, url};
use axum::body::Body;
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use prost_reflect::DynamicMessage;
use std::time::Duration;
use tonic::Code;

/// The limit for the path and query together, in bytes: twice the length of the longest payment request.
const URL_BYTES_MAX: usize = 16 << 10;

pub(super) enum RequestedRpc<'a> {
    /// An RPC that the replica serves, with its input.
    Call(&'a Call, CallInput),
    /// An RPC (`service/method`) that only an LND node serves.
    Unserved(&'static str),
}

/// Finds the request's RPC in `calls`, which must be in the order of [`table::rules`], and prepares its input.
///
/// # Errors
/// No route matches, the request is too large, or a field in the URL is invalid.
pub(super) fn parse<'a>(parts: &Parts, body: Body, calls: &'a [Call]) -> Result<RequestedRpc<'a>, RestError> {
    let query = parts.uri.query().unwrap_or_default();
    if parts.uri.path().len().saturating_add(query.len()) > URL_BYTES_MAX {
        let text = format!("the URL exceeds the limit of {URL_BYTES_MAX} bytes");
        return Err(RestError::unreadable(text).with_http(StatusCode::URI_TOO_LONG));
    }
    let path = url::unescape(parts.uri.path(), false)
        .map_err(|error| RestError::unreadable(format!("{error:#}")))?;
    let nothing = || RestError::new(Code::NotFound, "Not Found");
    let (place, in_path) = match table::find(parts.method.as_str(), &path) {
        RouteMatch::Call(place, in_path) => (place, in_path),
        RouteMatch::Unserved(call) => return Ok(RequestedRpc::Unserved(call)),
        RouteMatch::OtherMethod => return Err(RestError::new(Code::Unimplemented, "Method Not Allowed")),
        RouteMatch::Nothing => return Err(nothing()),
    };
    let call = calls.get(place).ok_or_else(nothing)?;
    let mut message = DynamicMessage::new(call.method.input());
    for (name, text) in &in_path {
        fields::from_path(&mut message, name, text)
            .map_err(|error| RestError::unreadable(format!("{error:#}")))?;
    }
    if parts.method == Method::POST {
        let length = parts.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        if length.is_some_and(|length: u64| length > BODY_BYTES_MAX as u64) {
            return Err(too_large());
        }
        return Ok(RequestedRpc::Call(call, CallInput::Body(body, message)));
    }
    fields::from_query(&mut message, query, &in_path)
        .map_err(|error| RestError::unreadable(format!("{error:#}")))?;
    Ok(RequestedRpc::Call(call, CallInput::Message(message)))
}

/// Returns the client's timeout from the `grpc-timeout` header.
pub(super) fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, RestError> {
    let Some(header) = headers.get("grpc-timeout") else { return Ok(None) };
    let text = header.to_str().unwrap_or_default();
    let wrong = || RestError::unreadable(format!("invalid grpc-timeout: {text}"));
    let (number, unit) = text.split_at_checked(text.len().saturating_sub(1)).ok_or_else(wrong)?;
    let number: u32 = number.parse().map_err(|_| wrong())?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return Err(wrong()),
    };
    Ok(Some(unit.saturating_mul(number)))
}
