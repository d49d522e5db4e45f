//! Calls the Kubernetes API from inside a pod, with the pod's service account.

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full, Limited};
use muxd_front_node::PinnedCertificates;
use muxd_replica::http_client::{ByteStream, cause, http_client};
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const CALL_MAX: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

type CallError = Box<dyn Error + Send + Sync>;

/// A client for the objects in the pod's namespace.
pub(super) struct ApiClient {
    host: String,
    port: u16,
}

impl ApiClient {
    /// Finds the API server through the variables that the kubelet sets.
    pub(super) fn in_pod() -> anyhow::Result<Self> {
        let variable = |name: &'static str| std::env::var(name).context(name);
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let port = port.parse::<u16>().context("KUBERNETES_SERVICE_PORT")?;
        Ok(Self { host: variable("KUBERNETES_SERVICE_HOST")?, port })
    }

    pub(super) async fn get(&self, group: &str, resource: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, group, resource, Bytes::new()).await
    }

    /// Applies a JSON merge patch.
    pub(super) async fn patch(&self, group: &str, resource: &str, patch: &Value) -> anyhow::Result<()> {
        self.call(Method::PATCH, group, resource, patch.to_string().into()).await.map(drop)
    }

    async fn call(&self, method: Method, group: &str, resource: &str, body: Bytes) -> anyhow::Result<Value> {
        let outcome = timeout(CALL_MAX, self.send(method, group, resource, body)).await;
        outcome.map_err(|_| anyhow!("the API server did not respond"))?.map_err(anyhow::Error::msg)
    }

    async fn send(
        &self,
        method: Method,
        group: &str,
        resource: &str,
        body: Bytes,
    ) -> Result<Value, CallError> {
        // The kubelet rotates these files, so every call reads them again.
        let (namespace, token) = (read("namespace").await?, read("token").await?);
        let request = Request::builder()
            .method(method)
            .uri(format!("https://kubernetes.default.svc/{group}/namespaces/{}/{resource}", namespace.trim()))
            .header(USER_AGENT, concat!("muxd/", env!("CARGO_PKG_VERSION")))
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .header(CONTENT_TYPE, "application/merge-patch+json")
            .body(Full::new(body))?;
        let (tls, name) = (connector(&read("ca.crt").await?)?, ServerName::try_from(self.host.clone())?);
        let address = (self.host.clone(), self.port);
        let client = http_client(move |_| {
            let (tls, name, tcp) = (tls.clone(), name.clone(), TcpStream::connect(address.clone()));
            async move { Ok(Box::new(tls.connect(name, tcp.await?).await?) as Box<dyn ByteStream>) }
        });
        let (head, body) = client.request(request).await.map_err(|error| cause(&error))?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        let body = serde_json::from_slice::<Value>(&body);
        if !head.status.is_success() {
            let message = body.as_ref().ok().and_then(|body| body["message"].as_str());
            return Err(format!("{}: {}", head.status, message.unwrap_or("no message")).into());
        }
        Ok(body?)
    }
}

// The error has no context chain, because a `CallError` would show only the outermost context.
async fn read(file: &str) -> anyhow::Result<String> {
    let path = format!("{SERVICE_ACCOUNT}/{file}");
    tokio::fs::read_to_string(&path).await.map_err(|error| anyhow!("{path}: {error}"))
}

/// Also accepts a server certificate that is itself in `authorities`, as kubectl does. Small clusters use one.
fn connector(authorities: &str) -> Result<TlsConnector, CallError> {
    let mut config = PinnedCertificates::from_pem(authorities.as_bytes())?.client_config()?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}
