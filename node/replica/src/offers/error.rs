//! Why an onion message cannot pass through a front node.

use mux_raft::blocking::WorkFailed;
use muxd_front_node::LndError;
use muxd_offers::message::MessageError;

/// Why a replica cannot exchange onion messages through a front node. The texts are for operators.
// Not `anyhow`, which may capture a backtrace: any invoice request may first try a node that has no route.
#[derive(Debug, thiserror::Error)]
pub enum MessagingError {
    /// The link to the node is down.
    #[error("this replica is not connected to the node: run `muxcli status` for the cause")]
    NotConnected,
    /// The link connects to the node directly.
    #[error("the node has no proxy, which offers need: run `muxd proxy` beside it (docs/proxy.md)")]
    NoProxy,
    /// The `Exchange` stream has ended.
    #[error("the connection to its proxy has closed: check that the proxy is running")]
    Closed,
    /// A call to the proxy failed.
    #[error(transparent)]
    Call(#[from] LndError),
    /// The node's public key is invalid.
    #[error("{0}")]
    InvalidNode(secp256k1::Error),
    /// A public key in the route is invalid.
    #[error("the proxy returned an invalid route: {0}")]
    InvalidRoute(secp256k1::Error),
    /// The route lacks even the front node.
    #[error("the proxy returned an empty route")]
    EmptyRoute,
    /// The onion cannot be built.
    #[error(transparent)]
    Onion(#[from] MessageError),
    /// The job that builds the onion did not finish.
    #[error(transparent)]
    Work(#[from] WorkFailed),
}
