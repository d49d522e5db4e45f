//! The parts of the web console that replicas and proxies share.
//!
//! * [`files`] serves the browser code in `assets/`, which is compiled into the program.
//! * [`token`] wraps a macaroon in a short-lived token.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod files;
pub mod token;
