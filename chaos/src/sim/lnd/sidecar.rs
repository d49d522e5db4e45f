//! The sidecars of an LND node: a proxy, and a third-party interceptor that connects to the proxy.

use super::net::SimLndConnector;
use crate::sim::net::NetEndpoint;
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction};
use mux_raft::network::PeerChannel;
use muxd_cln::backend::ClnNet;
use muxd_front_node::{EndpointConfig, LndNet as _};
use muxd_lightning::keys::is_virtual_scid;
use muxd_proxy::{Interceptor, ListenerKind, MemoryJournalDisk, Service};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

const RETRY: Duration = Duration::from_millis(100);

/// The forwarded HTLCs that the third-party interceptor has seen, as (channel ID, HTLC ID).
pub(super) type SeenForwards = Arc<Mutex<BTreeSet<(u64, u64)>>>;

/// A proxy's listen addresses: one for replicas and one for the third-party interceptor.
pub(super) struct ProxyAddresses {
    pub(super) cluster: String,
    pub(super) other: String,
}

/// Starts a proxy for the node at address `lnd`. The proxy exits with the process of `port`.
pub(super) fn start(
    port: &NetEndpoint,
    lnd: &str,
    macaroon: Vec<u8>,
    listeners: &ProxyAddresses,
    seen: SeenForwards,
    receipts: MemoryJournalDisk,
) {
    let header = hex::encode(&macaroon);
    let file = PathBuf::from("proxy.macaroon");
    let net = SimLndConnector::new(port.clone(), Arc::new([(file.clone(), macaroon)].into()));
    let at = |address: &str| EndpointConfig { address: address.to_owned(), tls_cert: PathBuf::new().into() };
    let nowhere = SocketAddr::from(([192, 0, 2, 1], 1));
    let other = Interceptor { name: "other".into(), listen: nowhere, answer_within_ms: None };
    let proxy = Service::beside_with_journal(
        Arc::new(net.clone()),
        &at(lnd),
        file,
        &[other],
        receipts,
        CancellationToken::new(),
    );
    port.listen(&listeners.cluster, proxy.routes(ListenerKind::Cluster), Arc::new(|_, _| ()));
    port.listen(&listeners.other, proxy.routes(ListenerKind::Interceptor(0)), Arc::new(|_, _| ()));
    let listener = net.listener(&at(&listeners.other));
    tokio::spawn(async move {
        loop {
            if let Ok(channel) = listener.connect().await {
                // The stream fails when LND's stream closes, or if the proxy is not ready yet.
                let _ = intercept(channel, &header, &seen).await;
            }
            sleep(RETRY).await;
        }
    });
}

/// Starts a proxy for a Core Lightning node, which has no other interceptors.
pub(super) fn start_for_cln(
    port: &NetEndpoint,
    backend: ClnNet,
    listeners: &ProxyAddresses,
    receipts: MemoryJournalDisk,
) {
    let endpoint = EndpointConfig { address: "mux.sock".into(), tls_cert: PathBuf::new().into() };
    let proxy = Service::beside_with_journal(
        Arc::new(backend),
        &endpoint,
        PathBuf::new(),
        &[],
        receipts,
        CancellationToken::new(),
    );
    port.listen(&listeners.cluster, proxy.routes(ListenerKind::Cluster), Arc::new(|_, _| ()));
}

/// Runs a third-party interceptor that resumes each new HTLC and tries to fail each replayed one. Such a failure must
/// have no effect, because LND may already have forwarded the HTLC.
async fn intercept(channel: PeerChannel, macaroon: &str, seen: &SeenForwards) -> Result<(), Status> {
    let (answers, queued) = mpsc::channel(1_024);
    let mut request = Request::new(ReceiverStream::new(queued));
    request.metadata_mut().insert("macaroon", macaroon.parse().expect("the macaroon should be ASCII"));
    let mut htlcs = RouterClient::new(channel).htlc_interceptor(request).await?.into_inner();
    while let Some(htlc) = htlcs.message().await? {
        let is_on_chain = u32::try_from(htlc.auto_fail_height) == Ok(htlc.incoming_expiry);
        let Some(key) = htlc.incoming_circuit_key.filter(|_| !is_on_chain) else { continue };
        assert!(
            !is_virtual_scid(htlc.outgoing_requested_chan_id),
            "the proxy leaked an HTLC for the virtual node: {htlc:?}"
        );
        let is_new = seen.lock().insert((key.chan_id, key.htlc_id));
        let action = if is_new { ResolveHoldForwardAction::Resume } else { ResolveHoldForwardAction::Fail };
        let answer = ForwardHtlcInterceptResponse {
            incoming_circuit_key: htlc.incoming_circuit_key,
            action: action.into(),
            ..ForwardHtlcInterceptResponse::default()
        };
        if answers.send(answer).await.is_err() {
            break;
        }
    }
    Ok(())
}
