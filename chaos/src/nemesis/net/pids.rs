//! Identifies the process at the other end of a loopback connection, using `/proc`.

use crate::cluster::Host;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// The process ids of the cluster's hosts.
#[derive(Debug, Default)]
pub(super) struct ProcessTable {
    pids: Mutex<BTreeMap<Host, u32>>,
}

impl ProcessTable {
    pub(super) fn set(&self, host: Host, pid: u32) {
        self.pids.lock().insert(host, pid);
    }

    /// Returns the host that owns the socket with this local address.
    pub(super) fn owner(&self, address: SocketAddr) -> Option<Host> {
        let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
        let link = format!("socket:[{}]", inode(&table, address)?);
        let pids = self.pids.lock().clone();
        pids.into_iter().find_map(|(host, pid)| has_open(pid, &link).then_some(host))
    }
}

/// Finds the socket's inode in `/proc/net/tcp`, where column 1 is the local address and column 9 the inode (proc(5)).
fn inode(table: &str, address: SocketAddr) -> Option<&str> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    // The kernel prints the address as an integer in native byte order.
    let local = format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port());
    table.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        (columns.nth(1)? == local).then_some(())?;
        columns.nth(7)
    })
}

fn has_open(pid: u32, link: &str) -> bool {
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files
        .flatten()
        .any(|file| std::fs::read_link(file.path()).is_ok_and(|to| to.as_os_str().to_str() == Some(link)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_is_known_by_the_process_that_has_it() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let pids = ProcessTable::default();
        assert_eq!(pids.owner(stream.local_addr().unwrap()), None);
        // Only the second of these processes owns the socket.
        pids.set(Host::Replica(2), 1);
        pids.set(Host::Replica(7), std::process::id());
        assert_eq!(pids.owner(stream.local_addr().unwrap()), Some(Host::Replica(7)));
    }
}
