//! Proxies next to real nodes, and a second interceptor that shares a proxy with the cluster.

use super::{Cln, Lnd, wait_until};
use mux_proto::routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction};
use mux_testbed::cluster::{Executable, ProcessPlacement, ProxyProcess, fetch};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;

/// Starts a proxy and waits until it holds LND's interceptor slot.
pub async fn start(executable: &Executable, dir: &Path, lnd: &Lnd) -> ProxyProcess {
    start_with(executable, dir, lnd, &lnd.macaroon_file()).await
}

/// Like [`start`], with another macaroon than the admin's.
pub async fn start_with(executable: &Executable, dir: &Path, lnd: &Lnd, macaroon: &Path) -> ProxyProcess {
    let proxy = launch(executable, dir, lnd, macaroon);
    wait_attached(&proxy).await;
    proxy
}

/// Like [`start_with`], without waiting.
pub fn launch(executable: &Executable, dir: &Path, lnd: &Lnd, macaroon: &Path) -> ProxyProcess {
    let own = lnd.endpoint(macaroon);
    // The firewall's state directory is next to the configuration file, so each proxy needs its own directory.
    let dir = dir.join(lnd.name);
    ProxyProcess::start(executable, (&ProcessPlacement::here(), &dir), &own, 1).unwrap()
}

/// Starts a proxy and waits until it has reached CLN's plugin.
pub async fn start_for_cln(executable: &Executable, dir: &Path, cln: &Cln) -> ProxyProcess {
    let (place, dir, socket) = (ProcessPlacement::here(), dir.join(cln.name), cln.dir.join("mux.sock"));
    let proxy = ProxyProcess::start_for_cln(executable, &place, &dir, cln.name, &socket).await.unwrap();
    wait_attached(&proxy).await;
    proxy
}

pub async fn wait_attached(proxy: &ProxyProcess) {
    wait_until("the proxy is attached to LND", || async {
        fetch(proxy.metrics, "/readyz").await.ok()?.starts_with(b"HTTP/1.1 200").then_some(())
    })
    .await;
}

/// An interceptor that fails forwarded HTLCs above an amount limit.
pub struct Firewall {
    passed: Arc<AtomicUsize>,
    refused: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Firewall {
    /// Connects to the proxy as if it were LND.
    pub async fn start(proxy: &ProxyProcess, lnd: &Lnd, most_msat: u64) -> Self {
        let client = lnd.client_at(proxy.interceptors[0]);
        let (answers, queued) = mpsc::channel(64);
        let mut deliveries = client.intercept(ReceiverStream::new(queued)).await.unwrap();
        let (passed, refused) = (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let (passes, refuses) = (Arc::clone(&passed), Arc::clone(&refused));
        let task = tokio::spawn(async move {
            while let Ok(Some(intercepted)) = deliveries.message().await {
                let (action, count) = if intercepted.outgoing_amount_msat > most_msat {
                    (ResolveHoldForwardAction::Fail, &refuses)
                } else {
                    (ResolveHoldForwardAction::Resume, &passes)
                };
                count.fetch_add(1, Ordering::Relaxed);
                let answer = ForwardHtlcInterceptResponse {
                    incoming_circuit_key: intercepted.incoming_circuit_key,
                    action: action.into(),
                    ..ForwardHtlcInterceptResponse::default()
                };
                answers.send(answer).await.unwrap();
            }
        });
        Self { passed, refused, task }
    }

    /// Returns the numbers of resumed and of failed HTLCs.
    pub fn counts(&self) -> (usize, usize) {
        (self.passed.load(Ordering::Relaxed), self.refused.load(Ordering::Relaxed))
    }
}

impl Drop for Firewall {
    fn drop(&mut self) {
        self.task.abort();
    }
}
