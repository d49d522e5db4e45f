//! Leadership changes, and the tasks that only the leader runs.
//!
//! * `failover`: replaces a dead or unresponsive leader before its lease expires.
//! * `transfer`: transfers leadership gracefully.
//! * `periodic`: sends heartbeats, proposes ticks, compares wall clocks and records replication progress.
//! * `unresponsive`: detects replicas that stop responding although their connections stay open.
//! * `time_keeper`: keeps log time for the current term.

mod failover;
mod periodic;
mod time_keeper;
mod transfer;
mod unresponsive;

pub(crate) use failover::{Failover, replace_dead_leader};
pub(crate) use periodic::lead;
pub(crate) use time_keeper::{AppliedTime, LogTimeKeeper};
pub(crate) use transfer::LeaderTransfer;
