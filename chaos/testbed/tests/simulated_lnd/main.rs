//! Tests of the simulated LND over gRPC, and of the links and the proxy that connect to it.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers")]

mod faults;
mod grpc;
mod link;
mod paying;
mod process;
mod proxy;
mod support;
