//! The client API over gRPC with TLS: the native `mux.v1`, the LND-compatible services (`lnd`) and `lnmux.Service`.
//!
//! Any replica serves any call. Writes go through Raft, and reads wait for a read barrier unless the client requests a
//! stale read. Each file implements one call or a few related calls.
//!
//! A response contains a preimage only if the invoice is decided in this replica's applied state. `view` enforces this
//! guarantee. The only exception is `lnmux.return_preimage`, which an operator must enable.

mod add_invoice;
mod addresses;
pub mod alarms;
mod applications;
mod audit_detail;
mod backup;
mod books;
mod cancel_invoice;
mod certificates;
mod clock;
mod console;
mod context;
mod credential_key;
mod decommission;
mod definition;
mod drain;
mod error;
mod events;
mod firewall;
mod front_nodes;
mod guarantees;
mod hints;
mod htlcs;
mod invoices;
mod last_backup;
mod ledger;
mod lnd;
mod lnmux;
mod lnurl;
mod members;
mod offers;
mod recovery;
mod refusals;
mod restore_gaps;
mod search;
mod sending;
mod services;
mod settings;
mod settle_invoice;
mod shared_lookup;
mod spreadsheet;
mod status;
mod subscription;
mod verified_backup;
mod view;
mod want_members;
mod webhooks;

pub(crate) use addresses::AddressApi;
pub(crate) use applications::ApplicationApi;
pub use backup::UNCONFIRMED_BACKUP;
pub(crate) use books::BooksApi;
pub(crate) use certificates::CertificateApi;
pub(crate) use clock::ClockApi;
pub(crate) use console::ConsoleApi;
pub use context::{ApiConfig, Context, LinkView, SharedContext};
pub(crate) use credential_key::CredentialKeyApi;
pub(crate) use decommission::DecommissionApi;
pub(crate) use definition::DefinitionApi;
pub use drain::{DrainOrder, DrainReport, REPLICA_STOPPED};
pub use error::ApiError;
pub use events::AFTER_SEQUENCE;
pub(crate) use firewall::FirewallApi;
pub(crate) use front_nodes::JoinApi;
pub(crate) use hints::RouteHints;
pub(crate) use ledger::LedgerApi;
pub use lnd::LndServices;
pub(crate) use lnd::{add_lnd_services, answer_elsewhere};
pub use lnmux::LnmuxService;
pub use muxd_replica::macaroon::{AdminToken, METADATA_KEY};
pub(crate) use offers::OfferApi;
pub(crate) use recovery::{RecoveryApi, refuse_if_suspended};
pub use restore_gaps::describe_gap;
pub(crate) use search::SearchApi;
pub(crate) use sending::SendingApi;
pub use services::{Cluster, Invoices};
pub use webhooks::Webhooks;

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;
