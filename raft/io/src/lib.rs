//! The I/O that replicas and proxies share, without consensus or storage.
//!
//! * `inbound`: connection limits and idle timeouts. `tls_listener`: accepts TLS connections. `tls_crypto`: their algorithms.
//! * [`connect`]: outbound connections. `listen`: listening sockets.
//! * `channel`: a gRPC connection that a simulation can replace. `tls_paths`: a replica's certificate files.
//! * [`text_file`]: decoding of UTF-8 and UTF-16 text files. `listing`: lists in the log output.

mod channel;
pub mod connect;
mod inbound;
mod listen;
mod listing;
pub mod text_file;
mod tls_crypto;
mod tls_listener;
mod tls_paths;

pub use channel::{ChannelError, PeerChannel};
pub use inbound::{
    ConnectionLimiter, InFlightCallGuard, InFlightCalls, InboundConnection, InboundConnectionInfo,
};
pub use listen::listen;
pub use listing::list;
pub use tls_crypto::crypto_provider;
pub use tls_listener::{ServerTls, tls_incoming, tls_incoming_until};
pub use tls_paths::TlsPaths;
