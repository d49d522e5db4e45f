//! Cross-origin resource sharing (CORS), as with LND's `restcors` option.
//!
//! `tower-http` cannot replace this module: it answers every `OPTIONS` request as a preflight, and sends the allowed methods and
//! headers only on preflights, whereas LND sends them on every response to a request with an `Origin`.

use crate::config::{Api, ApiAuth};
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HeaderMap,
    HeaderValue, ORIGIN,
};

/// Headers that a page may send.
const HEADERS: &str = "Content-Type, Accept, Grpc-Metadata-Macaroon, Idempotency-Key";

const METHODS: &str = "GET, POST, DELETE";

/// Whose web pages may call.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// `*`: everybody's.
    allowed: Vec<String>,
    /// Nobody needs a macaroon.
    is_open: bool,
}

impl Origins {
    /// As configured.
    #[must_use]
    pub fn of(api: &Api) -> Self {
        Self { allowed: api.rest_cors.clone(), is_open: api.auth == ApiAuth::None }
    }

    /// Headers of the answer to a page; none if there is no page, or no page may call.
    pub(super) fn headers(&self, request: &HeaderMap) -> Option<HeaderMap> {
        let origin = request.get(ORIGIN).filter(|origin| !origin.is_empty() && !self.allowed.is_empty())?;
        let mut headers = HeaderMap::new();
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(HEADERS));
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
        if self.allow(origin) {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        }
        Some(headers)
    }

    fn allow(&self, origin: &HeaderValue) -> bool {
        self.allowed.iter().any(|allowed| allowed == "*" || allowed.as_bytes() == origin.as_bytes())
    }

    /// Whether to refuse a page. Where macaroons are asked for, it has none that its user did not give it; where they are not, any
    /// page that somebody on this machine looks at could call.
    pub(super) fn refuse(&self, request: &HeaderMap) -> bool {
        self.is_open && request.get(ORIGIN).is_some_and(|origin| !self.allow(origin))
    }
}
