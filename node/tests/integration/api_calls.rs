//! Tests the client API over real gRPC with TLS, using the real state machine without Raft.

mod access;
mod backups;
mod definition;
mod descriptions;
mod ending;
mod events;
mod failures;
mod floor;
mod invoices;
mod limits;
mod lnd;
mod lnd_applications;
mod lnd_payments;
mod lnd_requests;
mod lnd_settled;
mod lnmux;
mod lnurl;
mod macaroons;
mod offer_service;
mod owned_invoices;
mod quorum;
mod references;
mod rest;
mod revoked_streams;
pub(crate) mod server;
mod settle;
pub(crate) mod webhooks;
