//! The entries of the catalogue with their checks. `CONTRIBUTING.md` describes how to add an alarm.

use super::catalogue::{Area, Entry, Label, Need, Source};
use super::facts::{Check, ClusterFacts, Condition, ProbedNode, ProxyProbe, ReplicaFacts, Reports};
use super::finding::Finding;
use crate::handlers::shared::context::Context;
use mux_proto::mux::v1::GetOverviewResponse;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;

const TAKE_BACKUP: &str = "Take a backup with `muxcli backup save FILE`.";

/// Defines a file's entries, and lists them in `ENTRIES`.
macro_rules! entries {
    ($($name:ident = $entry:expr;)*) => {
        $(pub const $name: Entry = $entry;)*
        pub(super) const ENTRIES: &[Entry] = &[$($name),*];
    };
}

pub mod backups;
pub mod certificates;
pub mod clocks;
pub mod configuration;
pub mod disks;
pub mod guarantees;
pub mod journals;
pub mod liquidity;
pub mod nodes;
pub mod offers;
pub mod paging;
pub mod payments;
pub mod proxies;
pub mod replicas;
pub mod sending;
pub mod webhooks;

pub(super) const ALL: &[(&[Entry], &[Check])] = &[
    (replicas::ENTRIES, replicas::CHECKS),
    (configuration::ENTRIES, configuration::CHECKS),
    (clocks::ENTRIES, clocks::CHECKS),
    (certificates::ENTRIES, certificates::CHECKS),
    (disks::ENTRIES, disks::CHECKS),
    (backups::ENTRIES, backups::CHECKS),
    (nodes::ENTRIES, nodes::CHECKS),
    (proxies::ENTRIES, proxies::CHECKS),
    (journals::ENTRIES, journals::CHECKS),
    (guarantees::ENTRIES, guarantees::CHECKS),
    (liquidity::ENTRIES, liquidity::CHECKS),
    (offers::ENTRIES, offers::CHECKS),
    (payments::ENTRIES, payments::CHECKS),
    (sending::ENTRIES, sending::CHECKS),
    (webhooks::ENTRIES, webhooks::CHECKS),
    (paging::ENTRIES, &[]),
];
