//! Tests of the simulated LND over gRPC, and of `muxd proxy` in front of it.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers")]

mod faults;
mod grpc;
mod paying;
mod process;
mod proxy;
mod support;
