//! A replica's client API.
//!
//! * [`handlers`]: the RPCs of the cluster's own API, LND's and lnmux's.
//! * [`rest`]: translates REST to those RPCs, and serves the console.
//! * `dispatch`: confines an application's calls to its own data.
//! * `instrument`: the metrics and limits of every call.
//! * [`server`]: assembles the services with their middleware, and runs the listener.

mod dispatch;
pub mod handlers;
mod instrument;
pub mod rest;
pub mod server;
