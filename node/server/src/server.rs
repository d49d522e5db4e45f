//! Starts, supervises and gracefully stops a replica.
//!
//! [`Node`] holds everything in a replica except consensus. [`run()`] is the process around both: it adds listeners,
//! files and signals, but no other logic.
//!
//! Startup order: seed and keys → HTTP (so that probes respond while the Raft log is read) → consensus → links → client
//! API → readiness.
//!
//! Shutdown order: report not ready → hand over links → transfer leadership → stop API → stop links → stop consensus,
//! all within `shutdown.grace_secs` or the timeout of a drain request. That request gets its response last.

mod disguise;
mod http;
mod level_hold;
mod lnurl_server;
mod node;
mod open_files;
mod readiness;
mod reload;
mod reloading;
mod run;
mod settings;

pub use disguise::TestOverrides;
pub use http::router;
pub use level_hold::level_hold;
pub use muxd_api::server::{ApiRoutes, ApiServer};
pub use muxd_common::http::HttpServer;
pub use muxd_common::tls::ApiTls;
pub use node::{Node, NodeConfig, NodeEnd};
pub use readiness::{CallClass, Check, Readiness};
pub use run::{RunError, run};
pub use settings::replica as replica_config;
