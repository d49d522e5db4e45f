//! A replica's client API.
//!
//! * [`handlers`]: the RPCs of the cluster's own API, LND's and lnmux's.
//! * [`rest`]: translates REST to those RPCs, and serves the console.
//! * `dispatch`: confines an application's calls to its own data.
//! * `hidden_paths`: removes the server's file paths from what applications receive.
//! * `sharing`: keeps one application from using up the replica.
//! * `instrument`: the metrics and limits of every call.
//! * [`server`]: assembles the services with their middleware, and runs the listener.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod dispatch;
pub mod handlers;
mod hidden_paths;
mod instrument;
pub mod rest;
pub mod server;
mod sharing;
