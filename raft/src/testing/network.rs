//! A minimal simulated network. After a short delay, a call goes directly to the target's services. Breaking a
//! connection terminates its calls at both ends.

use crate::network::{CallerId, ChannelError, PeerChannel, PeerNetwork, TrafficClass};
use crate::types::ReplicaId;
use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Sleep;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{ConnectError, Status};
use tower::Service as _;

/// The one-way latency.
const LATENCY: Duration = Duration::from_millis(1);

/// The state of the simulated network. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    /// The open connections, by source replica and target address.
    connections: Arc<Mutex<BTreeMap<(ReplicaId, String), CancellationToken>>>,
    /// Whether new connections are refused, by source replica and target address.
    refused: Arc<Mutex<BTreeMap<(ReplicaId, String), bool>>>,
    dead: Arc<Mutex<BTreeSet<ReplicaId>>>,
    /// The replicas whose traffic is dropped, with their addresses.
    silenced: Arc<Mutex<BTreeMap<ReplicaId, String>>>,
    listening: Arc<Mutex<BTreeMap<String, Routes>>>,
    calls: Arc<AtomicU64>,
    standing_delays: Arc<Mutex<BTreeMap<String, Duration>>>,
    /// The additional response delay for each gRPC path.
    response_delays: Arc<Mutex<BTreeMap<&'static str, Duration>>>,
    message_delays: Arc<Mutex<BTreeMap<String, Duration>>>,
}

impl MemoryNetwork {
    /// Serves `routes` at an address, in place of any previous listener.
    pub fn listen(&self, address: &str, routes: Routes) {
        self.listening.lock().insert(address.to_owned(), routes);
    }

    /// Stops listening at an address. Calls in flight continue.
    pub fn hang_up(&self, address: &str) {
        self.listening.lock().remove(address);
    }

    /// Breaks the connections from a replica to an address. The next call reconnects.
    pub fn break_connections(&self, from: ReplicaId, address: &str) {
        let broken = self.connections.lock().remove(&(from, address.to_owned()));
        broken.inspect(CancellationToken::cancel);
    }

    /// Sets whether new connections from a replica to an address are refused.
    pub fn refuse(&self, from: ReplicaId, address: &str, refuse: bool) {
        self.refused.lock().insert((from, address.to_owned()), refuse);
    }

    /// Simulates a killed process: the replica can no longer send or receive anything.
    pub fn kill(&self, id: ReplicaId, address: &str) {
        self.hang_up(address);
        self.dead.lock().insert(id);
        let mut connections = self.connections.lock();
        connections.retain(|(from, to), connection| {
            if *from == id || to == address {
                connection.cancel();
            }
            !connection.is_cancelled()
        });
    }

    /// Drops all traffic of a replica for good, without closing its connections.
    pub fn silence(&self, id: ReplicaId, address: &str) {
        self.silenced.lock().insert(id, address.to_owned());
    }

    /// Lets a killed replica send again.
    pub fn revive(&self, id: ReplicaId) {
        self.dead.lock().remove(&id);
    }

    /// Returns the number of calls so far. A stream counts as one call.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Delays all further `Standing` calls, which query a replica's status, to an address by `take`.
    pub fn slow_standings(&self, address: &str, take: Duration) {
        self.standing_delays.lock().insert(address.to_owned(), take);
    }

    /// Delays the responses to all further calls of this gRPC path.
    pub fn delay_responses(&self, path: &'static str, by: Duration) {
        self.response_delays.lock().insert(path, by);
    }

    /// Delays each further request to an address and each response, also on streams that are already open.
    pub fn delay_messages(&self, address: &str, by: Duration) {
        self.message_delays.lock().insert(address.to_owned(), by);
    }

    /// Returns the network through which a replica reaches its peers.
    pub fn net_of(&self, me: ReplicaId) -> Arc<dyn PeerNetwork> {
        Arc::new(ChannelFactory { me, net: self.clone() })
    }

    /// Opens a channel from a replica to an address. Each request carries `extension`, which identifies the caller.
    pub fn channel<T: Clone + Send + Sync + 'static>(
        &self,
        me: ReplicaId,
        address: &str,
        extension: T,
    ) -> PeerChannel {
        let channel = MemoryChannel { me, address: address.to_owned(), net: self.clone() };
        PeerChannel::new(tower::service_fn(move |mut request: http::Request<Body>| {
            request.extensions_mut().insert(extension.clone());
            channel.clone().send(request)
        }))
    }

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
        let late = self.response_delays.lock().get(path).copied();
        tokio::time::sleep(LATENCY + slow.unwrap_or_default()).await;
        let refused = self.refused.lock().get(&(from, address.to_owned())) == Some(&true);
        if refused || self.dead.lock().contains(&from) {
            return None;
        }
        let mut routes = self.listening.lock().get(address).cloned()?;
        let Ok(response) = routes.call(request).await;
        tokio::time::sleep(LATENCY + late.unwrap_or_default()).await;
        Some(response)
    }
}

#[derive(Debug)]
struct ChannelFactory {
    me: ReplicaId,
    net: MemoryNetwork,
}

impl PeerNetwork for ChannelFactory {
    fn channel(&self, _: ReplicaId, address: &str, _: TrafficClass) -> Result<PeerChannel, Status> {
        Ok(self.net.channel(self.me, address, CallerId(self.me)))
    }
}

#[derive(Clone)]
struct MemoryChannel {
    me: ReplicaId,
    address: String,
    net: MemoryNetwork,
}

impl MemoryChannel {
    fn is_silenced(&self) -> bool {
        self.net.silenced.lock().iter().any(|(id, address)| *id == self.me || *address == self.address)
    }

    async fn send(self, request: http::Request<Body>) -> Result<http::Response<Body>, ChannelError> {
        if self.is_silenced() {
            return std::future::pending().await;
        }
        let connection =
            self.net.connections.lock().entry((self.me, self.address.clone())).or_default().clone();
        let breakable = |body| {
            let broken = Box::pin(connection.clone().cancelled_owned());
            Body::new(BreakableBody { body, channel: self.clone(), broken, delayed: None })
        };
        let refused = || ChannelError::new(ConnectError("connection refused".into()));
        tokio::select! {
            biased;
            () = connection.cancelled() => Err(ChannelError::new(Status::unavailable("the connection broke"))),
            response = self.net.carry(self.me, &self.address, request.map(breakable)) => {
                Ok(response.ok_or_else(refused)?.map(breakable))
            }
        }
    }
}

/// An HTTP body that fails when its connection breaks.
struct BreakableBody {
    body: Body,
    channel: MemoryChannel,
    broken: Pin<Box<WaitForCancellationFutureOwned>>,
    delayed: Option<(Pin<Box<Sleep>>, Frame<Bytes>)>,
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
        loop {
            if let Some((delay, _)) = &mut self.delayed {
                ready!(delay.as_mut().poll(context));
                return Poll::Ready(self.delayed.take().map(|(_, frame)| Ok(frame)));
            }
            let delay = self.channel.net.message_delays.lock().get(&self.channel.address).copied();
            match (ready!(Pin::new(&mut self.body).poll_frame(context)), delay) {
                (Some(Ok(frame)), Some(delay)) if frame.is_data() => {
                    self.delayed = Some((Box::pin(tokio::time::sleep(delay)), frame));
                }
                (next, _) => return Poll::Ready(next),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.delayed.is_none() && self.body.is_end_stream()
    }
}
