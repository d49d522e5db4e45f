use super::config::EndpointConfig;
use super::error::LndError;
use mux_raft::network::PeerChannel;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// How a replica reaches front nodes. In production TCP with TLS, and macaroons in files; a simulation brings its own.
#[async_trait::async_trait]
pub trait LndNet: fmt::Debug + Send + Sync + 'static {
    /// One listener of a front node, for as long as somebody connects to it.
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener>;

    /// The macaroon that a configuration names by its file. Asked for at every connect.
    ///
    /// # Errors
    /// It cannot be read.
    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>>;
}

/// A listener of LND, as a client sees it.
#[async_trait::async_trait]
pub trait LndListener: Send + Sync {
    /// Connects, which says nothing yet of what LND is and does. A connection that breaks may come back by itself.
    ///
    /// # Errors
    /// [`LndError::Unreachable`], or refused because of the certificate.
    async fn connect(&self) -> Result<PeerChannel, LndError>;

    /// Connects for a caller that must notice a restart of LND. Over TLS, the channel never reconnects, and the token is cancelled
    /// when the connection closes. The default, for simulated networks, is [`Self::connect`] and a token that is never cancelled.
    ///
    /// # Errors
    /// As [`Self::connect`].
    async fn connect_once(&self) -> Result<(PeerChannel, CancellationToken), LndError> {
        Ok((self.connect().await?, CancellationToken::new()))
    }

    /// The certificates of which whoever was connected to last had one. By them, and by its address, a node is known again.
    fn trusted(&self) -> Vec<u8> {
        Vec::new()
    }
}
