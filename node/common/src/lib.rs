//! Code shared by the replica, the proxy and the command-line tools: input parsers, configuration files, log output,
//! macaroons, rate limits, an HTTP server and the JSON encoding of the REST API.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod backoff;
pub mod config;
pub mod connect_error;
pub mod error_chain;
pub mod http;
pub mod input;
pub mod logs;
pub mod macaroon;
pub mod output;
pub mod public_ip;
pub mod rate;
pub mod rest;
pub mod server_paths;
pub mod task;
pub mod time;
pub mod tls;
