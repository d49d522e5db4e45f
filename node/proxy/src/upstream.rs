//! One client's connection to LND, and the check that LND requires macaroons on that connection.

use mux_proto::lnrpc::ListMacaroonIDsRequest;
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_raft_io::PeerChannel;
use muxd_front_node::{LndListener, PROXY, Refusal, are_macaroons_disabled, is_macaroon_missing};
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to LND that never reconnects, because a restarted LND may no longer require macaroons.
#[derive(Clone)]
pub(super) struct UpstreamConnection {
    pub(super) channel: PeerChannel,
    closed: CancellationToken,
    checks_macaroons: Arc<OnceCell<()>>,
}

impl UpstreamConnection {
    pub(super) async fn connect(lnd: &dyn LndListener) -> Result<Self, Status> {
        let (channel, closed) = lnd.connect_once().await.map_err(unreachable)?;
        Ok(Self { channel, closed, checks_macaroons: Arc::default() })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.closed.is_cancelled()
    }

    /// Checks that LND requires macaroons, by sending a call without one. A success is cached for this connection.
    pub(super) async fn require_macaroons(&self) -> Result<(), Status> {
        self.checks_macaroons.get_or_try_init(|| self.probe()).await.copied()
    }

    async fn probe(&self) -> Result<(), Status> {
        let mut request = Request::new(ListMacaroonIDsRequest {});
        // This header stops an endless loop of probes if lnd.address points to a proxy.
        request.metadata_mut().insert(PROXY, MetadataValue::from_static("passed"));
        let mut client = LightningClient::new(self.channel.clone());
        match timeout(PROBE_TIMEOUT, client.list_macaroon_i_ds(request)).await.map_err(unreachable)? {
            Err(status) if is_macaroon_missing(&status) => Ok(()),
            Err(status) if status.source().is_some() => Err(unreachable(status.message())),
            // LND is locked or starting. Return its error, which the client's own call would get too.
            Err(status) if !are_macaroons_disabled(&status) => Err(status),
            _ => Err(Status::failed_precondition(Refusal::NoMacaroons.to_string())),
        }
    }
}

fn unreachable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("the proxy cannot reach its Lightning node: {error}"))
}
