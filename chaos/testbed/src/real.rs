//! Real btcd and LND processes on a private chain, for the scenarios in `tests/real_nodes` and for `bench real-lnd`.

mod chain;
mod lnd;
mod peer;
mod programs;
pub mod rpc;

pub use chain::Chain;
pub use lnd::{FRONT_NODE, Lnd, SQLITE};
pub use peer::Peer;
pub use programs::{LND_0_22, Release, on_path};

use crate::cluster::{ProcessError, WaitError, ports};
use std::{io, net::SocketAddr, time::Duration};

/// Timeout when waiting for a condition. Allows for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Number of blocks after which SegWit is active on simnet and on regtest.
pub const BLOCKS_FIRST: u32 = 440;

/// Capacity of each channel in satoshis, below LND's default maximum.
pub const CAPACITY: i64 = 16_000_000;

/// The permissions that a replica's macaroon needs. Two-hop route hints need two more.
pub const PERMISSIONS: &[&str] = &[
    "/lnrpc.Lightning/GetInfo",
    "/lnrpc.Lightning/ListChannels",
    "/lnrpc.Lightning/SubscribeChannelEvents",
    "/lnrpc.Lightning/LookupHtlcResolution",
    "/lnrpc.Lightning/ClosedChannels",
    "/routerrpc.Router/HtlcInterceptor",
    "/routerrpc.Router/SubscribeHtlcEvents",
    "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn",
    "/chainrpc.ChainKit/GetBlockHash",
    "/chainrpc.ChainKit/GetBlock",
    "/lnrpc.Lightning/CloseChannel",
    "/lnrpc.Lightning/AddInvoice",
];

/// Why a real node could not be started or used.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A program is not installed, or has another version. The text includes the remedy.
    #[error("{0}")]
    MissingProgram(String),
    /// An operating system call or a call to btcd failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A process could not be started or stopped.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A call to LND failed.
    #[error(transparent)]
    Call(#[from] tonic::Status),
    /// A condition was not met in time.
    #[error(transparent)]
    Wait(#[from] WaitError),
}

type Result<T> = std::result::Result<T, NodeError>;

/// Allocates two free ports.
pub fn free_ports() -> io::Result<[SocketAddr; 2]> {
    ports::free(2).map(|free| [free[0], free[1]])
}
