//! The LND-compatible API: `lnrpc.Lightning`, `lnrpc.State`, `invoicesrpc.Invoices` and `verrpc.Versioner`. An
//! application that is written for LND can use a replica without changes. Each file implements one call or a few
//! related calls.
//!
//! * Status codes and error texts match LND's (see `error`). `mux.v1` has its own.
//! * By default, an invoice is SETTLED only after its final resolution. `view` maps the cluster's states to LND's four
//!   states.
//! * A preimage is returned only after the settle decision is committed, even if the client supplied it.
//! * `services` maps each RPC to its handler. `payments` has those for outgoing payments.
//! * `shared::relay` passes read-only calls about channels, peers and the graph on to the front nodes.
//! * `elsewhere` responds to the LND calls that a replica does not implement. The tests' `lnd_requests.txt` declares
//!   what becomes of each call and request field.

mod add;
mod balances;
mod blocks;
mod channel_events;
mod channels;
mod decode;
mod delete;
mod early;
mod elsewhere;
mod error;
mod feed;
mod graph;
mod htlcs;
mod info;
mod invoice_stream;
mod list;
mod lookup;
mod macaroons;
mod offers;
mod payments;
mod peer_events;
mod resolution;
mod services;
mod settle;
mod signatures;
mod silent;
mod single;
mod state;
mod stateless;
mod taken_over;
mod taken_over_streams;
mod version;
mod view;

pub(crate) use elsewhere::answer_elsewhere;
pub(crate) use services::add_lnd_services;

use crate::handlers::shared::context::Context;
use std::sync::Arc;

/// The implementation of the LND-compatible services.
#[derive(Clone)]
pub struct LndServices(pub Arc<Context>);
