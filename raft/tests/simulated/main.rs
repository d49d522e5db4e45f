//! Tests of complete replicas on one thread of a paused runtime. There are no sockets or other threads, and time
//! advances only when all tasks are idle.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "these are tests")]

mod cluster;
mod failover;
mod failure_detector;
mod group_commit;
mod points;
mod removal;
#[allow(dead_code, reason = "shared with the tests over sockets")]
#[path = "../replica/cluster.rs"]
mod replicas;
mod rules;
mod snapshot_transfer;
mod speed;
