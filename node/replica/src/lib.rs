//! The replica: links to the front nodes, the client API and the process around the replicated state machine of `mux_raft`.
//!
//! Start reading at [`server::Node`].

pub mod api;
mod audit;
pub mod config;
pub mod fault;
mod founding_order;
mod grpc_timeout;
pub mod init;
mod ip_network;
pub mod kubernetes;
pub mod link;
pub mod lnurl;
pub mod macaroon;
pub mod rest;
pub mod restore;
mod rpc;
mod sending;
pub mod server;
pub mod shutdown;
pub mod telemetry;
pub mod webhook;
mod wiring;
mod zones;

pub use wiring::NodeWiring;
