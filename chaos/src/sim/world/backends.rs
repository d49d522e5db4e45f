//! Faults that make LND nodes wait: stalled chain backends, thousands of blocks to catch up with, and busy databases.

use super::ghost_htlcs::is_over;
use super::lnd_faults::{self, LndFaultStep};
use super::{availability::AvailabilityTracker, blocks, environment::Environment, faults::ActiveFaults};
use crate::lndsim::core::Command;
use crate::sim::lnd::{LndHost, RunningLnd};
use crate::sim::{coverage::Condition, time::SimTime};
use mux_proto::lndsim::v1::{SetChainViewRequest, SetFlagsRequest, StopChainBackendRequest};
use mux_raft::types::BlockHeight;
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of blocks mined while a node's chain backend is stalled. It stays below the six unseen blocks
/// that the cluster allows for (`UNSEEN_BLOCKS_MIN` in `mux_raft::machine`).
const UNSEEN_MAX: u32 = 5;

/// The longest time from when a payer reads the chain height until it sends its payment.
const PAYS_WITHIN: Duration = Duration::from_secs(1);

/// The time within which replicas process their waiting HTLCs after LND answers `ListChannels` again.
const GOES_ON_WITHIN: Duration = Duration::from_secs(5);

/// The LND nodes that have a stalled chain backend or do not list their channels.
#[derive(Debug, Default)]
pub(super) struct BackendFaults {
    /// The nodes with a stalled chain backend, each with the chain height at which it stalled.
    stopped: BTreeMap<usize, BlockHeight>,
    /// The nodes that stopped listing their channels, each with the time at which it resumed, if it has.
    unlisted: BTreeMap<usize, Option<SimTime>>,
}

impl BackendFaults {
    /// Returns how many more blocks may be mined before a stalled node would miss more than [`UNSEEN_MAX`].
    pub(super) fn headroom(&self, height: BlockHeight) -> u32 {
        let first = self.stopped.values().min();
        first.map_or(u32::MAX, |since| (since + UNSEEN_MAX).saturating_sub(height))
    }

    /// Returns whether all nodes receive blocks.
    pub(super) fn all_work(&self) -> bool {
        self.stopped.is_empty()
    }

    /// Returns whether an HTLC may be waiting for the node to list its channels.
    pub(super) fn may_wait_for_list(&self, at: usize, now: SimTime) -> bool {
        self.unlisted
            .get(&at)
            .is_some_and(|until| until.is_none_or(|until| now.since(until) < GOES_ON_WITHIN))
    }

    /// Stalls the chain backend of this node, or of all nodes, because several nodes may share a backend.
    pub(super) fn stop_backend(&mut self, env: &Environment, faults: &mut ActiveFaults, at: usize) -> bool {
        let all = faults.rng.random_bool(0.5);
        let amid_block = faults.rng.random_bool(0.3);
        let time = faults.time(1_000..=25_000);
        let nodes = (0..env.lnds.len()).filter(|other| all || *other == at);
        let nodes: Vec<usize> = nodes.filter(|at| !self.stopped.contains_key(at)).collect();
        for at in &nodes {
            self.stopped.insert(*at, env.chain.height());
            let request = StopChainBackendRequest { stop: true, amid_block };
            env.lnds[*at].command(Command::StopChainBackend(request));
            faults.lnd_ends_in(env.now, time, LndFaultStep::Backend(*at));
        }
        env.coverage.met_if(Condition::BackendStopped, !nodes.is_empty());
        !nodes.is_empty()
    }

    pub(super) fn resume_backend(&mut self, env: &Environment, at: usize) {
        env.lnds[at].command(Command::StopChainBackend(StopChainBackendRequest::default()));
        self.stopped.remove(&at);
    }

    /// Makes the node replay its held HTLCs while it temporarily does not list its channels.
    pub(super) fn replay_without_lists(
        &mut self,
        env: &Environment,
        faults: &mut ActiveFaults,
        at: usize,
        node: &RunningLnd,
    ) -> bool {
        if self.unlisted.get(&at).is_some_and(Option::is_none) {
            return false;
        }
        self.stall_lists(env, faults, at);
        if faults.rng.random_bool(0.3) {
            return lnd_faults::storm(env, at, node);
        }
        lnd_faults::restart_twice(env, faults, at, node.state().held_htlcs > 0)
    }

    /// Stops the node from listing its channels for a while, unless it is already stopped.
    pub(super) fn stall_lists(&mut self, env: &Environment, faults: &mut ActiveFaults, at: usize) {
        if self.unlisted.get(&at).is_some_and(Option::is_none) {
            return;
        }
        self.unlisted.insert(at, None);
        env.lnds[at].command(lists_wait(true));
        // A replica gives up on the channel list after 5 s, so cover both shorter and longer stalls.
        let is_long = faults.rng.random_bool(0.4);
        let time = faults.time(if is_long { 6_000..=12_000 } else { 500..=6_000 });
        faults.lnd_ends_in(env.now, time, LndFaultStep::Lists(at));
    }

    pub(super) fn resume_lists(&mut self, env: &Environment, at: usize) {
        env.lnds[at].command(lists_wait(false));
        self.unlisted.insert(at, Some(env.now));
    }

    /// Mines thousands of blocks at once, as happens on test networks. Each node catches up at its own pace. Does
    /// nothing while HTLCs are in flight, because they would all expire.
    pub(super) fn leap(
        &self,
        env: &Environment,
        faults: &mut ActiveFaults,
        availability: &mut AvailabilityTracker,
    ) -> bool {
        let idle = |node: RunningLnd| node.ledger().htlcs.iter().all(is_over);
        let all_idle = env.lnds.iter().all(|lnd| lnd.running().is_some_and(idle));
        if !all_idle || !self.all_work() || env.any_on_chain() {
            return false;
        }
        for lnd in &env.lnds {
            let pace = faults.rng.random_range(200..=2_000);
            let view =
                SetChainViewRequest { blocks_per_second: Some(pace), ..SetChainViewRequest::default() };
            lnd.command(Command::SetChainView(view));
        }
        let blocks = faults.rng.random_range(1_000..=5_000);
        env.log(format_args!("{blocks} blocks are mined at once"));
        let nodes: Vec<_> = env.lnds.iter().map(LndHost::node).collect();
        nodes.into_iter().for_each(|node| availability.mark_unavailable_until(node, env.now + PAYS_WITHIN));
        blocks::mine(env, self, blocks);
        env.coverage.met(Condition::CaughtUp);
        true
    }
}

fn lists_wait(wait: bool) -> Command {
    Command::SetFlags(SetFlagsRequest { lists_wait: Some(wait), ..SetFlagsRequest::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mining_is_limited_while_a_backend_is_stalled() {
        assert_eq!(BackendFaults::default().headroom(800_000), u32::MAX);
        let stopped = BTreeMap::from([(0, 800_002), (1, 800_000)]);
        let backends = BackendFaults { stopped, ..BackendFaults::default() };
        assert_eq!(
            [800_000, 800_004, 800_005, 800_009].map(|height| backends.headroom(height)),
            [5, 1, 0, 0]
        );
    }
}
