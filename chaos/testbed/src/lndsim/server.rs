//! The gRPC services around the [`Core`], with its clock, connections and journal.
//!
//! [`InProcessNode`] is a node without sockets or files, for single-threaded simulations. It exposes LND's services and the
//! control API as routes. [`Server::start`] serves a node on three ports: LND's services with TLS, its `peers`, and the
//! plaintext control API. Every input goes through `NodeRuntime::apply`, which writes the journal before any effect is visible. As
//! in LND, a stream's response headers are sent only with its first message (see `lazy_headers`).

mod caveats;
mod chain_kit;
mod chain_notifier;
mod cln;
mod config;
mod conn;
mod control;
mod fault_layer;
mod guard;
mod identity;
mod in_process;
mod interceptor;
mod journal;
mod lazy_headers;
mod lightning;
mod listener;
mod load;
mod macaroon;
mod neighbour;
mod node;
mod paying;
mod peers;
mod router;
mod running;
mod state;
mod tls;
mod versioner;

pub use config::Config;
pub use conn::ConnId;
pub use identity::node_secret;
pub use in_process::InProcessNode;
pub use journal::MemoryJournal;
pub use running::{ReadyInfo, RunningNode, Server, StartError};

#[cfg(doc)]
use super::core::Core;

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// Implements each of a node's gRPC services.
struct NodeService {
    node: std::sync::Arc<node::NodeRuntime>,
}
