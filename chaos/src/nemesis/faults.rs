//! Schedules, injects and lifts faults.
//!
//! `schedule` derives the order and timing of faults from the seed. `engine` owns the cluster, starts and ends each
//! fault, and detects replicas that exit unexpectedly. Faults normally overlap; `isolated` injects one at a time. A
//! fault's target is chosen when the fault starts, so that a majority keeps working unless the fault is meant to
//! prevent that. `scope` lists the faults that can instead hit all replicas, proxies or front nodes, and `all_at_once`
//! starts them.

mod all_at_once;
mod begin;
mod disk;
mod engine;
mod full_disk;
mod isolated;
mod kind;
mod lnd;
mod replacement;
mod schedule;
mod scope;
mod target;
mod versions;

pub(crate) use disk::SlowDisk;
pub(crate) use engine::{FaultEngine, FaultRecord, FaultResources};
pub(crate) use kind::FaultKind;
pub(crate) use lnd::mine;
pub(crate) use schedule::FaultSchedule;
pub(crate) use scope::{Fault, FaultScope};
pub(crate) use versions::UpgradePhase;
