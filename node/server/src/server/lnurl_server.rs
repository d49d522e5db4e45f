//! The listener for Lightning addresses. It opens once the cluster has a domain.

use super::HttpServer;
use super::run::{RunError, bind};
use mux_raft::clock::Clock;
use muxd_replica::lnurl::{self, Issuer, Payees};
use muxd_setup::config::Config;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The connection limit of the listener, which a reverse proxy forwards wallets' requests to.
const WALLETS_MAX: usize = 128;

const NO_PORT: &str = "this replica serves no Lightning addresses: give lnurl.listen a free port";

pub(super) struct LnurlServer {
    address: SocketAddr,
    payees: Payees,
    issuer: Arc<dyn Issuer>,
    clock: Arc<dyn Clock>,
    server: Option<HttpServer>,
    has_warned: bool,
}

impl LnurlServer {
    /// Binds the port if the configuration has a domain. Only configured names make a failure fatal, because the
    /// port may stay unused without them.
    pub(super) async fn bind_if_configured(config: &Config) -> Result<Option<TcpListener>, RunError> {
        let payees = config.payees();
        if payees.domain().is_none() {
            return Ok(None);
        }
        match bind("lnurl.listen", config.lnurl.listen).await {
            Err(error) if payees.is_empty() => {
                tracing::warn!(%error, "{NO_PORT}");
                Ok(None)
            }
            bound => bound.map(Some),
        }
    }

    pub(super) fn new(config: &Config, issuer: Arc<dyn Issuer>, clock: Arc<dyn Clock>) -> Self {
        Self {
            address: config.lnurl.listen,
            payees: config.payees(),
            issuer,
            clock,
            server: None,
            has_warned: false,
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        self.server.is_some()
    }

    pub(super) fn serve(&mut self, listener: Option<TcpListener>) -> io::Result<()> {
        let Some(listener) = listener else { return Ok(()) };
        let address = listener.local_addr()?;
        let pages = lnurl::router(self.payees.clone(), Arc::clone(&self.issuer), Arc::clone(&self.clock));
        self.server = Some(HttpServer::start_as(("lnurl", WALLETS_MAX), listener, pages)?);
        tracing::info!(%address, domain = self.payees.domain(), "serving Lightning addresses");
        Ok(())
    }

    /// Binds the port and serves it. Warns only of the first failure, because the caller repeats the attempt.
    pub(super) async fn try_to_serve(&mut self) {
        let served = mux_raft::network::listen(self.address, false)
            .and_then(TcpListener::from_std)
            .and_then(|listener| self.serve(Some(listener)));
        if let Err(error) = served
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, address = %self.address, "{NO_PORT}");
        }
    }

    pub(super) fn into_server(self) -> Option<HttpServer> {
        self.server
    }
}
