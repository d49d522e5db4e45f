//! The client API over real gRPC with TLS, on the real state machine without consensus.

mod access;
mod backups;
mod ending;
mod events;
mod failures;
mod invoices;
mod limits;
mod lnd;
mod lnd_payments;
mod lnd_settled;
mod lnmux;
mod lnurl;
mod macaroons;
mod quorum;
mod rest;
pub(crate) mod server;
mod settle;
mod webhooks;
