//! Allocates loopback ports for processes that start, or restart, later.
//!
//! A process reserves a block of ports by listening on the first one until it exits. Concurrent test runs therefore never
//! get the same port.

use parking_lot::Mutex;
use std::io::{Error, ErrorKind, Result};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

/// The ports to allocate from. They are below the ephemeral range, so that no outgoing connection takes one.
const PORTS: Range<u16> = 12_000..32_000;
const BLOCK_SIZE: u16 = 100;

static POOL: Mutex<PortPool> = Mutex::new(PortPool { reservations: Vec::new(), unused: 0..0 });

struct PortPool {
    reservations: Vec<TcpListener>,
    unused: Range<u16>,
}

/// Returns distinct addresses on which nothing listens.
///
/// # Errors
/// All blocks are reserved.
pub fn free(count: usize) -> Result<Vec<SocketAddr>> {
    let mut pool = POOL.lock();
    (0..count).map(|_| pool.take()).collect()
}

impl PortPool {
    fn take(&mut self) -> Result<SocketAddr> {
        loop {
            if let Some(listener) = self.unused.find_map(listen) {
                return listener.local_addr();
            }
            // Start at a block chosen by pid, to avoid ports that the children of an earlier run may still be using.
            let blocks = PORTS.step_by(BLOCK_SIZE.into());
            let (count, start) = (blocks.len(), std::process::id() as usize % blocks.len());
            let reservation = blocks.cycle().skip(start).take(count).find_map(listen);
            let reservation = reservation
                .ok_or_else(|| Error::new(ErrorKind::AddrNotAvailable, "no free ports on loopback"))?;
            let first = reservation.local_addr()?.port();
            self.unused = first + 1..first + BLOCK_SIZE;
            self.reservations.push(reservation);
        }
    }
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()
}
