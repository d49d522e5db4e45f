//! A minimal simulated network. After a short delay, a call goes directly to the target replica's services. Breaking a
//! connection terminates its calls at both ends.

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use mux_raft::network::{CallerId, ChannelError, PeerChannel, PeerNetwork, TrafficClass};
use mux_raft::types::ReplicaId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{ConnectError, Status};
use tower::Service;

/// The one-way latency.
const LATENCY: Duration = Duration::from_millis(1);

/// The RPCs that versions before feature level 4 do not implement.
const NEW_CALLS: [&str; 2] = ["/Stay", "/LostLeader"];

/// The state of the simulated network. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedNetwork {
    /// The open connections, by source replica and target address.
    connections: Arc<Mutex<BTreeMap<(ReplicaId, String), CancellationToken>>>,
    /// Whether new connections are refused, by source replica and target address.
    refused: Arc<Mutex<BTreeMap<(ReplicaId, String), bool>>>,
    dead: Arc<Mutex<BTreeSet<ReplicaId>>>,
    /// The replicas whose traffic is dropped, with their addresses.
    silenced: Arc<Mutex<BTreeMap<ReplicaId, String>>>,
    /// The replicas that run an older version, with their addresses.
    old: Arc<Mutex<BTreeMap<ReplicaId, String>>>,
    listening: Arc<Mutex<BTreeMap<String, Routes>>>,
    calls: Arc<AtomicU64>,
    standing_delays: Arc<Mutex<BTreeMap<String, Duration>>>,
}

impl SimulatedNetwork {
    pub(crate) fn listen(&self, address: &str, routes: Routes) {
        self.listening.lock().insert(address.to_owned(), routes);
    }

    pub(crate) fn hang_up(&self, address: &str) {
        self.listening.lock().remove(address);
    }

    /// Breaks the connections from a replica to an address. The next call reconnects.
    pub(crate) fn break_connections(&self, from: ReplicaId, address: &str) {
        let broken = self.connections.lock().remove(&(from, address.to_owned()));
        broken.inspect(CancellationToken::cancel);
    }

    /// Sets whether new connections from a replica to an address are refused.
    pub(crate) fn refuse(&self, from: ReplicaId, address: &str, refuse: bool) {
        self.refused.lock().insert((from, address.to_owned()), refuse);
    }

    /// Simulates a killed process: the replica can no longer send or receive anything.
    pub(crate) fn kill(&self, id: ReplicaId, address: &str) {
        self.hang_up(address);
        self.dead.lock().insert(id);
        let mut connections = self.connections.lock();
        connections.retain(|(from, to), connection| {
            let ends = *from == id || to == address;
            if ends {
                connection.cancel();
            }
            !ends
        });
    }

    /// Drops all traffic of a replica for good, without closing its connections.
    pub(crate) fn silence(&self, id: ReplicaId, address: &str) {
        self.silenced.lock().insert(id, address.to_owned());
    }

    /// Lets a killed replica send again.
    pub(crate) fn revive(&self, id: ReplicaId) {
        self.dead.lock().remove(&id);
    }

    /// Sets whether a replica behaves like a version before feature level 4.
    pub(crate) fn set_old(&self, id: ReplicaId, address: &str, old: bool) {
        let mut all = self.old.lock();
        if old {
            all.insert(id, address.to_owned())
        } else {
            all.remove(&id)
        };
    }

    fn connection(&self, from: ReplicaId, address: &str) -> CancellationToken {
        self.connections.lock().entry((from, address.to_owned())).or_default().clone()
    }

    /// Returns the number of calls so far. A stream counts as one call.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Delays all further `Standing` calls, which query a replica's status, to an address by `take`.
    pub(crate) fn slow_standings(&self, address: &str, take: Duration) {
        self.standing_delays.lock().insert(address.to_owned(), take);
    }

    pub(crate) fn net_of(&self, me: ReplicaId) -> Arc<dyn PeerNetwork> {
        Arc::new(ChannelFactory { me, net: self.clone() })
    }
}

#[derive(Debug)]
struct ChannelFactory {
    me: ReplicaId,
    net: SimulatedNetwork,
}

impl PeerNetwork for ChannelFactory {
    fn channel(&self, _target: ReplicaId, address: &str, _lane: TrafficClass) -> Result<PeerChannel, Status> {
        let wire = SimulatedChannel { me: self.me, address: address.to_owned(), net: self.net.clone() };
        Ok(PeerChannel::new(wire))
    }
}

#[derive(Clone)]
struct SimulatedChannel {
    me: ReplicaId,
    address: String,
    net: SimulatedNetwork,
}

impl SimulatedChannel {
    fn is_silenced(&self) -> bool {
        self.net.silenced.lock().iter().any(|(id, address)| *id == self.me || *address == self.address)
    }
}

impl Service<http::Request<Body>> for SimulatedChannel {
    type Response = http::Response<Body>;
    type Error = ChannelError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        request.extensions_mut().insert(CallerId(self.me));
        let this = self.clone();
        Box::pin(async move {
            if this.is_silenced() {
                return std::future::pending().await;
            }
            let Self { me, address, net } = this.clone();
            let refused = || ChannelError::new(ConnectError("connection refused".into()));
            let connection = net.connection(me, &address);
            let broken = connection.clone().cancelled_owned();
            tokio::select! {
                biased;
                () = broken => Err(ChannelError::new(Status::unavailable("the connection broke"))),
                response = net.carry(me, &address, request.map(|body| BreakableBody::over(&this, &connection, body))) => {
                    let response = response.ok_or_else(refused)?;
                    Ok(response.map(|body| BreakableBody::over(&this, &connection, body)))
                }
            }
        })
    }
}

impl SimulatedNetwork {
    /// Delivers a request to the listener at `address` and returns its response, or `None` if the connection is
    /// refused.
    async fn carry(
        &self,
        from: ReplicaId,
        address: &str,
        request: http::Request<Body>,
    ) -> Option<http::Response<Body>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let path = request.uri().path();
        let slow = self.standing_delays.lock().get(address).copied().filter(|_| path.ends_with("/Standing"));
        tokio::time::sleep(LATENCY + slow.unwrap_or_default()).await;
        let refused = self.refused.lock().get(&(from, address.to_owned())) == Some(&true);
        if refused || self.dead.lock().contains(&from) {
            return None;
        }
        let mut routes = self.listening.lock().get(address).cloned()?;
        let old = self.old.lock().iter().any(|(id, at)| *id == from || at == address);
        let known = !old || !NEW_CALLS.iter().any(|call| path.ends_with(call));
        let response = if known {
            let Ok(response) = routes.call(request).await;
            response
        } else {
            Status::unimplemented("").into_http()
        };
        tokio::time::sleep(LATENCY).await;
        Some(response)
    }
}

/// An HTTP body that fails when its connection breaks.
struct BreakableBody {
    body: Body,
    channel: SimulatedChannel,
    broken: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl BreakableBody {
    fn over(channel: &SimulatedChannel, connection: &CancellationToken, body: Body) -> Body {
        Body::new(Self {
            body,
            channel: channel.clone(),
            broken: Box::pin(connection.clone().cancelled_owned()),
        })
    }
}

impl http_body::Body for BreakableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.broken.as_mut().poll(context).is_ready() {
            return Poll::Ready(Some(Err(Status::unavailable("the connection broke"))));
        }
        if self.channel.is_silenced() {
            return Poll::Pending;
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
