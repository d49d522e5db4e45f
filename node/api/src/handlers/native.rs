//! The cluster's own API, `mux.v1`. Each file implements one service, one call or a few related calls.
//!
//! * `services` maps the RPCs of `InvoiceService` and `ClusterService` to their handlers.
//! * `console` has what the web console needs beyond the other services.
//! * `lnurl` creates the invoices for Lightning addresses.

mod addresses;
mod applications;
mod audit_detail;
mod backup;
mod books;
mod cancel_invoice;
mod certificates;
mod clock;
mod console;
mod credential_key;
mod decommission;
mod definition;
mod drain;
mod firewall;
mod front_nodes;
mod htlcs;
mod invoices;
mod ledger;
mod lnurl;
mod members;
mod offers;
mod recovery;
mod refusals;
mod route_hints;
mod search;
mod sending;
mod services;
mod settings;
mod spreadsheet;
mod status;
mod verified_backup;
mod want_members;
mod webhooks;

pub(crate) use addresses::AddressApi;
pub(crate) use applications::ApplicationApi;
pub use backup::UNCONFIRMED_BACKUP;
pub(crate) use books::BooksApi;
pub(crate) use certificates::CertificateApi;
pub(crate) use clock::ClockApi;
pub(crate) use console::ConsoleApi;
pub(crate) use credential_key::CredentialKeyApi;
pub(crate) use decommission::DecommissionApi;
pub(crate) use definition::DefinitionApi;
pub use drain::REPLICA_STOPPED;
pub(crate) use firewall::FirewallApi;
pub(crate) use front_nodes::JoinApi;
pub(crate) use ledger::LedgerApi;
pub(crate) use offers::OfferApi;
pub(crate) use recovery::{RecoveryApi, refuse_if_suspended};
pub(crate) use route_hints::RouteHints;
pub(crate) use search::SearchApi;
pub(crate) use sending::SendingApi;
pub use services::{Cluster, Invoices};
pub use webhooks::Webhooks;
