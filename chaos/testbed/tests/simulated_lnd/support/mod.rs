//! A client for the simulated LND that pins the node's certificate and sends its macaroon.

#![allow(dead_code, unreachable_pub)] // shared test code

use std::{net::SocketAddr, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use mux_proto::{
    lndsim::v1::{self as ctl, control_client::ControlClient},
    routerrpc::{self, ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse},
};
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_front_node::PinnedCertificates;
use rustls::pki_types::ServerName;
use sha2::{Digest as _, Sha256};
use tokio::{net::TcpStream, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Status, Streaming,
    metadata::MetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

/// Default timeout when waiting for a condition.
pub const SOON: Duration = Duration::from_secs(10);

/// Opens a TLS channel to `addr` that trusts only the given certificate.
pub async fn channel_to(addr: SocketAddr, cert_pem: &str) -> Channel {
    try_channel_to(addr, cert_pem).await.unwrap()
}

pub async fn try_channel_to(addr: SocketAddr, cert_pem: &str) -> Result<Channel, tonic::transport::Error> {
    let config = PinnedCertificates::from_pem(cert_pem.as_bytes()).unwrap().client_config().unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let dial = tower::service_fn(move |_: http::Uri| {
        let connector = connector.clone();
        async move {
            let tcp = TcpStream::connect(addr).await?;
            let name = ServerName::try_from("localhost").unwrap();
            Ok::<_, std::io::Error>(TokioIo::new(connector.connect(name, tcp).await?))
        }
    });
    Endpoint::from_static("http://localhost").connect_with_connector(dial).await
}

/// A gRPC interceptor that adds the macaroon, if any, to each request.
#[derive(Clone)]
pub struct WithMacaroon(pub Option<String>);

impl Interceptor for WithMacaroon {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(macaroon) = &self.0 {
            request.metadata_mut().insert("macaroon", MetadataValue::try_from(macaroon).unwrap());
        }
        Ok(request)
    }
}

pub type AuthenticatedChannel = InterceptedService<Channel, WithMacaroon>;

pub fn macaroon(running: &RunningNode) -> String {
    hex::encode(std::fs::read(&running.ready().macaroon).unwrap())
}

/// Opens a new connection with the admin macaroon.
pub async fn connect(running: &RunningNode) -> AuthenticatedChannel {
    connect_via(running.grpc_addr(), running).await
}

/// Like [`connect`], through the proxy or relay at `addr`.
pub async fn connect_via(addr: SocketAddr, running: &RunningNode) -> AuthenticatedChannel {
    let channel = channel_to(addr, &running.tls_cert_pem()).await;
    InterceptedService::new(channel, WithMacaroon(Some(macaroon(running))))
}

pub async fn control(running: &RunningNode) -> ControlClient<Channel> {
    ControlClient::connect(running.control_url()).await.unwrap()
}

/// An interceptor's stream, opened without waiting for response headers.
pub struct InterceptorStream {
    pub answers: mpsc::Sender<ForwardHtlcInterceptResponse>,
    pub opening: tokio::task::JoinHandle<Result<Streaming<ForwardHtlcInterceptRequest>, Status>>,
    stream: Option<Streaming<ForwardHtlcInterceptRequest>>,
}

pub fn intercept(channel: &AuthenticatedChannel) -> InterceptorStream {
    let mut router = routerrpc::router_client::RouterClient::new(channel.clone());
    let (answers, receiver) = mpsc::channel(64);
    let opening = tokio::spawn(async move {
        router.htlc_interceptor(ReceiverStream::new(receiver)).await.map(tonic::Response::into_inner)
    });
    InterceptorStream { answers, opening, stream: None }
}

/// Opens an interceptor stream and waits until it holds the node's interceptor slot.
pub async fn take_slot(node: &RunningNode, channel: &AuthenticatedChannel) -> InterceptorStream {
    let stream = intercept(channel);
    wait(node, |state| state.interceptor_connected).await;
    stream
}

pub async fn start_intercepted(config: Config) -> (RunningNode, InterceptorStream) {
    let node = Server::start(config).await.unwrap();
    let stream = take_slot(&node, &connect(&node).await).await;
    (node, stream)
}

impl InterceptorStream {
    /// Returns the next intercepted HTLC, or the status with which the stream closed.
    pub async fn next(&mut self) -> Result<ForwardHtlcInterceptRequest, Status> {
        let next = async {
            if self.stream.is_none() {
                self.stream = Some((&mut self.opening).await.unwrap()?);
            }
            let stream = self.stream.as_mut().unwrap();
            stream.message().await?.ok_or_else(|| Status::ok("end of stream"))
        };
        tokio::time::timeout(SOON, next).await.expect("timed out waiting for an intercepted HTLC")
    }

    pub async fn settle(&self, intercepted: &ForwardHtlcInterceptRequest, preimage: [u8; 32]) {
        let answer = ForwardHtlcInterceptResponse {
            incoming_circuit_key: intercepted.incoming_circuit_key,
            preimage: preimage.to_vec().into(),
            ..ForwardHtlcInterceptResponse::default()
        };
        self.answers.send(answer).await.unwrap();
    }
}

/// Waits until the node's state satisfies `condition`.
pub async fn wait(running: &RunningNode, mut condition: impl FnMut(&ctl::GetStateResponse) -> bool) {
    let reached = running.wait_for(|core| condition(&core.state()));
    tokio::time::timeout(SOON, reached).await.expect("the node did not reach the expected state");
}

pub fn preimage(n: u8) -> [u8; 32] {
    [n; 32]
}

/// Builds an HTLC to a virtual scid. The [`preimage`] with the same `n` settles it.
pub fn htlc(n: u8, height: u32) -> ctl::AddHtlcRequest {
    ctl::AddHtlcRequest {
        chan_id: 0,
        payment_hash: Sha256::digest(preimage(n)).to_vec().into(),
        incoming_amount_msat: 1_001_000,
        outgoing_amount_msat: 1_000_000,
        incoming_expiry: height + 160,
        outgoing_expiry: height + 80,
        outgoing_requested_chan_id: 0x00a0_0000_0000_0000,
        onion_blob: vec![0; 1366].into(),
        ..ctl::AddHtlcRequest::default()
    }
}
