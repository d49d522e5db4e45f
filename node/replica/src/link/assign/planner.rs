use super::liveness::FollowerLiveness;
use super::mistaken;
use crate::definition::{self, is_removed};
use crate::link::config::LinksConfig;
use crate::zones::ZonesById;
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::model::FrontNode;
use mux_raft::machine::{Command, State};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{LogTimeMs, NodePubkey, ReplicaId};
use muxd_front_node::FrontNodeConfig;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Minimum time between two urgent moves of one link, such as away from a failed or draining owner. Other moves wait
/// for the longer `move_interval`.
const GONE_MOVE_INTERVAL_MS: u64 = 1_000;

/// Minimum time between the handovers of two links. When a front node fails an HTLC during its link's handover, the
/// payer immediately retries through another front node, whose link must be up at that moment.
const BETWEEN_HAND_OVERS_MS: u64 = 250;

/// Maximum time that a link handover waits for the previous one to commit. Otherwise both could take effect at once.
const MOVING_MS: u64 = 3_000;

/// Time that the leader waits before it reassigns the links of a crashed owner, so that another replica can claim them.
const CLAIM_TIME_MS: u64 = 300;

/// Time for which an owner must stay unresponsive before it loses a link without a proxy. Such a move fails the HTLCs that
/// arrive during it, and a stalled owner keeps LND's interceptor slot for longer anyway.
const UNPROXIED_SILENCE_MS: u64 = 600;

/// A link owner counts as alive if its last link report is newer than this, even if a slow disk delays its Raft
/// acknowledgements: it can still handle payments. Owners report every second.
const REPORTED_MS: u64 = 1_500;

/// Minimum time between attempts to register front nodes, which limits the retries if the state machine rejects one.
const REGISTER_INTERVAL_MS: u64 = 1_000;

/// Maximum time that a draining replica waits for one link to come up on its new owner before the next link is moved.
/// Links move one at a time, so that a payer can retry a failed HTLC through another front node.
const HAND_OVER_MS: u64 = 500;

/// Decides which replica owns each link. Pure; times are milliseconds of a monotonic clock.
#[derive(Debug)]
pub(super) struct AssignmentPlanner {
    config: Arc<LinksConfig>,
    live: FollowerLiveness,
    /// Replicas whose connections to this replica have closed, which indicates a crash. The other replicas see the same
    /// signal, and may take over the crashed replica's links before the leader reassigns them.
    ended: BTreeSet<ReplicaId>,
    /// The front nodes that this replica reaches through a proxy.
    proxied: BTreeSet<NodePubkey>,
    links: BTreeMap<NodePubkey, LinkHistory>,
    zones: BTreeMap<NodePubkey, String>,
    /// The replicas' zones as the platform reports them.
    replica_zones: ZonesById,
    /// The zones of the configuration and the Raft log, by member slot.
    seat_zones: ZonesById,
    /// Maps a replica's id to the id of the replica that it replaced, whose configured zone it inherits.
    seats: BTreeMap<ReplicaId, ReplicaId>,
    unbalanced_since: Option<u64>,
    registered_at: Option<u64>,
}

/// The current leader's observations of one link.
#[derive(Debug, Default)]
struct LinkHistory {
    moved_at: Option<u64>,
    assigned: Option<ReplicaId>,
    /// Time at which an owner change was last observed, whichever replica proposed it.
    changed_at: Option<u64>,
    down_since: Option<u64>,
    /// Time since which the owner has appeared to be down, which a slow disk can also cause.
    gone_since: Option<u64>,
    /// Time since which the owner has not answered probes.
    silent_since: Option<u64>,
    /// Log time of the latest link report, and the local time at which it was first observed.
    heard: Option<(LogTimeMs, u64)>,
    /// Time at which a new report from the current owner was last observed.
    reported_at: Option<u64>,
    /// Former owners that failed to bring the link up.
    tried: BTreeSet<ReplicaId>,
    /// Whether the last move was for a drain or for balancing, rather than because of a failure.
    by_choice: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
enum MoveReason {
    #[display("it has no owner")]
    Unassigned,
    #[display("its owner is down, lags or is not a voter")]
    OwnerGone,
    /// The owner does not even answer requests that need no disk access, so it is stalled and not merely slow.
    #[display("its owner is stalled")]
    OwnerSilent,
    #[display("its owner is draining")]
    Draining,
    #[display("its owner has no interceptor stream")]
    Down,
    #[display("its owner sends no reports")]
    Silent,
}

/// Returns whether the replica is draining. `draining` is the leader's own flag; followers announce theirs to the
/// leader.
fn leaves(raft: &RaftStatus, draining: bool, id: ReplicaId) -> bool {
    raft.leaving.contains(&id) || (draining && id == raft.id)
}

fn links_of(owners: &BTreeMap<NodePubkey, Option<ReplicaId>>, id: ReplicaId) -> usize {
    if planted(Mutant::LinksPileUp) {
        return 0;
    }
    owners.values().filter(|owner| **owner == Some(id)).count()
}

/// Returns whether a replica reports that it can reach a front node, or `None` if that is unknown.
fn reaches(raft: &RaftStatus, id: ReplicaId, node: &NodePubkey) -> Option<bool> {
    raft.members.get(&id)?.reaches(node)
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl AssignmentPlanner {
    pub(super) fn new(config: Arc<LinksConfig>) -> Self {
        let assign = &config.assign;
        let live = FollowerLiveness::new(
            ms(assign.gone_after),
            ms(assign.never_heard_after),
            ms(assign.silent_after),
        );
        Self {
            live,
            ended: BTreeSet::new(),
            proxied: BTreeSet::new(),
            links: BTreeMap::new(),
            zones: BTreeMap::new(),
            replica_zones: ZonesById::new(),
            seat_zones: ZonesById::new(),
            seats: BTreeMap::new(),
            unbalanced_since: None,
            registered_at: None,
            config,
        }
    }

    /// Discards the observations, which become stale when this replica is not the leader.
    pub(super) fn reset(&mut self) {
        self.live.reset();
        self.links.clear();
        self.unbalanced_since = None;
        self.registered_at = None;
    }

    /// Records that another replica is the leader.
    pub(super) fn led_by(&mut self, leader: ReplicaId) {
        self.live.led_before(leader);
    }

    /// Updates follower liveness. `ended` is the value of [`Consensus::gone`](mux_raft::consensus::Consensus::gone).
    pub(super) fn observe(&mut self, raft: &RaftStatus, ended: BTreeSet<ReplicaId>, now: u64) {
        self.ended = ended;
        self.live.observe(raft, now);
    }

    pub(super) fn set_replica_zones(&mut self, zones: ZonesById) {
        self.replica_zones = zones;
    }

    pub(super) fn set_proxied(&mut self, nodes: BTreeSet<NodePubkey>) {
        self.proxied = nodes;
    }

    /// Returns the commands that the leader should propose now.
    pub(super) fn plan(
        &mut self,
        state: &State,
        raft: &RaftStatus,
        draining: bool,
        now: u64,
    ) -> Vec<Command> {
        self.learn_zones(state);
        let mut commands = self.register(state, now);
        let mut owners: BTreeMap<NodePubkey, Option<ReplicaId>> =
            state.cluster.front_nodes().map(|front| (front.node, front.assigned)).collect();
        state.cluster.front_nodes().for_each(|front| self.remember(front, now));
        let mut hands_over = self.is_handing_over(now) && !planted(Mutant::GivesAllAtOnce);
        for front in state.cluster.front_nodes() {
            let reason = self.reason(front, raft, draining, now);
            let memory = self.links.entry(front.node).or_default();
            memory.silent_since =
                (reason == Some(MoveReason::OwnerSilent)).then_some(memory.silent_since.unwrap_or(now));
            let Some(reason) = reason else {
                memory.gone_since = None;
                continue;
            };
            let may_be_claimed = self.is_just_gone(front.node, reason, now);
            if may_be_claimed || !self.may_move(front.node, reason, now) {
                continue;
            }
            let Some(target) = self.choose(front, raft, &owners, draining, now) else { continue };
            if front.assigned == Some(target) || (reason == MoveReason::Draining && hands_over) {
                continue;
            }
            tracing::info!(front_node = %front.node.short(), owner = front.assigned, reason = reason.to_string(), "the link needs another owner");
            hands_over |= reason == MoveReason::Draining && !planted(Mutant::GivesAllAtOnce);
            owners.insert(front.node, Some(target));
            commands.push(self.assign(front.node, target, now));
            self.links.entry(front.node).or_default().by_choice = reason == MoveReason::Draining;
        }
        commands.extend(self.balance(state, raft, &owners, draining, now));
        commands
    }

    /// Returns commands that register each configured front node that is missing from the Raft log, or whose alias or
    /// routing policy differs there. Invoices whose route hints contain the previous policy stay payable.
    fn register(&mut self, state: &State, now: u64) -> Vec<Command> {
        if self.registered_at.is_some_and(|at| now.saturating_sub(at) < REGISTER_INTERVAL_MS) {
            return Vec::new();
        }
        let differs = |front: &&FrontNodeConfig| match state.cluster.front_node(&front.node) {
            Some(known) => known.policy != front.policy || known.alias != front.alias,
            // A removal by an operator takes precedence over the configuration file.
            None => !is_removed(state, &front.node),
        };
        let put = |front: &FrontNodeConfig| Command::PutFrontNode {
            node: front.node,
            alias: front.alias.clone(),
            policy: front.policy,
        };
        let mut commands: Vec<Command> = self.config.front_nodes.iter().filter(differs).map(put).collect();
        commands.extend(mistaken::removals(&self.config.front_nodes, state));
        if !commands.is_empty() {
            self.registered_at = Some(now);
        }
        commands
    }

    /// Returns whether the leader should wait before it moves the link of an owner that appears to be down.
    ///
    /// Standbys detect a crash before the leader misses acknowledgements, so one of them probably holds the stream and
    /// is about to claim the link. An owner that still reports is not down: only its disk is slow.
    fn is_just_gone(&mut self, node: NodePubkey, reason: MoveReason, now: u64) -> bool {
        if !matches!(reason, MoveReason::OwnerGone | MoveReason::OwnerSilent) {
            return false;
        }
        let memory = self.links.entry(node).or_default();
        let is_within = |at: Option<u64>, ms| at.is_some_and(|at| now.saturating_sub(at) < ms);
        memory.gone_since.get_or_insert(now);
        // Other replicas claim a link only if its owner's connections have closed.
        let has_ended = memory.assigned.is_none_or(|owner| self.ended.contains(&owner));
        let stall_ms = if has_ended || self.proxied.contains(&node) { 0 } else { UNPROXIED_SILENCE_MS };
        (has_ended && is_within(memory.gone_since, CLAIM_TIME_MS))
            || is_within(memory.silent_since, stall_ms)
            // After a stall, the owner answers heartbeats before its overdue report is committed.
            || (reason == MoveReason::OwnerGone && is_within(memory.reported_at, REPORTED_MS + stall_ms))
    }

    /// Returns whether a recent move is still in progress, or finished only a moment ago. This includes moves that a
    /// slow Raft log has not committed yet, and moves that the owner proposed itself.
    fn is_handing_over(&self, now: u64) -> bool {
        self.links.values().any(|link| {
            let wait = match link.down_since {
                _ if link.moved_at > link.changed_at => MOVING_MS,
                Some(_) => HAND_OVER_MS,
                None => BETWEEN_HAND_OVERS_MS,
            };
            link.moved_at.max(link.changed_at).is_some_and(|at| now.saturating_sub(at) < wait)
        })
    }

    fn remember(&mut self, front: &FrontNode, now: u64) {
        let memory = self.links.entry(front.node).or_default();
        if memory.assigned != front.assigned {
            if memory.assigned.is_some() || memory.moved_at.is_some() {
                memory.changed_at = Some(now);
            }
            memory.gone_since = None;
            memory.silent_since = None;
            memory.assigned = front.assigned;
            memory.down_since = None;
            memory.heard = None;
            memory.reported_at = None;
        }
        let session = front.session.as_ref().filter(|session| Some(session.owner) == front.assigned);
        let Some(session) = session else {
            memory.down_since.get_or_insert(now);
            memory.heard = None;
            return;
        };
        memory.down_since = None;
        if memory.heard.is_none_or(|(at, _)| at != session.heard_at_ms) {
            if memory.heard.is_some() {
                memory.tried.clear();
                memory.reported_at = Some(now);
            }
            memory.heard = Some((session.heard_at_ms, now));
        }
    }

    fn reason(&self, front: &FrontNode, raft: &RaftStatus, draining: bool, now: u64) -> Option<MoveReason> {
        let Some(owner) = front.assigned else { return Some(MoveReason::Unassigned) };
        if raft.silent.contains(&owner) {
            return Some(MoveReason::OwnerSilent);
        }
        let is_voter = raft.members.get(&owner).is_some_and(|member| member.voter);
        if !is_voter || self.live.is_gone(owner, now) || self.live.is_lagging(owner, now) {
            return Some(MoveReason::OwnerGone);
        }
        if leaves(raft, draining, owner) {
            return Some(MoveReason::Draining);
        }
        let memory = self.links.get(&front.node)?;
        let since = |at: u64| now.saturating_sub(at);
        if memory.down_since.is_some_and(|at| since(at) > ms(self.config.assign.down_after)) {
            return Some(MoveReason::Down);
        }
        let silent = memory.heard.is_some_and(|(_, at)| since(at) > ms(self.config.assign.silent_after));
        silent.then_some(MoveReason::Silent)
    }

    /// Rate-limits the moves of one link, so that the link of an unreachable node does not cycle through the replicas.
    /// The first move is immediate. A link that stays down after a drain or rebalancing may move again sooner.
    fn may_move(&self, node: NodePubkey, reason: MoveReason, now: u64) -> bool {
        let Some(memory) = self.links.get(&node) else { return true };
        let Some(moved_at) = memory.moved_at else { return true };
        let interval = match reason {
            MoveReason::Unassigned
            | MoveReason::OwnerGone
            | MoveReason::OwnerSilent
            | MoveReason::Draining => GONE_MOVE_INTERVAL_MS,
            MoveReason::Down if memory.by_choice => GONE_MOVE_INTERVAL_MS,
            MoveReason::Down | MoveReason::Silent => ms(self.config.assign.move_interval),
        };
        now.saturating_sub(moved_at) >= interval
    }

    /// Chooses a new owner among the healthy voters. In order of priority, it prefers a replica that:
    ///
    /// 1. has not already failed to bring the link up;
    /// 2. does not report the node as unreachable (ignored for the first assignment, when no replica has connected
    ///    yet);
    /// 3. has the fewest links;
    /// 4. is in the node's zone;
    /// 5. has the next id after the former owner.
    ///
    /// A live, draining owner never loses its link to a replica that reports the node as unreachable.
    fn choose(
        &self,
        front: &FrontNode,
        raft: &RaftStatus,
        owners: &BTreeMap<NodePubkey, Option<ReplicaId>>,
        draining: bool,
        now: u64,
    ) -> Option<ReplicaId> {
        let former = front.assigned;
        let tried = self.links.get(&front.node).map(|memory| &memory.tried);
        let gives =
            former.is_some_and(|former| leaves(raft, draining, former) && !self.live.is_gone(former, now));
        let is_cut_off = |id: &ReplicaId| former.is_some() && reaches(raft, *id, &front.node) == Some(false);
        let others = self.healthy(raft, draining, now).filter(|id| Some(*id) != former);
        others.filter(|id| !(gives && is_cut_off(id))).min_by_key(|id| {
            let failed = tried.is_some_and(|tried| tried.contains(id));
            (
                failed,
                is_cut_off(id),
                links_of(owners, *id),
                !self.same_zone(front.node, *id),
                former.is_some_and(|former| *id < former),
                *id,
            )
        })
    }

    fn healthy(&self, raft: &RaftStatus, draining: bool, now: u64) -> impl Iterator<Item = ReplicaId> {
        let voters = raft.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id);
        voters
            .filter(move |id| !leaves(raft, draining, *id))
            .filter(move |id| !raft.silent.contains(id))
            .filter(move |id| !self.live.is_gone(*id, now) && !self.live.is_lagging(*id, now))
    }

    /// Updates the zones of the front nodes. This replica's configuration takes precedence over the Raft log.
    fn learn_zones(&mut self, state: &State) {
        let logged = state.cluster.front_nodes().filter_map(|front| {
            let access = state.cluster.front_node_access(&front.node)?;
            Some((front.node, access.zone.clone()))
        });
        let own = self.config.front_nodes.iter().map(|front| (front.node, front.zone.clone()));
        self.zones = logged.chain(own).collect();
        self.seats = state.cluster.members.successors();
        self.seat_zones = definition::zones(&self.config.assign.zones, state);
    }

    fn same_zone(&self, node: NodePubkey, replica: ReplicaId) -> bool {
        let Some(own) = self.zones.get(&node).filter(|own| !own.is_empty()) else { return false };
        // An operator's own zone names mean nothing to the platform, so they are compared with the configuration.
        if self.replica_zones.values().any(|zone| zone == own) {
            return self.replica_zones.get(&replica) == Some(own);
        }
        self.seat_zones.get(self.seats.get(&replica).unwrap_or(&replica)) == Some(own)
    }

    fn assign(&mut self, node: NodePubkey, target: ReplicaId, now: u64) -> Command {
        let memory = self.links.entry(node).or_default();
        memory.tried.extend(memory.assigned);
        memory.moved_at = Some(now);
        Command::AssignLink { node, replica: Some(target) }
    }

    /// Moves one link from a replica with many links to a replica that has few and can reach the front node. Each move
    /// costs a reconnect, so the link counts must have differed by more than one for `balance_after`.
    fn balance(
        &mut self,
        state: &State,
        raft: &RaftStatus,
        owners: &BTreeMap<NodePubkey, Option<ReplicaId>>,
        draining: bool,
        now: u64,
    ) -> Option<Command> {
        let healthy: BTreeSet<ReplicaId> = self.healthy(raft, draining, now).collect();
        let mut moves = Vec::new();
        for node in state.cluster.front_nodes().map(|front| front.node) {
            let owner = owners.get(&node).copied().flatten();
            let Some(owner) = owner.filter(|owner| healthy.contains(owner)) else { continue };
            let reached = healthy.iter().copied().filter(|id| reaches(raft, *id, &node) == Some(true));
            let more = |id: ReplicaId| links_of(owners, owner).saturating_sub(links_of(owners, id));
            moves.extend(reached.map(|id| (more(id), node, owner, id)).filter(|(more, ..)| *more > 1));
        }
        if moves.is_empty() {
            self.unbalanced_since = None;
            return None;
        }
        let since = *self.unbalanced_since.get_or_insert(now);
        if now.saturating_sub(since) < ms(self.config.assign.balance_after) {
            return None;
        }
        let may_move = moves.into_iter().filter(|(_, node, ..)| self.may_move(*node, MoveReason::Down, now));
        let (_, node, _, target) = may_move.min_by_key(|(more, node, owner, id)| {
            (Reverse(*more), self.same_zone(*node, *owner), !self.same_zone(*node, *id))
        })?;
        self.unbalanced_since = None;
        let command = self.assign(node, target, now);
        // The former owner did not fail, so it may get this link again.
        let memory = self.links.entry(node).or_default();
        memory.tried.clear();
        memory.by_choice = true;
        Some(command)
    }
}

#[cfg(test)]
mod tests;
