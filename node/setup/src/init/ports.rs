//! Chooses ports for replicas that may share a machine with each other and with front nodes.

use super::plan::host;
use super::{InitError, ReplicaPlan};
use muxd_front_node::join::JoinFile;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

/// The listeners whose ports the operator chose. They are never changed.
#[derive(Clone, Copy, Debug, Default)]
pub struct FixedPorts {
    /// The Raft listeners.
    pub raft: bool,
    /// The API listeners.
    pub api: bool,
    /// The metrics listeners.
    pub metrics: bool,
}

/// The machine that an address belongs to. Names are not resolved, because their DNS records may not exist yet.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Machine {
    Local,
    Remote(String),
}

impl Machine {
    pub(super) fn of(address: &str) -> Self {
        let host = host(address).to_ascii_lowercase();
        // A socket can only be bound to an address of this machine.
        let is_own = |ip: IpAddr| ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok();
        if host == "localhost" || host.parse::<IpAddr>().is_ok_and(is_own) {
            Self::Local
        } else {
            Self::Remote(host)
        }
    }
}

/// The ports that are known to be taken on each machine, even if nothing listens on them yet.
pub(super) struct UsedPorts(BTreeSet<(Machine, u16)>);

impl UsedPorts {
    /// Returns the ports of these nodes and their proxies.
    pub(super) fn of(joins: &[JoinFile]) -> Self {
        let mut used = BTreeSet::new();
        for join in joins {
            let machines = join.endpoints.iter().map(|endpoint| Machine::of(&endpoint.address));
            // A node's host name may be a name of this machine.
            for machine in machines.chain([Machine::Local]) {
                used.extend(join.ports.iter().map(|port| (machine.clone(), *port)));
            }
        }
        Self(used)
    }

    pub(super) fn reserve(&mut self, machine: &Machine, port: u16) {
        self.0.insert((machine.clone(), port));
    }

    /// Gives each listener that is not fixed the first free port from its current one.
    pub(super) fn assign(mut self, replicas: &mut [ReplicaPlan], fixed: FixedPorts) -> Result<(), InitError> {
        let mut movable = Vec::new();
        for replica in &mut *replicas {
            let machine = Machine::of(&replica.raft_address);
            for (listener, is_fixed) in [
                (&mut replica.raft_listen, fixed.raft),
                (&mut replica.api_listen, fixed.api),
                (&mut replica.metrics_listen, fixed.metrics),
            ] {
                if is_fixed {
                    self.reserve(&machine, listener.port());
                } else {
                    movable.push((machine.clone(), listener));
                }
            }
        }
        for (machine, listener) in movable {
            let free = (listener.port()..=u16::MAX)
                .find(|port| self.is_free(&machine, SocketAddr::new(listener.ip(), *port)));
            let port = free.ok_or_else(|| {
                InitError::Plan(format!(
                    "no port is free from {listener} on: pass the listen addresses as flags"
                ))
            })?;
            listener.set_port(port);
            self.reserve(&machine, port);
        }
        if !fixed.raft {
            for replica in replicas {
                replica.raft_address = replica.raft_listen.to_string();
            }
        }
        Ok(())
    }

    fn is_free(&self, machine: &Machine, address: SocketAddr) -> bool {
        let is_bound = *machine == Machine::Local
            && TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
        !is_bound && !self.0.contains(&(machine.clone(), address.port()))
    }
}
