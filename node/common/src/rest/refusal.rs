//! Error responses in the format of LND's REST gateway.

use super::json::{HtmlEscaping, write_text};
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use axum::http::{Response, StatusCode};
use std::fmt::Write as _;
use tonic::{Code, Status};

/// A REST error: HTTP status, gRPC code and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestError {
    /// The HTTP status.
    pub http: StatusCode,
    /// The gRPC code.
    pub code: Code,
    /// The message.
    pub text: String,
}

/// The non-standard HTTP status for a request that the client cancelled.
const CLIENT_CLOSED_REQUEST: u16 = 499;

impl RestError {
    /// Creates an error with the HTTP status that corresponds to the gRPC code.
    pub fn new(code: Code, text: impl Into<String>) -> Self {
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

    /// Creates an INVALID_ARGUMENT error for a request that cannot be parsed.
    pub fn unreadable(text: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, text)
    }

    /// Replaces the HTTP status.
    #[must_use]
    pub fn with_http(self, http: StatusCode) -> Self {
        Self { http, ..self }
    }

    /// Appends the error as `{"code":5,"message":"…","details":[]}`.
    pub fn write(&self, markup: HtmlEscaping, out: &mut String) {
        // Writing to a `String` cannot fail.
        let _ = write!(out, "{{\"code\":{},\"message\":", self.code as i32);
        write_text(&self.text, markup, out);
        out.push_str(",\"details\":[]}");
    }

    /// Formats the error as a line of a streaming response.
    pub fn line(&self) -> String {
        let mut line = "{\"error\":".to_owned();
        self.write(HtmlEscaping::Escaped, &mut line);
        line.push_str("}\n");
        line
    }

    /// Converts the error to the response of a unary call.
    pub fn into_response(self) -> Response<Body> {
        let mut body = String::new();
        self.write(HtmlEscaping::Plain, &mut body);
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

impl From<Status> for RestError {
    fn from(status: Status) -> Self {
        Self::new(status.code(), status.message())
    }
}

/// Returns a response with a JSON body.
pub fn json(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
