//! The faults before and after a disaster, and the record of which of them may cause a gap.

use super::{CHECK_INTERVAL, Disaster};
use crate::lndsim::core::Command;
use crate::sim::coverage::Condition;
use crate::sim::host::CrashKind;
use crate::sim::lnd::LndHost;
use crate::sim::random;
use crate::sim::time::SimTime;
use mux_proto::lndsim::v1::force_close_request::Commitment;
use mux_proto::lndsim::v1::{ForceCloseRequest, OpenChannelRequest, RestartRequest, SetHeightRequest};
use mux_raft::machine::State;
use mux_raft::machine::model::InvoiceState;
use mux_raft::machine::restore::RestoreGap;
use mux_raft::types::NodePubkey;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time in which a healthy cluster must bring the journals up to date.
const CATCH_UP: Duration = Duration::from_secs(3);

// Probabilities per `CHECK_INTERVAL`.
const FAULT_CHANCE: f64 = 0.012;
const RECOVERY_CHANCE: f64 = 0.15;
const BACKUP_CHANCE: f64 = 0.04;
const BLOCK_CHANCE: f64 = 0.005;

#[derive(Clone, Copy, Debug)]
enum Fault {
    CrashReplica,
    CrashProxy,
    CrashLnd,
    RestartLnd,
    /// The payer of an accepted hold invoice closes the channel.
    ForceClose,
    /// The first node's proxy loses its directory, with its journals and its fence.
    WipeProxy,
}

/// Why the first front node's journal is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalFault {
    NoProxy,
    FailingDisk,
    /// The journal is lost together with the replicas.
    Lost,
    /// The proxy is down during the first restore.
    Unreachable,
}

#[derive(Debug, Default)]
pub(super) struct FaultPlan {
    enabled: Vec<Fault>,
    journal: Option<JournalFault>,
    /// The nodes for which a restore may report a gap.
    pub(super) damaged: BTreeSet<NodePubkey>,
    /// The nodes whose proxy crashed, until the cluster has had the time to bring their journals up to date.
    crashed: BTreeSet<NodePubkey>,
    /// Whether the current cluster has had that time at least once. It can repair a journal only from its own cursor.
    has_cursors: bool,
    /// Whether a restore with internal payments had a reason to lack entries of the Raft log.
    pub(super) may_lack_internal: bool,
    /// Whether [`Fault::WipeProxy`] has happened.
    pub(super) is_wiped: bool,
    /// Whether a nearly full volume has shortened the copies of the Raft log.
    pub(super) was_nearly_full: bool,
    /// The last time at which a process or a link was down.
    disturbed_at: SimTime,
}

impl FaultPlan {
    pub(super) fn draw(lnds: &mut [LndHost], seed: u64, rng: &mut StdRng) -> Self {
        use JournalFault::{FailingDisk, Lost, NoProxy, Unreachable};
        let all =
            [Fault::CrashReplica, Fault::CrashProxy, Fault::CrashLnd, Fault::RestartLnd, Fault::ForceClose];
        // Only a journal without another gap can prove that it is complete.
        let mut enabled: Vec<_> =
            all.into_iter().filter(|_| rng.random_bool(0.35) && !Disaster::delays_journal(seed)).collect();
        let journal =
            [NoProxy, FailingDisk, Lost, Unreachable].choose(rng).copied().filter(|_| rng.random_bool(0.35));
        let journal = if Disaster::loses_journal(seed) {
            Some(Lost)
        } else if Disaster::delays_journal(seed) {
            Some(Unreachable)
        } else if Disaster::outlasts_expiry(seed) || Disaster::restarts_everything(seed) {
            None
        } else if Disaster::rolls_back(seed) {
            enabled.extend((rng.random() && !lnds[0].is_cln()).then_some(Fault::WipeProxy));
            None
        } else {
            journal
        };
        if journal == Some(NoProxy) {
            lnds[0].remove_proxy();
        }
        Self {
            enabled,
            journal,
            damaged: journal.iter().map(|_| lnds[0].node()).collect(),
            ..Self::default()
        }
    }

    pub(super) fn explains(&self, gap: &RestoreGap) -> bool {
        self.damaged.iter().any(|damaged| gap.node.is_none_or(|node| node == *damaged))
            || (self.may_lack_internal && gap.node.is_none())
    }

    fn note_proxy_crash(&mut self, node: NodePubkey) {
        if self.has_cursors { &mut self.crashed } else { &mut self.damaged }.insert(node);
    }
}

impl Disaster {
    pub(super) fn run_with_faults(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now + time;
        while self.now < end {
            self.recover(RECOVERY_CHANCE);
            for fault in self.faults.enabled.clone() {
                if self.rng.random_bool(FAULT_CHANCE) {
                    self.inject(fault);
                }
            }
            if self.faults.journal == Some(JournalFault::FailingDisk) && self.rng.random_bool(RECOVERY_CHANCE)
            {
                let is_failing = self.rng.random();
                self.log(format_args!("the first journal's disk fails: {is_failing}"));
                self.lnds[0].receipts().set_failing(is_failing);
            }
            if self.rng.random_bool(BLOCK_CHANCE) {
                self.mine(1);
            }
            if self.rng.random_bool(BACKUP_CHANCE) {
                self.take_backup()?;
            }
            self.accept_gaps();
            self.run_for(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Returns whether every front node has a proxy that can store its fence.
    pub(super) fn has_fences(&self) -> bool {
        !matches!(self.faults.journal, Some(JournalFault::NoProxy | JournalFault::FailingDisk))
    }

    fn crash_kind(&mut self) -> CrashKind {
        if self.rng.random_bool(0.25) { CrashKind::PowerCut } else { CrashKind::Killed }
    }

    fn inject(&mut self, fault: Fault) {
        let (how, at) = (self.crash_kind(), self.rng.random_range(0..self.lnds.len()));
        let lnd = &mut self.lnds[at];
        let mut column = lnd.column();
        match fault {
            Fault::CrashReplica => {
                let at = self.rng.random_range(0..self.hosts.len());
                column = self.hosts[at].column();
                self.hosts[at].end(how);
            }
            // The proxy of a Core Lightning node shares the node's host.
            Fault::CrashProxy | Fault::CrashLnd if lnd.is_cln() => {
                self.faults.note_proxy_crash(lnd.node());
                lnd.end(how);
            }
            Fault::CrashProxy => {
                self.faults.note_proxy_crash(lnd.node());
                lnd.end_proxy(how);
            }
            Fault::CrashLnd => lnd.end(how),
            Fault::RestartLnd => lnd.command(Command::Restart(RestartRequest::default())),
            Fault::ForceClose => return self.force_close(at),
            // An old cluster that has never seen the fence cannot know that it was replaced.
            Fault::WipeProxy if self.old.may_act() || self.rollback.is_some() => return,
            Fault::WipeProxy => {
                self.coverage.met(Condition::ProxyWiped);
                self.faults.is_wiped = true;
                self.faults.damaged.insert(self.lnds[0].node());
                self.lnds[0].lose_receipts();
            }
        }
        self.faults.disturbed_at = self.now;
        self.trace.event(self.now, column, format_args!("{fault:?} ({how:?})"));
    }

    fn force_close(&self, at: usize) {
        let lnd = &self.lnds[at];
        let mut htlcs = lnd.running().into_iter().flat_map(|node| node.ledger().htlcs);
        let held = htlcs.find(|htlc| {
            htlc.outcome.is_none() && htlc.closing_unix_ms == 0 && self.shop.is_paid_out(&htlc.payment_hash)
        });
        let Some(chan_id) = held.map(|htlc| htlc.chan_id) else { return };
        self.trace.event(self.now, lnd.column(), format_args!("a payer force-closes {chan_id}"));
        self.coverage.met(Condition::HoldForceClosed);
        let commitment = Commitment::RemotePrevious.into();
        lnd.command(Command::ForceClose(ForceCloseRequest { chan_id, commitment, wait_for_block: false }));
        lnd.command(Command::OpenChannel(OpenChannelRequest::default()));
    }

    pub(super) fn mine(&self, blocks: u32) {
        self.chain.grow(blocks);
        let height = self.chain.height();
        self.log(format_args!("block {height}"));
        self.lnds.iter().for_each(|lnd| lnd.command(Command::SetHeight(SetHeightRequest { height })));
    }

    /// Starts each process that is down with this probability.
    fn recover(&mut self, chance: f64) {
        for at in 0..self.members {
            if !self.hosts[at].is_up() && self.rng.random_bool(chance) {
                self.start_replica(at);
            }
        }
        self.recover_nodes(chance);
    }

    pub(super) fn end_proxies(&mut self) {
        self.log(format_args!("all proxies crash"));
        for lnd in &mut self.lnds {
            self.faults.note_proxy_crash(lnd.node());
            if lnd.is_cln() {
                lnd.end(CrashKind::Killed);
            } else {
                lnd.end_proxy(CrashKind::Killed);
            }
        }
    }

    pub(super) fn recover_nodes(&mut self, chance: f64) {
        for lnd in &mut self.lnds {
            if (!lnd.is_up() || lnd.is_proxy_down()) && self.rng.random_bool(chance) {
                self.trace.event(self.now, lnd.column(), format_args!("starts"));
                if !lnd.is_up() {
                    lnd.start(self.now);
                }
                lnd.start_proxy(self.now);
            }
        }
    }

    /// Ends all faults, and waits until the journals are up to date.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.recover(1.0);
        self.lnds[0].receipts().set_failing(false);
        self.wait_for("all links to be live", |run| {
            run.now.since(run.faults.disturbed_at) > CATCH_UP + CHECK_INTERVAL
        })
    }

    pub(super) fn track_health(&mut self) {
        let is_live = |state: &State, lnd: &LndHost| {
            lnd.is_up() && !lnd.is_proxy_down() && state.nodes().is_link_live(&lnd.node())
        };
        let are_live = |state: &State| self.lnds.iter().all(|lnd| is_live(state, lnd));
        let are_up = self.hosts[..self.members].iter().all(|host| host.replica().is_some());
        if !are_up
            || !self.leader().is_some_and(|leader| leader.status.borrow().quorum && leader.read(are_live))
        {
            self.faults.disturbed_at = self.now;
        } else if self.now.since(self.faults.disturbed_at) > CATCH_UP {
            self.faults.crashed.clear();
            self.faults.has_cursors = true;
        }
    }

    /// Destroys all replicas, often in the middle of a settlement, and runs until the operator begins the restore.
    pub(super) fn lose_all_replicas(&mut self) -> Result<(), String> {
        if self.rng.random() {
            let is_settling = |state: &State| {
                state.receiving.decided_from(1).any(|one| one.state == InvoiceState::Settling)
            };
            self.run_until(CATCH_UP, |run| run.leader().is_some_and(|leader| leader.read(is_settling)))?;
        }
        let delay = random::time_in(&mut self.rng, &(0..=150));
        self.run_for(delay)?;
        let cut = self.cut_off_copies()?;
        self.read_books()?;
        self.stop_old_majority();
        let is_first = self.shop.history().restores == 0;
        let is_healthy = self.now.since(self.faults.disturbed_at) > CATCH_UP && self.faults.journal.is_none();
        let has_copies = is_first
            && is_healthy
            && !self.faults.is_wiped
            && !self.faults.was_nearly_full
            && self.config.keep_logs >= super::LONG_LOG;
        self.old.copied = self.entry_due_in_copies().filter(|_| has_copies);
        let how = self.crash_kind();
        self.log(format_args!("all replicas are lost ({how:?})"));
        for host in &mut self.hosts {
            host.end(how);
        }
        for (replica, proxy) in cut {
            self.network.break_connections(replica, proxy);
            self.network.release(replica, proxy);
        }
        if is_first && self.has_fences() && self.rng.random() {
            self.keep_old_majority();
        }
        self.rollback = None;
        (self.members, self.faults.has_cursors, self.faults.disturbed_at) = (0, false, self.now);
        self.faults.damaged.append(&mut self.faults.crashed);
        let outage = random::time_in(&mut self.rng, &(0..=6_000));
        self.run_with_faults(outage)?;
        if self.faults.journal == Some(JournalFault::Lost) {
            self.lnds[0].lose_receipts();
        }
        self.recover(1.0);
        if self.faults.journal.take_if(|fault| *fault == JournalFault::Unreachable).is_some() {
            self.lnds[0].end_proxy(CrashKind::Killed);
        }
        self.run_for(CATCH_UP)
    }
}
