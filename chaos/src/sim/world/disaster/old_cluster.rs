//! What the lost cluster had, and the return of its majority.

use super::Disaster;
use crate::sim::coverage::Condition;
use crate::sim::host::{CrashKind, HostId};
use crate::sim::random;
use crate::sim::time::SimTime;
use crate::sim::world::load::ProposalRecord;
use crate::sim::world::replica_host::ReplicaHost;
use mux_raft::consensus::Consensus as _;
use mux_raft::types::{CircuitKey, LogIndex, NodePubkey};
use muxd_server::restore::Recovered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of old replicas that can return.
pub(super) const MAJORITY: usize = 2;

/// How far a proxy's copy of the Raft log may lag.
const LAG_MAX: Duration = Duration::from_secs(1);

/// How much longer the old majority may need to reach a proxy, because of faults.
const NOTICE_MAX: Duration = Duration::from_secs(40);

#[derive(Default)]
pub(super) struct OldCluster {
    /// The state hash that a replica had after an entry, and the first time at which one had it, by generation and index.
    pub(super) states: BTreeMap<(u64, LogIndex), ([u8; 32], SimTime)>,
    /// The entry of the first cluster that every intact copy of the Raft log must have.
    pub(super) copied: Option<LogIndex>,
    hosts: Vec<ReplicaHost>,
    /// When those hosts start, and when they are stopped for good.
    running: Option<(SimTime, SimTime)>,
    /// Whether one of them has learned that it is fenced.
    has_noticed: bool,
    /// The fenced front nodes, each with the HTLCs that it had when the restore ended.
    fenced: BTreeMap<NodePubkey, BTreeSet<CircuitKey>>,
}

impl OldCluster {
    pub(super) fn may_act(&self) -> bool {
        !self.hosts.is_empty() && !self.has_noticed
    }
}

impl Disaster {
    pub(super) fn note_states(&mut self) {
        // A rolled-back cluster elects leaders before it is suspended.
        let running = self.hosts.iter().filter_map(ReplicaHost::replica);
        for replica in running.filter(|one| !one.replica.state().suspension().awaits_proxies()) {
            let (at, hash) = replica
                .read(|state| ((state.restore.generation(), state.applied().index), state.chain_hash()));
            self.old.states.entry(at).or_insert((hash, self.now));
        }
    }

    /// Returns the last entry that the first cluster had applied a second ago.
    pub(super) fn entry_due_in_copies(&self) -> Option<LogIndex> {
        let mut states = self.old.states.range(..(1, 0)).rev();
        states.find(|(_, (_, since))| self.now.since(*since) >= LAG_MAX).map(|((_, index), _)| *index)
    }

    /// Checks that a replay has reached a state of the lost cluster, and a recent one if nothing limited it.
    pub(super) fn check_replay(&mut self, recovered: &Recovered, is_unlimited: bool) -> Result<(), String> {
        let (origin, hash) = recovered.replayed;
        let lost = self.old.states.get(&(origin.generation, origin.index));
        self.coverage.met_if(Condition::ReplayCompared, lost.is_some() && recovered.last_copied > 0);
        if lost.is_some_and(|(lost, _)| *lost != hash) {
            return Err(format!("replay: the state after entry {} is not the lost cluster's", origin.index));
        }
        match self.old.copied.take().filter(|_| is_unlimited).map(|due| due.max(recovered.last_copied)) {
            Some(due) if origin.index < due => {
                Err(format!("replay: it ended at entry {} instead of {due}", origin.index))
            }
            _ => Ok(()),
        }
    }

    /// Keeps the disks of a majority of the lost replicas, on hosts that the operator cannot reach.
    pub(super) fn keep_old_majority(&mut self) {
        let first = self.clients.id().0 + 1;
        let hosts = self.hosts[..MAJORITY].iter_mut().zip(first..);
        self.old.hosts = hosts.map(|(host, id)| host.move_away(HostId(id), &self.config)).collect();
    }

    /// Chooses when the old majority returns after a restore.
    pub(super) fn expect_old_majority(&mut self, recovered: &Recovered) {
        if self.old.hosts.is_empty() {
            return;
        }
        let start = self.now + random::time_in(&mut self.rng, &(0..=12_000));
        self.old.running = Some((start, start + random::time_in(&mut self.rng, &(4_000..=15_000))));
        for lnd in
            self.lnds.iter().filter(|lnd| !recovered.unfenced.iter().any(|(alias, _)| alias == lnd.alias()))
        {
            let htlcs = lnd.running().into_iter().flat_map(|node| node.ledger().htlcs);
            let keys = htlcs.map(|htlc| CircuitKey {
                node: lnd.node(),
                chan_id: htlc.chan_id,
                htlc_id: htlc.htlc_id,
            });
            self.old.fenced.insert(lnd.node(), keys.collect());
        }
    }

    /// Returns how long payments must continue so that the old majority can compete for them.
    pub(super) fn old_majority_stays(&self) -> Duration {
        self.old.running.map_or(Duration::ZERO, |(_, end)| end.since(self.now))
    }

    /// Runs until the old majority has noticed the fence. Otherwise the run could end before that is overdue.
    pub(super) fn await_fencing(&mut self) -> Result<(), String> {
        if self.old.running.is_some() && !self.old.has_noticed && !self.old.fenced.is_empty() {
            self.heal()?;
            self.run_until(2 * NOTICE_MAX, |run| run.old.running.is_none())?;
        }
        Ok(())
    }

    pub(super) fn step_old_majority(&mut self, now: SimTime, until: SimTime) -> Result<(), String> {
        let Some((start, end)) = self.old.running.filter(|(start, _)| now >= *start) else { return Ok(()) };
        if now >= end && (self.old.has_noticed || self.old.fenced.is_empty()) {
            self.stop_old_majority();
            return Ok(());
        }
        if now.since(end) > NOTICE_MAX {
            return Err("fence: the old cluster still takes work".into());
        }
        if self.old.hosts.iter().all(|host| !host.is_up()) {
            self.log(format_args!("the old majority returns (due at {start})"));
            let no_load = ProposalRecord::new(self.config.seed, self.config.load.clone());
            self.old.hosts.iter_mut().for_each(|host| host.start(now, &no_load, &self.coverage));
        }
        for host in &mut self.old.hosts {
            host.step(now, until);
            let Some(old) = host.seen() else { continue };
            if old.replica.suspension().is_some() && !std::mem::replace(&mut self.old.has_noticed, true) {
                self.coverage.met(Condition::OldMajorityFenced);
            }
            for (node, earlier) in &self.old.fenced {
                if let Some(key) = old.read(|state| {
                    state.receiving.htlcs_of(node).map(|htlc| htlc.key).find(|key| !earlier.contains(key))
                }) {
                    return Err(format!("fence: the old cluster got {key}, which arrived after the restore"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn stop_old_majority(&mut self) {
        (self.old.running, self.old.has_noticed) = (None, false);
        self.old.fenced.clear();
        for mut host in std::mem::take(&mut self.old.hosts) {
            host.end(CrashKind::Killed);
        }
    }
}
