//! The TLS configuration of the proxy's gRPC listeners, and its reloading.

use super::config::LndConfig;
use super::listener::ListenerKind;
use mux_raft_io::ServerTls;
use muxd_common::tls::{ApiTls, read_client_ca};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between checks for changed files. A join with LND's new certificate fails until it is loaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The contents of `lnd.tls_cert`, `lnd.tls_key` and `lnd.client_ca`.
struct TlsFiles {
    identity: ApiTls,
    client_ca: Option<Vec<u8>>,
}

impl TlsFiles {
    fn read(lnd: &LndConfig) -> anyhow::Result<Self> {
        let identity = ApiTls::read(&lnd.tls_cert, &lnd.tls_key).map_err(anyhow::Error::msg)?;
        Ok(Self { identity, client_ca: read_client_ca(lnd.client_ca.as_deref())? })
    }

    fn parts(&self) -> (&[u8], &[u8], Option<&[u8]>) {
        (&self.identity.cert, &self.identity.key, self.client_ca.as_deref())
    }
}

pub(super) struct ListenerTls {
    /// Requires a client certificate if `lnd.client_ca` is set.
    guarded: ServerTls,
    /// Never requires a client certificate.
    open: ServerTls,
    files: TlsFiles,
}

impl ListenerTls {
    pub(super) fn load(lnd: &LndConfig) -> anyhow::Result<Self> {
        let files = TlsFiles::read(lnd)?;
        let (cert, key, client_ca) = files.parts();
        Ok(Self {
            guarded: ServerTls::new(cert, key, client_ca).map_err(anyhow::Error::msg)?,
            open: ServerTls::new(cert, key, None).map_err(anyhow::Error::msg)?,
            files,
        })
    }

    /// Returns the configuration for one listener.
    pub(super) fn of(&self, kind: Option<ListenerKind>, address: SocketAddr) -> ServerTls {
        if is_exempt(kind, address) { self.open.clone() } else { self.guarded.clone() }
    }

    /// Reloads the files when they change. LND replaces an expired certificate, and clients then pin the new one.
    pub(super) async fn reload(mut self, lnd: LndConfig) {
        loop {
            sleep(RELOAD_INTERVAL).await;
            let lnd = lnd.clone();
            let Ok(Ok(found)) = tokio::task::spawn_blocking(move || TlsFiles::read(&lnd)).await else {
                continue;
            };
            if found.parts() == self.files.parts() {
                continue;
            }
            let (cert, key, client_ca) = found.parts();
            let what = if client_ca == self.files.parts().2 {
                "LND's new TLS certificate"
            } else {
                "the new lnd.client_ca"
            };
            match self.guarded.replace(cert, key, client_ca).and_then(|()| self.open.replace(cert, key, None))
            {
                Ok(()) => tracing::info!("loaded {what}, which new connections will use"),
                Err(why) => tracing::error!(why, "cannot use {what}; keeping the previous one"),
            }
            self.files = found;
        }
    }
}

/// Interceptors that were written for LND cannot present a certificate, so they may connect over loopback without one.
fn is_exempt(kind: Option<ListenerKind>, address: SocketAddr) -> bool {
    kind != Some(ListenerKind::Cluster) && address.ip().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interceptors_loopback_listener_needs_no_client_certificate() {
        let exempt = |kind, address: &str| is_exempt(Some(kind), address.parse().unwrap());
        assert!(exempt(ListenerKind::Interceptor(0), "127.0.0.1:1"));
        assert!(!exempt(ListenerKind::Interceptor(0), "0.0.0.0:1"));
        assert!(!exempt(ListenerKind::Cluster, "127.0.0.1:1"));
    }
}
