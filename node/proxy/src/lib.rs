//! `muxd proxy`: stands beside one LND node and shares its interceptor stream, the *seat*.
//!
//! LND has one seat, fails every new HTLC while it is empty, and keeps it for a client whose host has died. The proxy sits there
//! all the time; replicas of a cluster and other interceptors connect to it as if it were LND.
//!
//! * `seat`: who gets which HTLC, and whose answer counts. `desk`: the task that sits in the seat.
//! * `clients`: the call that the proxy serves itself; `access`: who may make it. `passage`: the way to LND for all others.
//! * `service`: all of that together. `config`: what a proxy is told. `run`: its listeners; `succession`: how
//!   another process takes over; `pages`, `measure`: what it says of itself.
//! * `standby`: the process that takes over after a crash. `upstream`: a client's connection to LND.
//!
//! `seat` and `desk` use the types in [`muxd_lightning::htlc`]. `clients` converts them with [`muxd_front_node::adapter`].

mod access;
mod clients;
mod config;
mod desk;
mod measure;
mod pages;
mod passage;
mod run;
mod seat;
mod service;
mod standby;
mod succession;
mod upstream;

pub use config::FILES_OF_LND;
pub use config::{Interceptor, ProxyConfig};
pub use pages::serve_liveness;
pub use run::{Proxy, ProxyError};
pub use service::{Service, Side};
pub use standby::{Parent, StandbyMode, become_active, supervise};
pub use succession::own_command;
pub use succession::{Line, hand_over};
