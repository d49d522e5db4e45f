//! Tests of complete replicas: consensus, storage and network together.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "these are tests")]

// The `a_` prefix makes these slow tests start first, because tests start in alphabetical order.
#[path = "member_slots.rs"]
mod a_member_slots;
mod addresses;
mod archive;
mod backups;
mod bootstrap;
mod catch_up;
mod certificates;
mod cluster;
mod damage;
mod desired_members;
mod disk_faults;
mod divergence;
mod elections;
mod engine;
mod failover;
mod failure_detector;
mod failures;
mod group_commit;
mod identity;
mod invoices;
mod joining;
mod leadership;
mod members;
mod restoring;
mod retention;
mod snapshots;
mod upgrade;
