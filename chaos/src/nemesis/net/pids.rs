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

    /// Returns the host that owns the socket that is connected from `local` to `remote`.
    pub(super) fn owner(&self, local: SocketAddr, remote: SocketAddr) -> Option<Host> {
        let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
        let link = format!("socket:[{}]", inode(&table, local, remote)?);
        let pids = self.pids.lock().clone();
        pids.into_iter().find_map(|(host, pid)| has_open(pid, &link).then_some(host))
    }
}

/// Finds the socket's inode in `/proc/net/tcp`, where columns 1 and 2 are the addresses and column 9 is the inode
/// (proc(5)). Both addresses must match, because connections to different destinations can share a local port.
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<&str> {
    let (local, remote) = (table_address(local)?, table_address(remote)?);
    table.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        (columns.nth(1)? == local && columns.next()? == remote).then_some(())?;
        columns.nth(6)
    })
}

/// Formats an address as `/proc/net/tcp` does, with the IP address as an integer in native byte order.
fn table_address(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()))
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
    fn a_connection_is_mapped_to_its_process() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        let pids = ProcessTable::default();
        assert_eq!(pids.owner(local, remote), None);
        // Only the second of these processes owns the socket.
        pids.set(Host::Replica(2), 1);
        pids.set(Host::Replica(7), std::process::id());
        assert_eq!(pids.owner(local, remote), Some(Host::Replica(7)));
    }

    #[test]
    fn another_connection_from_the_same_port_is_ignored() {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let row = |remote_port, inode| {
            let [local, remote] = [40_000, remote_port].map(|port| table_address(address(port)).unwrap());
            format!("0: {local} {remote} 01 00000000:00000000 00:00000000 00000000 0 0 {inode} 1\n")
        };
        // A socket in TIME_WAIT has inode 0.
        let table = row(1, 0) + &row(2, 55) + &row(3, 77);
        assert_eq!(inode(&table, address(40_000), address(3)), Some("77"));
    }
}
