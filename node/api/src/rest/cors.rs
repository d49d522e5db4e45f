//! Cross-origin resource sharing (CORS), as with LND's `restcors` option.
//!
//! `tower-http` cannot replace this module: it answers every `OPTIONS` request as a preflight, and sends the allowed methods and
//! headers only on preflights, whereas LND sends them on every response to a request with an `Origin`.

use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HeaderMap,
    HeaderValue, ORIGIN,
};
use muxd_setup::config::{Api, ApiAuth};

/// The request headers that a cross-origin request may use.
const HEADERS: &str = "Content-Type, Accept, Grpc-Metadata-Macaroon, Idempotency-Key";

const METHODS: &str = "GET, POST, DELETE";

/// The web origins that may make cross-origin REST requests.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// The allowed origins. `*` allows all.
    allowed: Vec<String>,
    /// True if the API requires no macaroon.
    is_open: bool,
}

impl Origins {
    /// Reads the allowed origins from the `api` configuration section.
    #[must_use]
    pub fn of(api: &Api) -> Self {
        Self { allowed: api.rest_cors.clone(), is_open: api.auth == ApiAuth::None }
    }

    /// Returns the CORS response headers, or `None` if the request has no `Origin` or no origins are configured.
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

    /// Returns whether to refuse a request because of its origin. This applies only if authentication is off: then any
    /// web page open in a local browser could call the API. With authentication, a page needs a macaroon from its user.
    pub(super) fn refuse(&self, request: &HeaderMap) -> bool {
        // Only the browser can set this header. It marks the console's own requests.
        let is_same_origin = request.get("sec-fetch-site").is_some_and(|site| site == "same-origin");
        self.is_open && !is_same_origin && request.get(ORIGIN).is_some_and(|origin| !self.allow(origin))
    }
}
