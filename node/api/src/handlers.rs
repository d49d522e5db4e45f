//! The client API over gRPC with TLS: the native `mux.v1`, the LND-compatible services (`lnd`) and `lnmux.Service`.
//!
//! Any replica serves any call. Writes go through Raft, and reads wait for a read barrier unless the client requests a
//! stale read.
//!
//! * `shared` has the [`Context`], the errors, the views and the operations that several APIs use.
//! * [`alarms`] checks the cluster. It uses only `shared`.
//! * `lnd`, `lnmux` and `native` are the three APIs. They do not use each other.
//!
//! A response contains a preimage only if the invoice is decided in this replica's applied state. `shared::view` enforces
//! this guarantee. The only exception is `lnmux.return_preimage`, which an operator must enable.

pub mod alarms;
mod lnd;
mod lnmux;
pub(crate) mod native;
mod shared;

pub use lnd::LndServices;
pub(crate) use lnd::{add_lnd_services, answer_elsewhere};
pub use lnmux::LnmuxService;
pub use muxd_replica::macaroon::{AdminToken, METADATA_KEY};
pub use native::{Cluster, Invoices, REPLICA_STOPPED, UNCONFIRMED_BACKUP, Webhooks};
pub use shared::context::{ApiConfig, Context, DrainOrder, DrainReport, LinkView, SharedContext};
pub use shared::error::ApiError;
pub use shared::events::AFTER_SEQUENCE;
pub(crate) use shared::pages::{InPieces, send_attached};
pub use shared::restore_gaps::describe_gap;
