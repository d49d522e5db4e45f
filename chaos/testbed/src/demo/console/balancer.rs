//! A load balancer that sends every request to one replica, and moves to the next when that one fails.

use crate::cluster::Cluster;
use crate::demo::DemoError;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, ETAG, HOST, IF_NONE_MATCH};
use axum::response::{IntoResponse as _, Response};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tower::ServiceExt as _;

/// A replica that does not answer a ping within this time counts as failed.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

const PAGE_BYTES_MAX: usize = 1 << 20;

const CONTROLS: &str = r#"<link rel="stylesheet" href="/demo/controls.css" />
    <script type="module" src="/demo/controls.js"></script></head>"#;

pub(super) struct Balancer {
    replicas: Vec<Channel>,
    current: AtomicUsize,
}

impl Balancer {
    pub(super) fn new(cluster: &Cluster) -> Result<Self, DemoError> {
        let certificate = Certificate::from_pem(std::fs::read(&cluster.tls_cert)?);
        let tls = ClientTlsConfig::new().ca_certificate(certificate).domain_name("localhost");
        let connect = |address| {
            let endpoint = Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls.clone())?;
            Ok(endpoint
                .http2_keep_alive_interval(PING_TIMEOUT)
                .keep_alive_timeout(PING_TIMEOUT)
                .connect_lazy())
        };
        let replicas: Result<_, tonic::transport::Error> =
            cluster.replicas.iter().map(|replica| connect(replica.grpc)).collect();
        let replicas = replicas.map_err(|error| DemoError::StepFailed(error.to_string()))?;
        Ok(Self { replicas, current: AtomicUsize::new(0) })
    }

    /// Forwards a request. Only a GET is repeated, because another request may have taken effect.
    pub(super) async fn forward(&self, request: Request) -> Response {
        let (mut parts, body) = request.into_parts();
        let (is_page, mut body) = (parts.uri.path() == "/console/", Some(body));
        for name in [HOST, CONNECTION].into_iter().chain(is_page.then_some(IF_NONE_MATCH)) {
            parts.headers.remove(name);
        }
        parts.version = http::Version::HTTP_2;
        for _ in 0..if parts.method == http::Method::GET { self.replicas.len() } else { 1 } {
            let at = self.current.load(Ordering::Relaxed);
            let request =
                Request::from_parts(parts.clone(), tonic::body::Body::new(body.take().unwrap_or_default()));
            match self.replicas[at].clone().oneshot(request).await {
                Ok(response) if is_page => return with_controls(response.map(Body::new)).await,
                Ok(response) => return response.map(Body::new),
                Err(_) => self.current.store((at + 1) % self.replicas.len(), Ordering::Relaxed),
            }
        }
        (StatusCode::BAD_GATEWAY, "no replica responded").into_response()
    }
}

async fn with_controls(page: Response) -> Response {
    let (mut parts, body) = page.into_parts();
    let Ok(text) = to_bytes(body, PAGE_BYTES_MAX).await else {
        return StatusCode::BAD_GATEWAY.into_response();
    };
    parts.headers.remove(CONTENT_LENGTH);
    parts.headers.remove(ETAG);
    Response::from_parts(parts, String::from_utf8_lossy(&text).replace("</head>", CONTROLS).into())
}
