//! A network that delays the traffic between replicas.
//!
//! It uses threads, because tokio's timers have a resolution of a millisecond, and many kernels lack `tc netem`.

use crate::cluster::{Host, ProcessEnvironment, ProcessPlacement};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream},
    path::Path,
    sync::mpsc::sync_channel,
    thread,
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, task::JoinSet};

const CHUNK_BYTES: usize = 64 << 10;

/// The number of chunks that can be on their way in one direction of a connection.
const CHUNKS_MAX: usize = 4_096;

#[derive(Debug)]
pub(super) struct DelayedNetwork {
    one_way: Duration,
    listeners: Mutex<JoinSet<()>>,
}

impl DelayedNetwork {
    pub(super) fn new(one_way: Duration) -> Self {
        Self { one_way, listeners: Mutex::default() }
    }
}

#[async_trait]
impl ProcessEnvironment for DelayedNetwork {
    async fn spot(&self, _host: Host) -> io::Result<ProcessPlacement> {
        Ok(ProcessPlacement::here())
    }

    async fn reached(&self, host: Host, target: SocketAddr) -> io::Result<SocketAddr> {
        let Host::Replica(_) = host else { return Ok(target) };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, one_way) = (listener.local_addr()?, self.one_way);
        self.listeners.lock().spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                // If the replica does not listen yet, its peer sees the connection close, and tries again.
                let _ = client.into_std().and_then(|client| relay(client, target, one_way));
            }
        });
        Ok(address)
    }

    fn prepare(&self, _host: Host, _data_dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn started(&self, _host: Host, _pid: u32) {}
}

fn relay(client: TcpStream, target: SocketAddr, one_way: Duration) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    client.set_nonblocking(false)?;
    pump(client.try_clone()?, server.try_clone()?, one_way)?;
    pump(server, client, one_way)
}

/// Copies one direction of a connection, on threads that end when the connection does.
fn pump(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, queue) = sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    thread::Builder::new().spawn(move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut chunk)
            && sender.send((Instant::now() + delay, chunk[..length].to_vec())).is_ok()
        {}
    })?;
    thread::Builder::new().spawn(move || {
        for (due, chunk) in queue {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    })?;
    Ok(())
}
