use super::config::EndpointConfig;
use super::error::LndError;
use mux_raft_io::PeerChannel;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The transport to front nodes. Production uses TCP, TLS and macaroon files; the simulation has its own
/// implementation.
#[async_trait::async_trait]
pub trait LndNet: fmt::Debug + Send + Sync + 'static {
    /// Creates the connector for one endpoint. The caller keeps it for all connections to that endpoint.
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener>;

    /// Reads the configured macaroon file. Called for every connection.
    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>>;
}

/// A client-side connector for one of LND's gRPC listeners.
#[async_trait::async_trait]
pub trait LndListener: Send + Sync {
    /// Connects without checking LND's identity or state. The channel may reconnect automatically.
    ///
    /// # Errors
    /// [`LndError::Unreachable`], or [`LndError::Refused`] for a certificate problem.
    async fn connect(&self) -> Result<PeerChannel, LndError>;

    /// Connects for a caller that must notice a restart of LND. Over TLS, the channel never reconnects, and the token is cancelled
    /// when the connection closes. The default, for simulated networks, is [`Self::connect`] and a token that is never cancelled.
    async fn connect_once(&self) -> Result<(PeerChannel, CancellationToken), LndError> {
        Ok((self.connect().await?, CancellationToken::new()))
    }

    /// Returns the certificates that were trusted for the last connection. Together with the address, they identify a
    /// node that was verified earlier.
    fn trusted(&self) -> Vec<u8> {
        Vec::new()
    }
}
