//! Errors, as LND's gateway answers them.

use super::json::{Markup, write_text};
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use axum::http::{Response, StatusCode};
use std::fmt::Write as _;
use tonic::{Code, Status};

/// What is answered instead of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) http: StatusCode,
    pub(super) code: Code,
    pub(super) text: String,
}

/// Answered to callers that have gone; no standard has it.
const CLIENT_CLOSED_REQUEST: u16 = 499;

impl Refusal {
    /// With the HTTP status that belongs to the code.
    pub(super) fn new(code: Code, text: impl Into<String>) -> Self {
        let http = match code {
            Code::Ok => StatusCode::OK,
            Code::Cancelled => {
                StatusCode::from_u16(CLIENT_CLOSED_REQUEST).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { http, code, text: text.into() }
    }

    /// The caller's request cannot be read.
    pub(super) fn unreadable(text: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, text)
    }

    /// The same with another HTTP status.
    pub(super) fn with_http(self, http: StatusCode) -> Self {
        Self { http, ..self }
    }

    /// `{"code":5,"message":"…","details":[]}`
    pub(super) fn write(&self, markup: Markup, out: &mut String) {
        // Text takes everything.
        let _ = write!(out, "{{\"code\":{},\"message\":", self.code as i32);
        write_text(&self.text, markup, out);
        out.push_str(",\"details\":[]}");
    }

    /// A line of a stream.
    pub(super) fn line(&self) -> String {
        let mut line = "{\"error\":".to_owned();
        self.write(Markup::Escaped, &mut line);
        line.push_str("}\n");
        line
    }

    /// The whole answer to a call without a stream.
    pub(super) fn into_response(self) -> Response<Body> {
        let mut body = String::new();
        self.write(Markup::Plain, &mut body);
        let mut response = json(body.into());
        if self.code == Code::Unauthenticated
            && let Ok(text) = HeaderValue::from_str(&self.text)
        {
            response.headers_mut().insert(WWW_AUTHENTICATE, text);
        }
        *response.status_mut() = self.http;
        response
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self::new(status.code(), status.message())
    }
}

/// An answer that is JSON.
pub(super) fn json(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
