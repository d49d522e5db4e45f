//! What stands beside a node: a proxy, and somebody who intercepts there, too.

use super::net::SimLnds;
use crate::sim::net::Port;
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction};
use mux_raft::network::PeerChannel;
use muxd::keys::is_virtual_scid;
use muxd::lnd::{EndpointConfig, LndNet as _};
use muxd::proxy::{Interceptor, Service, Side};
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

/// HTLCs of others that it has seen: channel and number.
pub(super) type Seen = Arc<Mutex<BTreeSet<(u64, u64)>>>;

/// Listeners of a proxy, for replicas and for the other one.
pub(super) struct Listeners {
    pub(super) cluster: String,
    pub(super) other: String,
}

/// Starts a proxy beside the node at this address. It ends with the process.
pub(super) fn start(port: &Port, lnd: &str, macaroon: Vec<u8>, listeners: &Listeners, seen: Seen) {
    let header = hex::encode(&macaroon);
    let file = PathBuf::from("proxy.macaroon");
    let net = SimLnds::new(port.clone(), Arc::new([(file.clone(), macaroon)].into()));
    let at = |address: &str| EndpointConfig { address: address.to_owned(), tls_cert: PathBuf::new().into() };
    let nowhere = SocketAddr::from(([192, 0, 2, 1], 1));
    let other = Interceptor { name: "other".into(), listen: nowhere, answer_within_ms: None };
    let proxy = Service::beside(Arc::new(net.clone()), &at(lnd), file, &[other], CancellationToken::new());
    port.listen(&listeners.cluster, proxy.routes(Side::Cluster), Arc::new(|_, _| ()));
    port.listen(&listeners.other, proxy.routes(Side::Interceptor(0)), Arc::new(|_, _| ()));
    let listener = net.listener(&at(&listeners.other));
    tokio::spawn(async move {
        loop {
            if let Ok(channel) = listener.connect().await {
                // Its stream ends with LND's, and whenever the proxy is not there yet.
                let _ = intercept(channel, &header, &seen).await;
            }
            sleep(RETRY).await;
        }
    });
}

/// Lets every HTLC pass, and wants to fail it when it comes again: then it may have been sent on, and only LND may end it.
async fn intercept(channel: PeerChannel, macaroon: &str, seen: &Seen) -> Result<(), Status> {
    let (answers, queued) = mpsc::channel(1_024);
    let mut request = Request::new(ReceiverStream::new(queued));
    request.metadata_mut().insert("macaroon", macaroon.parse().expect("hexadecimal"));
    let mut offers = RouterClient::new(channel).htlc_interceptor(request).await?.into_inner();
    while let Some(offer) = offers.message().await? {
        let is_on_chain = u32::try_from(offer.auto_fail_height) == Ok(offer.incoming_expiry);
        let Some(key) = offer.incoming_circuit_key.filter(|_| !is_on_chain) else { continue };
        assert!(!is_virtual_scid(offer.outgoing_requested_chan_id), "an HTLC of the cluster's: {offer:?}");
        let is_new = seen.lock().insert((key.chan_id, key.htlc_id));
        let action = if is_new { ResolveHoldForwardAction::Resume } else { ResolveHoldForwardAction::Fail };
        let answer = ForwardHtlcInterceptResponse {
            incoming_circuit_key: offer.incoming_circuit_key,
            action: action.into(),
            ..ForwardHtlcInterceptResponse::default()
        };
        if answers.send(answer).await.is_err() {
            break;
        }
    }
    Ok(())
}
