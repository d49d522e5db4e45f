//! Every fault raises its alarm, and no routine procedure raises one. docs/testing.md describes both tests.
//!
//! `cases` is the table of faults, and `driver` runs one of its rows. `routine` follows the manual. Both use a
//! `MonitoredCluster`, which is the cluster of the end-to-end tests with a real Prometheus.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers")]

mod case;
mod cases;
mod driver;
mod entry;
mod faults;
mod monitored;
mod observer;
#[allow(dead_code, unreachable_pub, reason = "shared test code")]
#[path = "../real_nodes/guide/page.rs"]
mod page;
mod prometheus;
mod routine;
#[path = "../e2e/support/mod.rs"]
mod support;

/// The rows of the table have small clusters, and mostly wait.
const CLUSTERS_PER_CORE: std::ops::RangeInclusive<usize> = 1..=4;
