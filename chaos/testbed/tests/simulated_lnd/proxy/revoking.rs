//! A gRPC relay that adds macaroon revocation to the simulated LND.

use crate::support::{SOON, channel_to};
use axum::extract::Request;
use axum::response::IntoResponse as _;
use mux_raft::network::{ConnectionLimiter, ServerTls, tls_incoming_until};
use mux_testbed::lndsim::RunningNode;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Server;
use tower::ServiceExt as _;

const REVOKED: &str = "cannot retrieve macaroon: cannot get macaroon: root key with id 7 doesn't exist";

/// A relay in front of the simulated LND. It serves until the test's runtime shuts down.
pub(super) struct RevokingLnd {
    pub(super) address: SocketAddr,
    revoked: Arc<OnceLock<String>>,
}

impl RevokingLnd {
    pub(super) async fn start(node: &RunningNode) -> Self {
        let lnd = channel_to(node.grpc_addr(), &node.tls_cert_pem()).await;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let this = Self { address: listener.local_addr().unwrap(), revoked: Arc::default() };
        let revoked = Arc::clone(&this.revoked);
        let relay = axum::Router::new().fallback(move |request: Request| async move {
            let macaroon = request.headers().get("macaroon");
            if macaroon.zip(revoked.get()).is_some_and(|(macaroon, revoked)| macaroon == revoked) {
                return Status::unknown(REVOKED).into_http::<Body>().into_response();
            }
            lnd.oneshot(request.map(Body::new)).await.unwrap().into_response()
        });
        let key = std::fs::read_to_string(node.ready().tls_cert.with_file_name("tls.key")).unwrap();
        let tls = ServerTls::new(node.tls_cert_pem().as_ref(), key.as_ref(), None).unwrap();
        let connections = ConnectionLimiter::new("api", 100, Duration::from_secs(600));
        let incoming = tls_incoming_until(listener, tls, connections, SOON, std::future::pending(), SOON);
        tokio::spawn(Server::builder().add_routes(relay.into()).serve_with_incoming(incoming));
        this
    }

    /// Like `lncli deletemacaroonid`: new calls with this macaroon fail, and open streams continue.
    pub(super) fn revoke(&self, macaroon: &[u8]) {
        self.revoked.set(hex::encode(macaroon)).unwrap();
    }
}
