//! The warm standby: a second process that takes LND's interceptor slot when the active proxy dies.
//!
//! The active process is whichever one binds the TCP ports, so two cannot be active at once. It also listens on an
//! abstract Unix socket, which all containers of a pod can reach. A standby stays connected to that socket and to LND.
//! When the socket closes, it binds the ports and starts intercepting. No state is transferred: LND replays its HTLCs.
//!
//! * `election`: how a process becomes active. `supervisor`: how the active process keeps a standby.
//! * `hang`: what counts as a hang. The standby's `monitor` and the active process's own `watchdog` end a hung proxy.

mod election;
mod hang;
mod monitor;
mod supervisor;
mod watchdog;

pub use election::become_active;
pub use supervisor::supervise;

use super::handover_channel::PARENT_VARIABLE;
use std::net::SocketAddr;
use tokio::net::UnixStream;

/// The one-byte messages on the socket. Different versions exchange them, so the values never change.
mod message {
    /// The greeting of an active process that a service manager tracks. It stays active when another proxy starts.
    pub(super) const MANAGED: u8 = b'm';
    /// The greeting of an *orphan*: an active process that no service manager tracks, such as a former standby. It exits
    /// on [`STEP_DOWN`].
    pub(super) const ORPHANED: u8 = b'o';
    /// The standby is connected to LND, which accepts its macaroon.
    pub(super) const WARM: u8 = b'w';
    /// The standby cannot use LND.
    pub(super) const COLD: u8 = b'c';
    /// Sent by a proxy that the service manager has restarted, to ask an orphan (see [`ORPHANED`]) to exit.
    pub(super) const STEP_DOWN: u8 = b's';
    /// Sent by a standby that is able to kill the active process.
    pub(super) const PROBE: u8 = b'p';
    /// The answer to [`PROBE`], after a round trip through the slot task.
    pub(super) const ALIVE: u8 = b'a';
}

/// How the standby process is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StandbyMode {
    /// The active proxy starts a standby process, and replaces it when needed.
    Spawn,
    /// You run two proxies with the same configuration, for example in two containers of a pod. The second waits as the standby.
    Peer,
    /// No standby.
    Off,
}

/// The active process that spawned this one.
pub struct ParentProcess {
    pid: i32,
    /// The parent's socket name. It is passed on because the configuration file may have changed since the parent read
    /// it.
    socket: String,
}

impl ParentProcess {
    /// Reads the parent from the environment. Returns `None` unless this process is a spawned standby.
    pub fn from_environment() -> Option<Self> {
        let value = std::env::var(PARENT_VARIABLE).ok()?;
        let (pid, socket) = value.split_once(' ')?;
        Some(Self { pid: pid.parse().ok()?, socket: socket.to_owned() })
    }
}

/// Derives the socket name from the first listen address, which is unique in the network namespace. That is the address
/// for metrics if there is no gRPC listener.
fn socket_name(first_listener: SocketAddr) -> String {
    format!("mux-proxy-active-{first_listener}")
}

/// Returns Tokio's notation for an abstract socket.
pub(super) fn socket_path(name: &str) -> String {
    format!("\0{name}")
}

/// Returns whether the peer runs as the same user. Both ends check this, because abstract sockets have no file
/// permissions.
pub(super) fn is_same_user(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == rustix::process::geteuid().as_raw())
}
