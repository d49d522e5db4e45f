//! Checks that this replica may participate in the cluster, before it votes.
//!
//! The local disk alone cannot show that: it may be empty because the old disk was lost, or it may be an outdated copy.
//! In both cases the replica's vote could elect a leader that lacks entries which were committed with this replica's
//! acknowledgement. The replica therefore checks with its peers first.
//!
//! * `bootstrap`: handles an empty store, which means a new replica, a lost disk or a new cluster.
//! * `new_cluster`: the rules for bootstrapping a new cluster.
//! * `stale_log`: checks that a non-empty store has every entry that this replica ever acknowledged.
//! * `acknowledged`: tracks what the other replicas have acknowledged, to answer their checks.
//! * `reminder`: limits how often the reason for waiting is logged.
//!
//! `crate::network` enforces the result. Its `ParticipationGate` limits what the replica may do in the meantime, and it
//! checks on every message that the replica id matches the data directory.

mod acknowledged;
mod bootstrap;
mod new_cluster;
mod reminder;
mod stale_log;

pub(crate) use acknowledged::AcknowledgedPositions;
pub(crate) use bootstrap::bootstrap_or_join;
pub(crate) use new_cluster::BootstrapState;
