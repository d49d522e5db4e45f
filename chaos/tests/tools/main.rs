//! Tests of the benchmark, the fault injectors and their checkers.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers")]

mod bench_command;
mod check_histories;
mod lndsim_hosted;
mod nemesis_command;
mod sim_node;
mod sim_support;
mod simulate_command;
mod storage_command;
