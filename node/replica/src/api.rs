//! The client API: the multiplexer's own `mux.v1`, LND's (`lnd`), and lnmux-compatible `lnmux.Service`, over gRPC with TLS.
//!
//! Any replica serves any call: writes go through consensus, reads wait for a read barrier unless they ask
//! for stale ones. One file per call (or pair of calls). A preimage is only ever put into an answer when the
//! invoice is decided in this replica's applied state (promise 1 of the design); `view` is the one place
//! that does it, but for `lnmux.return_preimage`, which an operator has to ask for.

mod add_invoice;
mod backup;
mod cancel_invoice;
mod context;
mod drain;
mod error;
mod events;
mod front_nodes;
mod hints;
mod htlcs;
mod invoices;
mod lnd;
mod lnmux;
mod lnurl;
mod members;
mod services;
mod settings;
mod settle_invoice;
mod shared_lookup;
mod status;
mod subscription;
mod view;
mod want_members;
mod webhooks;

pub use crate::macaroon::{AdminToken, METADATA_KEY};
pub use context::{ApiConfig, Context, LinkView};
pub use drain::{DrainOrder, DrainReport};
pub use error::ApiError;
pub use events::AFTER_SEQUENCE;
pub use lnd::LndServices;
pub(crate) use lnd::{answer_elsewhere, fail_payments};
pub use lnmux::LnmuxService;
pub use services::{Cluster, Invoices};
pub use webhooks::Webhooks;
