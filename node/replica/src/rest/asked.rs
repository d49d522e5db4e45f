//! From an HTTP request to the call that it asks for.

use super::call::{BODY_BYTES_MAX, Given, too_large};
use super::refusal::Refusal;
use super::table::{self, Found};
use super::{Call, fields, url};
use axum::body::Body;
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use prost_reflect::DynamicMessage;
use std::time::Duration;
use tonic::Code;

/// Longest path with its query: twice what the longest payment request has.
const URL_BYTES_MAX: usize = 16 << 10;

/// What a request asks for.
pub(super) enum Asked<'a> {
    /// This call, and what it is given.
    Call(&'a Call, Given),
    /// This one (`service/method`), which no replica answers.
    Elsewhere(&'static str),
}

/// The call, of all `calls` (in the order of [`table::rules`]), and what it is given.
///
/// # Errors
/// There is none, or its fields cannot be read.
pub(super) fn asked<'a>(parts: &Parts, body: Body, calls: &'a [Call]) -> Result<Asked<'a>, Refusal> {
    let query = parts.uri.query().unwrap_or_default();
    if parts.uri.path().len().saturating_add(query.len()) > URL_BYTES_MAX {
        let text = format!("a URL may have {URL_BYTES_MAX} bytes");
        return Err(Refusal::unreadable(text).with_http(StatusCode::URI_TOO_LONG));
    }
    let path = url::unescape(parts.uri.path(), false).map_err(Refusal::unreadable)?;
    let nothing = || Refusal::new(Code::NotFound, "Not Found");
    let (place, in_path) = match table::find(parts.method.as_str(), &path) {
        Found::Call(place, in_path) => (place, in_path),
        Found::Elsewhere(call) => return Ok(Asked::Elsewhere(call)),
        Found::OtherMethod => return Err(Refusal::new(Code::Unimplemented, "Method Not Allowed")),
        Found::Nothing => return Err(nothing()),
    };
    let call = calls.get(place).ok_or_else(nothing)?;
    let kind = call.method.input();
    if parts.method == Method::POST {
        let length = parts.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        if length.is_some_and(|length: u64| length > BODY_BYTES_MAX as u64) {
            return Err(too_large());
        }
        return Ok(Asked::Call(call, Given::Body(body, kind)));
    }
    let mut message = DynamicMessage::new(kind);
    for (name, text) in &in_path {
        fields::from_path(&mut message, name, text).map_err(Refusal::unreadable)?;
    }
    fields::from_query(&mut message, query, &in_path).map_err(Refusal::unreadable)?;
    Ok(Asked::Call(call, Given::Message(message)))
}

/// How long the caller wants to wait, from the header that gRPC has for it.
///
/// # Errors
/// It cannot be read.
pub(super) fn patience(headers: &HeaderMap) -> Result<Option<Duration>, Refusal> {
    let Some(header) = headers.get("grpc-timeout") else { return Ok(None) };
    let text = header.to_str().unwrap_or_default();
    let wrong = || Refusal::unreadable(format!("invalid grpc-timeout: {text}"));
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
