//! The components of a replica around consensus: the links to the front nodes, the sender, webhooks, macaroons and the
//! cluster's definition. `muxd_api` serves them to clients, and `muxd_server` assembles them.
//!
//! Start reading at [`link`].

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod atomic_file;
pub mod clocks;
pub mod config;
pub mod credentials;
pub mod definition;
pub mod egress_proxy;
pub mod fault;
pub mod http_client;
pub mod ip_network;
pub mod joined;
pub mod link;
pub mod lnurl;
pub mod macaroon;
pub mod offers;
pub mod paid_offers;
pub mod payout_causes;
pub mod recipients;
pub mod sending;
pub mod shutdown;
pub mod takeover;
pub mod telemetry;
pub mod webhook;
mod wiring;
pub mod zones;

pub use wiring::NodeWiring;
