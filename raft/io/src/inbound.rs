//! Inbound connections: a limit on their number, and an idle timeout.
//!
//! Each connection uses a file descriptor, and the Raft log and the connections to other replicas need descriptors too.
//! Each listener therefore has a fixed number of slots and closes a new connection immediately when none is free,
//! unless one client holds more than half of them.

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rustix::net::sockopt;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tonic::transport::server::Connected;

/// Delay after an `accept` error, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Maximum time that a new connection waits for an evicted one to close when the connection limit is reached.
const SLOT_WAIT: Duration = Duration::from_millis(20);

/// Minimum interval between two warnings about rejected connections.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Idle time before the first TCP keepalive probe; see [`InboundConnection::may_wait_in_silence`].
const PROBE_AFTER: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const UNREAD_MS_MAX: u32 = 60_000;

/// Limits the number of inbound connections of one listener. Clones share the limit.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    listener: &'static str,
    max: usize,
    places: Arc<Semaphore>,
    silence: Duration,
    /// The time of the last warning about a rejected connection.
    last_warning: Arc<Mutex<Option<Instant>>>,
    /// The open connections, oldest first.
    open: Arc<Mutex<BTreeMap<u64, InFlightCalls>>>,
}

impl ConnectionLimiter {
    /// Creates a limiter for `max` connections. `listener` is the name used in metrics and log output. A connection
    /// that sends nothing for `silence` is closed.
    #[must_use]
    pub fn new(listener: &'static str, max: usize, silence: Duration) -> Self {
        let places = Arc::new(Semaphore::new(max));
        Self { listener, max, places, silence, last_warning: Arc::default(), open: Arc::default() }
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn count(&self) -> usize {
        self.max.saturating_sub(self.places.available_permits())
    }

    /// Accepts the next connection, and closes those that exceed the limit. When the limit is reached, `make_room` may
    /// close an unused connection and returns whether it did.
    pub async fn next(
        &self,
        listener: &TcpListener,
        mut make_room: impl FnMut() -> bool,
    ) -> InboundConnection {
        loop {
            let tcp = match listener.accept().await {
                Ok((tcp, _)) => tcp,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let slot = match Arc::clone(&self.places).try_acquire_owned() {
                Ok(slot) => Some(slot),
                Err(_) if self.evict_from_largest_client() || make_room() => {
                    let given_up = timeout(SLOT_WAIT, Arc::clone(&self.places).acquire_owned());
                    given_up.await.ok().and_then(Result::ok)
                }
                Err(_) => None,
            };
            if let Some(slot) = slot {
                return self.admit(tcp, slot);
            }
            self.refused();
        }
    }

    /// Closes the newest connection of a client that holds more than half of the slots, an idle one if possible.
    fn evict_from_largest_client(&self) -> bool {
        let open = self.open.lock();
        let mut by_client = BTreeMap::<u32, Vec<&InFlightCalls>>::new();
        for calls in open.values().filter(|calls| !calls.control.is_evicted.load(Ordering::Relaxed)) {
            by_client.entry(calls.control.client.load(Ordering::Relaxed)).or_default().push(calls);
        }
        by_client.remove(&0);
        let largest = by_client.into_values().find(|connections| connections.len() > self.max / 2);
        let Some(evicted) = largest.into_iter().flatten().max_by_key(|calls| !calls.any()) else {
            return false;
        };
        evicted.control.evict();
        true
    }

    /// Closes all open connections, including those that are still in their handshake.
    pub fn close_all(&self) {
        self.open.lock().values().for_each(|calls| calls.control.evict());
    }

    fn refused(&self) {
        metrics::counter!("mux_connections_refused_total", "listener" => self.listener).increment(1);
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last_warning| last_warning.elapsed() >= LOG_EVERY) {
            *last_warning = Some(Instant::now());
            tracing::warn!(
                listener = self.listener,
                places = self.max,
                "rejecting connections: the connection limit is reached; close unused connections or raise the open file limit"
            );
        }
    }

    fn admit(&self, tcp: TcpStream, slot: OwnedSemaphorePermit) -> InboundConnection {
        // A failure to set `TCP_NODELAY` only adds latency.
        let _ = tcp.set_nodelay(true);
        metrics::gauge!("mux_connections", "listener" => self.listener).set(self.count() as f64);
        metrics::gauge!("mux_connections_max", "listener" => self.listener).set(self.max as f64);
        let heard = Instant::now();
        let address = tcp.peer_addr().ok().map(|peer| (peer.ip().to_canonical(), peer.port()).into());
        let about = InboundConnectionInfo { address, calls: InFlightCalls::default() };
        let mut open = self.open.lock();
        let number = open.last_key_value().map_or(0, |(last, _)| last.wrapping_add(1));
        open.insert(number, about.calls.clone());
        drop(open);
        let slot = ConnectionSlot { limiter: self.clone(), number, permit: Some(slot) };
        let waking = Box::pin(sleep_until(heard + self.silence));
        InboundConnection {
            tcp,
            about,
            heard,
            waking,
            silence: self.silence,
            waits_in_silence: false,
            _slot: slot,
        }
    }
}

/// A guard that counts one connection towards the listener's limit until it is dropped.
#[derive(Debug)]
struct ConnectionSlot {
    limiter: ConnectionLimiter,
    number: u64,
    permit: Option<OwnedSemaphorePermit>,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.limiter.open.lock().remove(&self.number);
        drop(self.permit.take());
        metrics::gauge!("mux_connections", "listener" => self.limiter.listener)
            .set(self.limiter.count() as f64);
    }
}

/// An inbound TCP connection that counts towards the listener's limit and has an idle timeout.
#[derive(Debug)]
pub struct InboundConnection {
    tcp: TcpStream,
    about: InboundConnectionInfo,
    heard: Instant,
    /// A timer that fires no later than the idle deadline.
    waking: Pin<Box<Sleep>>,
    silence: Duration,
    waits_in_silence: bool,
    _slot: ConnectionSlot,
}

impl InboundConnection {
    /// Returns the peer's address, if the operating system reports it.
    #[must_use]
    pub const fn address(&self) -> Option<SocketAddr> {
        self.about.address
    }

    /// Replaces the listener's idle timeout with a longer one.
    pub const fn set_idle_timeout(&mut self, silence: Duration) {
        self.silence = silence;
    }

    /// Suspends the idle timeout while a call is in flight, for protocols without keepalive messages. The operating
    /// system then closes the connection if the peer is gone or stops reading.
    pub fn may_wait_in_silence(&mut self) {
        self.waits_in_silence = true;
        if let Err(error) = probe(&self.tcp) {
            tracing::debug!(%error, "failed to enable TCP keepalive on a connection");
        }
    }
}

/// Enables TCP keepalive, and a timeout for data that the peer does not accept.
fn probe(tcp: &TcpStream) -> io::Result<()> {
    sockopt::set_tcp_keepidle(tcp, PROBE_AFTER)?;
    sockopt::set_tcp_keepintvl(tcp, PROBE_INTERVAL)?;
    sockopt::set_tcp_user_timeout(tcp, UNREAD_MS_MAX)?;
    sockopt::set_socket_keepalive(tcp, true)?;
    Ok(())
}

/// The connection details that are available to request handlers.
#[derive(Clone, Debug, Default)]
pub struct InboundConnectionInfo {
    /// The peer's address, if the operating system reports it.
    pub address: Option<SocketAddr>,
    /// The calls in flight on the connection.
    pub calls: InFlightCalls,
}

/// Counts the calls in flight on one connection.
#[derive(Clone, Debug, Default)]
pub struct InFlightCalls {
    count: Arc<AtomicUsize>,
    control: Arc<ConnectionControl>,
}

/// Lets the listener close a connection that a server task owns.
#[derive(Debug, Default)]
struct ConnectionControl {
    /// The client that the connection counts towards, or 0.
    client: AtomicU32,
    is_evicted: AtomicBool,
    reader: AtomicWaker,
}

impl ConnectionControl {
    fn evict(&self) {
        self.is_evicted.store(true, Ordering::Relaxed);
        self.reader.wake();
    }
}

impl InFlightCalls {
    /// Counts the connection towards the share of an authenticated client.
    pub fn assign_to(&self, client: std::num::NonZeroU32) {
        self.control.client.store(client.get(), Ordering::Relaxed);
    }

    /// Returns a weak handle that identifies the connection and stays valid as long as the connection exists.
    #[must_use]
    pub fn connection(&self) -> Weak<AtomicUsize> {
        Arc::downgrade(&self.count)
    }

    /// Returns whether any call is in flight.
    #[must_use]
    pub fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Counts a call until the returned guard is dropped. Returns `None` if `max` calls are already in flight.
    #[must_use]
    pub fn begin(&self, max: usize) -> Option<InFlightCallGuard> {
        let one_more = |calls: usize| (calls < max).then(|| calls.saturating_add(1));
        self.count.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        Some(InFlightCallGuard(Arc::clone(&self.count)))
    }
}

/// A guard that counts one call as in flight; see [`InFlightCalls::begin`].
#[derive(Debug)]
pub struct InFlightCallGuard(Arc<AtomicUsize>);

impl Drop for InFlightCallGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connected for InboundConnection {
    type ConnectInfo = InboundConnectionInfo;

    fn connect_info(&self) -> InboundConnectionInfo {
        self.about.clone()
    }
}

impl AsyncRead for InboundConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let control = &self.about.calls.control;
        control.reader.register(cx.waker());
        if control.is_evicted.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if let Poll::Ready(read) = Pin::new(&mut self.tcp).poll_read(cx, buf) {
            self.heard = Instant::now();
            return Poll::Ready(read);
        }
        if self.waits_in_silence && self.about.calls.any() {
            self.heard = Instant::now();
        }
        let silent_at = self.heard + self.silence;
        while self.waking.as_mut().poll(cx).is_ready() {
            if Instant::now() >= silent_at {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            // Reset the timer only when it fires, not on every message.
            self.waking.as_mut().reset(silent_at);
        }
        Poll::Pending
    }
}

impl AsyncWrite for InboundConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.waits_in_silence {
            // Sending a response restarts the idle timeout, so that the client has time for its next request.
            self.heard = Instant::now();
        }
        Pin::new(&mut self.tcp).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// A timeout that is reached only if the test hangs.
    const SOON: Duration = Duration::from_secs(20);

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn a_connection_above_the_limit_is_closed_immediately_and_a_freed_slot_is_reused() {
        let (listener, address) = listener().await;
        let limiter = ConnectionLimiter::new("test", 1, SOON);
        let _first = TcpStream::connect(address).await.unwrap();
        let first = limiter.next(&listener, || false).await;
        let accepting = limiter.clone();
        let next = tokio::spawn(async move { accepting.next(&listener, || false).await });
        let mut second = TcpStream::connect(address).await.unwrap();
        let closed = timeout(SOON, second.read(&mut [0])).await.unwrap();
        assert!(matches!(closed, Ok(0) | Err(_)), "{closed:?}");
        assert_eq!(limiter.count(), 1);
        drop(first);
        let mut third = TcpStream::connect(address).await.unwrap();
        let mut accepted = timeout(SOON, next).await.unwrap().unwrap();
        accepted.write_all(b"x").await.unwrap();
        assert_eq!(third.read_u8().await.unwrap(), b'x');
    }

    #[tokio::test]
    async fn a_client_with_most_of_the_slots_loses_its_newest_idle_connection() {
        let (listener, address) = listener().await;
        let limiter = ConnectionLimiter::new("test", 4, SOON);
        let (mut clients, mut readers, mut calls) = (Vec::new(), Vec::new(), Vec::new());
        for (client, is_busy) in [(7, false), (7, false), (7, true), (8, false)] {
            clients.push(TcpStream::connect(address).await.unwrap());
            let mut inbound = limiter.next(&listener, || false).await;
            inbound.about.calls.assign_to(client.try_into().unwrap());
            calls.push(inbound.about.calls.begin(usize::from(is_busy)));
            readers.push(tokio::spawn(async move { inbound.read_u8().await }));
        }
        let _newcomer = TcpStream::connect(address).await.unwrap();
        let _accepted = timeout(SOON, limiter.next(&listener, || false)).await.unwrap();
        assert_eq!(readers.remove(1).await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert!(!readers.iter().any(tokio::task::JoinHandle::is_finished));
        assert!(!limiter.evict_from_largest_client(), "the client keeps half of the slots");
    }

    #[tokio::test]
    async fn closing_all_connections_ends_the_open_ones_and_admits_new_ones() {
        let (listener, address) = listener().await;
        let limiter = ConnectionLimiter::new("test", 2, SOON);
        let _old_client = TcpStream::connect(address).await.unwrap();
        let mut old = limiter.next(&listener, || false).await;
        let reading = tokio::spawn(async move { old.read_u8().await });
        limiter.close_all();
        assert_eq!(reading.await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"x").await.unwrap();
        assert_eq!(limiter.next(&listener, || false).await.read_u8().await.unwrap(), b'x');
    }

    #[tokio::test]
    async fn an_unused_connection_is_evicted_for_a_new_connection_at_the_limit() {
        let (listener, address) = listener().await;
        let limiter = ConnectionLimiter::new("test", 1, SOON);
        let _clients =
            (TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap());
        let mut useless = Some(limiter.next(&listener, || false).await);
        timeout(SOON, limiter.next(&listener, || useless.take().is_some())).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_times_out_when_idle_and_stays_open_while_it_sends_data() {
        let (listener, address) = listener().await;
        let silence = Duration::from_secs(60);
        let limiter = ConnectionLimiter::new("test", 2, silence);
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut inbound = limiter.next(&listener, || false).await;
        for _ in 0..4 {
            tokio::time::advance(silence / 2).await;
            client.write_all(b"x").await.unwrap();
            assert_eq!(inbound.read_u8().await.unwrap(), b'x');
        }
        let heard = Instant::now();
        assert_eq!(inbound.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(heard.elapsed() >= silence && heard.elapsed() < silence + SOON);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_keepalives_does_not_time_out_while_a_call_is_in_flight() {
        let (listener, address) = listener().await;
        let silence = Duration::from_secs(60);
        let limiter = ConnectionLimiter::new("test", 1, silence);
        let _client = TcpStream::connect(address).await.unwrap();
        let mut inbound = limiter.next(&listener, || false).await;
        inbound.may_wait_in_silence();
        let call = inbound.connect_info().calls.begin(1).unwrap();
        assert!(timeout(silence * 10, inbound.read_u8()).await.is_err(), "the connection must stay open");
        drop(call);
        assert_eq!(inbound.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn in_flight_calls_are_limited_and_a_finished_call_frees_its_slot() {
        let calls = InFlightCalls::default();
        let first = calls.begin(2);
        let second = calls.begin(2);
        assert!(first.is_some() && second.is_some() && calls.begin(2).is_none());
        drop(second);
        assert!(calls.begin(2).is_some());
    }
}
