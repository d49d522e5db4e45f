//! Access to the client API: the table of RPCs, the admission of calls by macaroon, and the audit log.
//!
//! Start reading at [`rpc`].

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod audit;
pub mod grpc_timeout;
pub mod macaroon;
pub mod rpc;
