//! End-to-end tests: replicas, proxies and simulated LND nodes run as separate processes.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers")]

/// The longest tests. Tests start in alphabetical order, so this module name makes them start first.
#[path = "."]
mod begin_first {
    mod readme;
    mod replays;
    mod rolling;
    mod sending;
}
mod applications;
mod backend_contract;
mod books;
mod certificates;
mod chaos_cluster;
mod cln;
mod clocks;
mod config;
mod definition;
mod demo_command;
mod disk_space;
mod drain;
mod failover;
mod faults;
mod firewall;
mod guarantees;
mod join;
mod leaving;
mod lnd;
mod lnd_api;
mod lost_files;
mod members;
mod node_releases;
mod observability;
mod offers;
mod payments;
mod proxy;
mod readme_support;
mod receipts;
mod references;
mod refusals;
mod released_files;
mod restore;
mod security;
mod stalled_logs;
mod support;
mod webhooks;

const CLUSTERS_PER_CORE: std::ops::RangeInclusive<usize> = 1..=4;
