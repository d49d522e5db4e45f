use super::body::{CancelCallOnDrop, IncomingBody};
use super::conditions::KeepAlive;
use super::network::Network;
use super::packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
use super::stream::{HeadSender, Stream, StreamKey, send_body};
use crate::sim::host::{HostClock, HostId};
use crate::sim::time::SimTime;
use bytes::Bytes;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, oneshot};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::Service as _;

/// A hook that adds the caller's identity to a request. The request already has its [`ConnectionId`].
pub type CallerIdentityHook = Arc<dyn Fn(HostId, &mut http::Extensions) + Send + Sync>;

/// A host's network endpoint, which lives as long as its process. Clones share the same endpoint.
#[derive(Clone, derive_more::Debug)]
#[debug("Port {{ host: {:?}, .. }}", self.shared.host)]
pub struct NetEndpoint {
    shared: Arc<NetEndpointInner>,
}

struct NetEndpointInner {
    host: HostId,
    network: Network,
    clock: HostClock,
    state: Mutex<EndpointState>,
    cut: AtomicBool,
}

#[derive(Default)]
struct EndpointState {
    listeners: BTreeMap<Arc<str>, Listener>,
    /// The outgoing connections that are being established.
    connecting: BTreeMap<ConnectionId, oneshot::Sender<bool>>,
    /// The established outgoing connections.
    made: BTreeSet<ConnectionId>,
    /// The accepted connections, each with its listen address and calling host.
    taken: BTreeMap<ConnectionId, (Arc<str>, HostId)>,
    streams: BTreeMap<StreamKey, Stream>,
    last_stream: u32,
}

/// The error for a response that was cut off by a connection loss.
#[derive(Debug, thiserror::Error)]
#[error("the response did not arrive: {0}")]
pub(super) struct ConnectionLost(#[source] pub(super) Status);

#[derive(Clone)]
struct Listener {
    routes: Routes,
    admit: CallerIdentityHook,
}

impl NetEndpoint {
    pub(in crate::sim) fn new(host: HostId, network: Network, clock: HostClock) -> Self {
        let (state, cut) = (Mutex::default(), AtomicBool::new(false));
        Self { shared: Arc::new(NetEndpointInner { host, network, clock, state, cut }) }
    }

    /// Serves `routes` at this address, which must be registered with the network.
    pub fn listen(&self, address: &str, routes: Routes, admit: CallerIdentityHook) {
        self.shared.state.lock().listeners.insert(address.into(), Listener { routes, admit });
    }

    /// Stops listening at this address and aborts the calls in flight.
    pub fn hang_up(&self, address: &str) {
        self.shared.state.lock().listeners.remove(address);
        let at_it = |(id, (taken, _)): (&ConnectionId, &(Arc<str>, HostId))| {
            (taken.as_ref() == address).then_some(*id)
        };
        let taken: Vec<ConnectionId> = self.shared.state.lock().taken.iter().filter_map(at_it).collect();
        for id in taken {
            self.lost(id, ConnectionEnd::Server, "the server stopped listening");
            self.shared.network.close(id, ConnectionEnd::Server, self.now());
        }
    }

    /// Disconnects the host: nothing that its tasks send from now on reaches the network.
    pub fn cut(&self) {
        self.shared.cut.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`NetEndpoint::cut`] was called.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.shared.cut.load(Ordering::Relaxed)
    }

    /// Returns the simulated time. Call this only inside the process's runtime.
    #[must_use]
    pub fn now(&self) -> SimTime {
        self.shared.clock.now()
    }

    /// Drops all listeners, connections and calls.
    pub(in crate::sim) fn clear(&self) {
        let state = std::mem::take(&mut *self.shared.state.lock());
        drop(state);
    }

    pub(super) fn send(&self, key: StreamKey, content: Payload) {
        if !self.is_cut() {
            self.shared.network.send(self.shared.host, self.now(), Packet::from_end(key, content));
        }
    }

    /// Starts a connection attempt. The receiver yields whether the server accepted it.
    pub(super) fn connect(
        &self,
        address: &Arc<str>,
        keep_alive: [KeepAlive; 2],
    ) -> (ConnectionId, oneshot::Receiver<bool>) {
        let (accepted, waiting) = oneshot::channel();
        let network = &self.shared.network;
        let id = network.connect(self.shared.host, self.now(), address, keep_alive);
        self.shared.state.lock().connecting.insert(id, accepted);
        (id, waiting)
    }

    pub(super) fn abandon(&self, id: ConnectionId) {
        self.shared.state.lock().connecting.remove(&id);
        if !self.is_cut() {
            self.shared.network.close(id, ConnectionEnd::Client, self.now());
        }
    }

    pub(super) fn is_connected(&self, id: ConnectionId) -> bool {
        self.shared.state.lock().made.contains(&id)
    }

    pub(super) async fn call(
        &self,
        connection: ConnectionId,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        // Request extensions are local to tonic and are not sent.
        head.extensions.clear();
        let (response, waiting) = oneshot::channel();
        let (frames, incoming) = mpsc::unbounded_channel();
        let (key, credit) = self.open_stream(connection, frames, response)?;
        let call = CancelCallOnDrop { port: self.clone(), key };
        self.send(key, Payload::Request(Box::new(head)));
        if body.is_end_stream() {
            self.send(key, Payload::Finished);
        } else {
            let port = self.clone();
            let task = tokio::spawn(async move { send_body(&port, key, &credit, body).await });
            self.set_task(key, task.abort_handle());
        }
        let gone = || Status::unavailable("the connection was lost");
        let head = waiting.await.map_err(|_| gone())??;
        let body = IncomingBody::new(incoming, self.clone(), key, Some(call));
        // Wrap the error as a source, so that the caller can distinguish a connection failure from a server status.
        let body = body.map_err(ConnectionLost);
        Ok(http::Response::from_parts(head, Body::new(body)))
    }

    fn open_stream(
        &self,
        connection: ConnectionId,
        frames: mpsc::UnboundedSender<Result<Frame<Bytes>, Status>>,
        response: HeadSender,
    ) -> Result<(StreamKey, Arc<tokio::sync::Semaphore>), Status> {
        let mut state = self.shared.state.lock();
        if !state.made.contains(&connection) {
            return Err(Status::unavailable("the connection was lost"));
        }
        state.last_stream += 1;
        let key = (connection, ConnectionEnd::Client, StreamId(state.last_stream));
        let stream = Stream { head: Some(response), ..Stream::new(frames) };
        let credit = Arc::clone(&stream.credit);
        state.streams.insert(key, stream);
        Ok((key, credit))
    }

    fn set_task(&self, key: StreamKey, task: tokio::task::AbortHandle) {
        match self.shared.state.lock().streams.get_mut(&key) {
            Some(stream) => stream.task = Some(task),
            None => task.abort(),
        }
    }

    pub(super) fn cancel(&self, key: StreamKey) {
        let stream = self.shared.state.lock().streams.remove(&key);
        if let Some(stream) = stream {
            stream.fail(Code::Cancelled, "cancelled");
            // A crash also drops the tasks, but must not notify the server.
            if !self.is_cut() {
                self.send(key, Payload::Reset(Code::Cancelled));
            }
        }
    }

    /// Handles an arriving packet. Call this only inside the process's runtime.
    pub(in crate::sim) fn deliver(&self, packet: Packet) {
        let key = packet.key();
        let (connection, end, _) = key;
        self.record(&packet);
        match packet.content {
            Payload::Connect(address, caller) => self.take(connection, address, caller),
            Payload::Accepted => self.connected(connection, true),
            Payload::Refused => self.connected(connection, false),
            Payload::Lost(why) => self.lost(connection, end, why),
            Payload::Request(head) => self.serve(key, *head),
            Payload::Response(head) => {
                let mut state = self.shared.state.lock();
                let waiting = state.streams.get_mut(&key).and_then(|stream| stream.head.take());
                drop(state);
                if let Some(waiting) = waiting {
                    let _ = waiting.send(Ok(*head));
                }
            }
            Payload::Data(data) => self.arrived(key, Frame::data(data)),
            Payload::Trailers(trailers) => {
                self.arrived(key, Frame::trailers(trailers));
                self.body_ended(key);
            }
            Payload::Finished => self.body_ended(key),
            Payload::Reset(code) => {
                let stream = self.shared.state.lock().streams.remove(&key);
                if let Some(stream) = stream {
                    stream.fail(code, "the stream was reset");
                }
            }
            Payload::Credit(bytes) => {
                if let Some(stream) = self.shared.state.lock().streams.get(&key) {
                    stream.credit.add_permits(usize::try_from(bytes).unwrap_or(0));
                }
            }
        }
    }

    fn record(&self, packet: &Packet) {
        let column = self.shared.host.0;
        let (trace, content) = (self.shared.network.trace(), &packet.content);
        let (connection, stream) = (packet.connection.0.to_be_bytes(), packet.stream.0.to_be_bytes());
        trace.digest(self.now(), column, &[content.name().as_bytes(), &connection, &stream, content.bytes()]);
    }

    /// Accepts or refuses an incoming connection.
    fn take(&self, id: ConnectionId, address: Arc<str>, caller: HostId) {
        let listens = {
            let mut state = self.shared.state.lock();
            let listens = state.listeners.contains_key(&address);
            if listens {
                state.taken.insert(id, (address, caller));
            }
            listens
        };
        let answer = if listens { Payload::Accepted } else { Payload::Refused };
        self.send((id, ConnectionEnd::Server, StreamId::NONE), answer);
    }

    fn connected(&self, id: ConnectionId, accepted: bool) {
        let waiting = {
            let mut state = self.shared.state.lock();
            let waiting = state.connecting.remove(&id);
            if accepted && waiting.is_some() {
                state.made.insert(id);
            }
            waiting
        };
        if !accepted {
            self.shared.network.close(id, ConnectionEnd::Client, self.now());
        }
        if let Some(waiting) = waiting {
            let _ = waiting.send(accepted);
        }
    }

    /// Removes a lost connection and fails all of its streams.
    fn lost(&self, id: ConnectionId, end: ConnectionEnd, why: &str) {
        let (waiting, streams) = {
            let mut state = self.shared.state.lock();
            match end {
                ConnectionEnd::Client => drop(state.made.remove(&id)),
                ConnectionEnd::Server => drop(state.taken.remove(&id)),
            }
            let range = (id, end, StreamId(0))..=(id, end, StreamId(u32::MAX));
            let keys: Vec<StreamKey> = state.streams.range(range).map(|(key, _)| *key).collect();
            let streams: Vec<Stream> = keys.iter().filter_map(|key| state.streams.remove(key)).collect();
            (state.connecting.remove(&id), streams)
        };
        if let Some(waiting) = waiting {
            let _ = waiting.send(false);
        }
        for stream in streams {
            stream.fail(Code::Unavailable, why);
        }
    }

    fn serve(&self, key: StreamKey, mut head: http::request::Parts) {
        let (connection, end, _) = key;
        let (frames, incoming) = mpsc::unbounded_channel();
        let stream = Stream::new(frames);
        let credit = Arc::clone(&stream.credit);
        let listener = {
            let mut state = self.shared.state.lock();
            let known = state.taken.get(&connection).cloned();
            let listener = known
                .and_then(|(address, caller)| Some((state.listeners.get(&address)?.clone(), caller)))
                .filter(|_| end == ConnectionEnd::Server);
            let Some(listener) = listener else { return };
            state.streams.insert(key, stream);
            listener
        };
        let (Listener { mut routes, admit }, caller) = listener;
        head.extensions.insert(connection);
        admit(caller, &mut head.extensions);
        let port = self.clone();
        let body = Body::new(IncomingBody::new(incoming, self.clone(), key, None));
        let task = tokio::spawn(async move {
            let Ok(response) = routes.call(http::Request::from_parts(head, body)).await;
            let (mut head, body) = response.into_parts();
            head.extensions.clear();
            port.send(key, Payload::Response(Box::new(head)));
            send_body(&port, key, &credit, body).await;
            port.shared.state.lock().streams.remove(&key);
        });
        self.set_task(key, task.abort_handle());
    }

    fn arrived(&self, key: StreamKey, frame: Frame<Bytes>) {
        let state = self.shared.state.lock();
        if let Some(body) = state.streams.get(&key).and_then(|stream| stream.body.as_ref()) {
            // The reader may have dropped the body.
            let _ = body.send(Ok(frame));
        }
    }

    fn body_ended(&self, key: StreamKey) {
        let mut state = self.shared.state.lock();
        let (_, end, _) = key;
        match end {
            // The end of the response completes the call, even if part of the request was not sent.
            ConnectionEnd::Client => {
                let stream = state.streams.remove(&key);
                drop(state);
                if let Some(task) = stream.and_then(|stream| stream.task) {
                    task.abort();
                }
            }
            ConnectionEnd::Server => {
                if let Some(stream) = state.streams.get_mut(&key) {
                    stream.body = None;
                }
            }
        }
    }
}
