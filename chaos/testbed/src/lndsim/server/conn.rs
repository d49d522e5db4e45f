//! Connections that a fault can reset or stall. Real connections are affected at the byte level, and simulated ones per
//! call (see `in_process`).

use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

/// A unique connection ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

/// A handle for resetting or stalling a connection.
#[derive(Default)]
pub(super) struct ConnHandle {
    /// Cancelled when the connection is reset.
    pub(super) cut: CancellationToken,
    stalled: AtomicBool,
}

impl ConnHandle {
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Default)]
pub(super) struct Connections {
    open: Arc<Mutex<BTreeMap<ConnId, Weak<ConnHandle>>>>,
    total: Arc<AtomicU64>,
}

impl Connections {
    pub(super) fn add(&self, io: TlsStream<TcpStream>) -> FaultyTlsStream {
        let id = ConnId(self.total.fetch_add(1, Ordering::Relaxed));
        let handle = Arc::new(ConnHandle::default());
        self.open.lock().insert(id, Arc::downgrade(&handle));
        let cut = Box::pin(handle.cut.clone().cancelled_owned());
        FaultyTlsStream { io, id, handle, cut, connections: self.clone() }
    }

    /// Returns the simulated connection with this ID. Creates a new one if the previous one was reset or has no open
    /// calls. A client cannot tell the new connection from the old one.
    pub(super) fn join(&self, id: ConnId) -> Arc<ConnHandle> {
        let mut open = self.open.lock();
        open.retain(|_, handle| handle.strong_count() > 0);
        let known = open.get(&id).and_then(Weak::upgrade).filter(|handle| !handle.cut.is_cancelled());
        known.unwrap_or_else(|| {
            let handle = Arc::new(ConnHandle::default());
            open.insert(id, Arc::downgrade(&handle));
            handle
        })
    }

    /// Creates a simulated connection for a call that has no connection ID.
    pub(super) fn add_anonymous(&self) -> (ConnId, Arc<ConnHandle>) {
        // Count down from the maximum to avoid IDs that callers choose.
        let id = ConnId(u64::MAX - self.total.fetch_add(1, Ordering::Relaxed));
        (id, self.join(id))
    }

    pub(super) fn reset(&self, which: Option<ConnId>) {
        self.each(which, |handle| handle.cut.cancel());
    }

    /// Returns a closure that resets connection `which` (`None`: all). Connections opened later are not affected.
    pub(super) fn deferred_reset(&self, which: Option<ConnId>) -> impl FnOnce() + Send + use<> {
        let mut tokens = Vec::new();
        self.each(which, |handle| tokens.push(handle.cut.clone()));
        move || tokens.iter().for_each(CancellationToken::cancel)
    }

    pub(super) fn stall(&self, which: Option<ConnId>) {
        self.each(which, |handle| handle.stalled.store(true, Ordering::Relaxed));
    }

    fn each(&self, which: Option<ConnId>, mut act: impl FnMut(&ConnHandle)) {
        let open = self.open.lock();
        let chosen = open.iter().filter(|(id, _)| which.is_none_or(|which| which == **id));
        chosen.filter_map(|(_, handle)| handle.upgrade()).for_each(|handle| act(&handle));
    }
}

/// A client's TLS connection, with fault injection.
pub(super) struct FaultyTlsStream {
    io: TlsStream<TcpStream>,
    id: ConnId,
    handle: Arc<ConnHandle>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    connections: Connections,
}

impl FaultyTlsStream {
    /// Returns an error if the connection is reset, pending if it is stalled, and `None` otherwise.
    fn poll_fault(&mut self, cx: &mut Context<'_>) -> Option<Poll<io::Error>> {
        if self.cut.as_mut().poll(cx).is_ready() {
            return Some(Poll::Ready(io::ErrorKind::ConnectionReset.into()));
        }
        self.handle.is_stalled().then_some(Poll::Pending)
    }
}

impl Drop for FaultyTlsStream {
    fn drop(&mut self) {
        if self.handle.cut.is_cancelled() {
            // Send a TCP reset instead of closing gracefully. It is harmless if setting the option fails.
            let _ = self.io.get_ref().0.set_zero_linger();
        }
        self.connections.open.lock().remove(&self.id);
    }
}

impl Connected for FaultyTlsStream {
    type ConnectInfo = ConnId;

    fn connect_info(&self) -> ConnId {
        self.id
    }
}

impl AsyncRead for FaultyTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.poll_fault(cx) {
            Some(fault) => fault.map(Err),
            None => Pin::new(&mut self.io).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for FaultyTlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.poll_fault(cx) {
            Some(fault) => fault.map(Err),
            None => Pin::new(&mut self.io).poll_write(cx, buf),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.poll_fault(cx) {
            Some(fault) => fault.map(Err),
            None => Pin::new(&mut self.io).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.poll_fault(cx) {
            Some(fault) => fault.map(Err),
            None => Pin::new(&mut self.io).poll_shutdown(cx),
        }
    }
}
