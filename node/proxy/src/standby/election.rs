//! How a starting process or a standby becomes the active proxy.

use super::monitor::{send_byte, until_exit};
use super::{ParentProcess, StandbyMode, is_same_user, message, socket_name, socket_path};
use crate::run::{BoundListeners, local_lnd};
use crate::{Proxy, ProxyConfig, ProxyError};
use metrics_exporter_prometheus::PrometheusHandle;
use muxd_front_node::{LndClient, LndError, LocalLnd};
use rustix::net::{SendFlags, send};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

/// How long to retry binding the ports while no active proxy answers, before concluding that another program uses them.
/// Retries are needed because a process opens and closes its sockets one by one.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY: Duration = Duration::from_millis(1);

/// How often a standby checks its connection to LND.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the proxy, after waiting as a standby if another process is active.
///
/// Returns `None` to a spawned standby that is no longer needed because a third process has replaced its parent. If this
/// process is waiting to replace an active proxy that no service manager tracks, dropping the future stops that proxy.
pub async fn become_active(
    config: &ProxyConfig,
    metrics: PrometheusHandle,
    mode: StandbyMode,
    parent: Option<&ParentProcess>,
) -> Result<Option<Proxy>, ProxyError> {
    let first = config.listeners().next().map_or(config.metrics.listen, |(_, address)| address);
    let name = parent.map_or_else(|| socket_name(first), |parent| parent.socket.clone());
    let is_standby = parent.is_some() || mode == StandbyMode::Peer;
    let mut lnd = ReadyLndConnection { lnd: local_lnd(config)?, client: None };
    let mut is_takeover = parent.is_some();
    let mut since = Instant::now();
    let listeners = loop {
        // A standby has no time limit, because a stalled active process can keep the ports indefinitely.
        let limit = if is_standby { Duration::MAX } else { BIND_TIMEOUT };
        if let Ok(Some((mut active, greeting))) = timeout(limit, connect(&name)).await {
            let pid = active.peer_cred().ok().and_then(|peer| peer.pid());
            if parent.is_some_and(|parent| pid != Some(parent.pid)) {
                return Ok(None);
            }
            if is_standby {
                is_takeover = true;
                stand_by(&active, &mut lnd).await;
            } else if greeting == message::ORPHANED {
                replace_orphan(&mut active, &mut lnd).await;
            } else {
                break BoundListeners::bind(config, false)?;
            }
            since = Instant::now();
        }
        match BoundListeners::bind(config, false) {
            Err(ProxyError::Listen(_, error))
                if error.kind() == ErrorKind::AddrInUse && since.elapsed() < BIND_TIMEOUT =>
            {
                sleep(BIND_RETRY).await;
            }
            bound => break bound?,
        }
    };
    let proxy = Proxy::start_on(listeners, config, metrics, (lnd.lnd, lnd.client))?;
    if is_takeover {
        tracing::warn!(pid = std::process::id(), "the active proxy exited, and its standby has taken over");
    }
    Ok(Some(proxy))
}

/// Connects to the active process, if there is one, and reads its greeting.
async fn connect(name: &str) -> Option<(UnixStream, u8)> {
    let mut stream = UnixStream::connect(socket_path(name)).await.ok().filter(is_same_user)?;
    let greeting = stream.read_u8().await.ok()?;
    Some((stream, greeting))
}

/// Keeps the connection to LND warm until the active process exits.
async fn stand_by(active: &UnixStream, lnd: &mut ReadyLndConnection) {
    tracing::info!(pid = std::process::id(), "waiting as the standby");
    let report = async {
        let mut is_logged = false;
        loop {
            match lnd.refresh().await {
                Ok(()) => is_logged = false,
                // Log only errors that need an operator. The active process already logs LND outages, but it may use a
                // different macaroon or certificate.
                Err(LndError::Refused(error)) if !is_logged => {
                    tracing::warn!(%error, "the standby cannot use LND");
                    is_logged = true;
                }
                Err(_) => {}
            }
            let state = if lnd.client.is_some() { message::WARM } else { message::COLD };
            // `until_exit` notices a closed socket.
            let _ = send_byte(active, state).await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = until_exit(active) => {}
        () = report => {}
    }
}

/// Makes an active proxy that no service manager tracks (an orphan) exit once this process can use LND. The service
/// manager started this process, and can stop and reload only this one.
async fn replace_orphan(active: &mut UnixStream, lnd: &mut ReadyLndConnection) {
    let orphan = StepDownOnDrop(active);
    if let Err(error) = lnd.refresh().await {
        tracing::warn!(
            %error,
            "cannot use LND yet, so the running proxy stays active; check that LND runs, and [lnd] in the configuration"
        );
    }
    while lnd.client.is_none() {
        if let Ok(Err(_)) = timeout(CHECK_INTERVAL, orphan.0.read_u8()).await {
            return;
        }
        let _ = lnd.refresh().await;
    }
    drop(orphan);
    while active.read_u8().await.is_ok() {}
}

/// A guard that tells the orphaned proxy to exit when it is dropped, even if SIGTERM cancels the wait for LND. The
/// service manager cannot stop the orphan, because it knows only this process.
struct StepDownOnDrop<'a>(&'a mut UnixStream);

impl Drop for StepDownOnDrop<'_> {
    fn drop(&mut self) {
        // The send buffer is empty, so this fails only if the orphan has exited.
        let _ = send(&*self.0, &[message::STEP_DOWN], SendFlags::NOSIGNAL);
    }
}

/// A connection on which the interceptor stream can be opened without further checks.
struct ReadyLndConnection {
    lnd: LocalLnd,
    client: Option<LndClient>,
}

impl ReadyLndConnection {
    /// Reconnects, and reads the macaroon file again, if the connection is lost or LND has revoked the macaroon.
    async fn refresh(&mut self) -> Result<(), LndError> {
        if let Some(client) = &self.client
            && client.accepts_macaroon().await.is_ok()
        {
            return Ok(());
        }
        self.client = None;
        self.client = Some(self.lnd.connect_authorized().await?);
        Ok(())
    }
}
