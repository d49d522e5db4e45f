use super::liveness::Liveness;
use crate::link::config::LinksConfig;
use crate::link::targets::is_removed;
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::level::CLAIMS;
use mux_raft::machine::model::FrontNode;
use mux_raft::machine::{Command, State};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{LogTimeMs, NodePubkey, ReplicaId};
use muxd_front_node::FrontNodeConfig;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Moves away from a replica that is gone are not rationed like others, but not unlimited either.
const GONE_MOVE_INTERVAL_MS: u64 = 1_000;

/// A payer whom one front node refused, because its stream was just moved, tries the next one at once.
const BETWEEN_HAND_OVERS_MS: u64 = 250;

/// How long a move may be on its way into the log before the next link follows: else both would get there together.
const MOVING_MS: u64 = 3_000;

/// How long standbys have to claim the links of an owner that is gone.
const CLAIM_TIME_MS: u64 = 300;

/// Whoever has reported into the log for so long lives: acknowledgements wait for his disk, and payments do not. Reports come
/// every second.
const REPORTED_MS: u64 = 1_500;

/// A front node that the log refuses is not proposed all the time.
const REGISTER_INTERVAL_MS: u64 = 1_000;

/// The next link of a replica that ends is given away when the former one is up elsewhere, or after this time: payers whom one
/// front node refuses meanwhile must find another that does not.
const HAND_OVER_MS: u64 = 500;

/// Decides who holds which link. Pure; milliseconds of a monotonic clock.
#[derive(Debug)]
pub(super) struct Planner {
    config: Arc<LinksConfig>,
    live: Liveness,
    /// Whose connections have broken: standbys see it, too.
    ended: BTreeSet<ReplicaId>,
    links: BTreeMap<NodePubkey, Memory>,
    zones: BTreeMap<NodePubkey, String>,
    /// Replicas that have another one's place in the configuration.
    seats: BTreeMap<ReplicaId, ReplicaId>,
    unbalanced_since: Option<u64>,
    registered_at: Option<u64>,
}

/// What is remembered of a link, by this leader.
#[derive(Debug, Default)]
struct Memory {
    moved_at: Option<u64>,
    assigned: Option<ReplicaId>,
    /// When it was seen to have another owner, whoever gave it to him.
    changed_at: Option<u64>,
    down_since: Option<u64>,
    /// Since when its owner does not answer.
    gone_since: Option<u64>,
    /// The last report seen, and when it was first seen.
    heard: Option<(LogTimeMs, u64)>,
    /// When its owner was last seen to report.
    reported_at: Option<u64>,
    /// Owners that could not bring it up.
    tried: BTreeSet<ReplicaId>,
    /// It was last taken from an owner that had it, for another reason than a failure.
    by_choice: bool,
}

/// Why a link has to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Unassigned,
    OwnerGone,
    /// It does not answer when it is asked: nobody else will notice, and nothing waits for its disk.
    OwnerSilent,
    Draining,
    Down,
    Silent,
}

/// It gives its links away: it said so to the leader, or is the leader itself (`draining`).
fn leaves(raft: &RaftStatus, draining: bool, id: ReplicaId) -> bool {
    raft.leaving.contains(&id) || (draining && id == raft.id)
}

/// How many links a replica has.
fn links_of(owners: &BTreeMap<NodePubkey, Option<ReplicaId>>, id: ReplicaId) -> usize {
    if planted(Mutant::LinksPileUp) {
        return 0;
    }
    owners.values().filter(|owner| **owner == Some(id)).count()
}

/// Whether a replica could take a front node's stream, by its own word.
fn reaches(raft: &RaftStatus, id: ReplicaId, node: &NodePubkey) -> Option<bool> {
    raft.members.get(&id)?.reaches(node)
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Planner {
    pub(super) fn new(config: Arc<LinksConfig>) -> Self {
        let assign = &config.assign;
        let live =
            Liveness::new(ms(assign.gone_after), ms(assign.never_heard_after), ms(assign.silent_after));
        Self {
            live,
            ended: BTreeSet::new(),
            links: BTreeMap::new(),
            zones: BTreeMap::new(),
            seats: BTreeMap::new(),
            unbalanced_since: None,
            registered_at: None,
            config,
        }
    }

    /// This replica does not lead: nothing it knew is worth anything.
    pub(super) fn reset(&mut self) {
        self.live.reset();
        self.links.clear();
        self.unbalanced_since = None;
        self.registered_at = None;
    }

    /// Who leads instead.
    pub(super) fn led_by(&mut self, leader: ReplicaId) {
        self.live.led_before(leader);
    }

    /// `ended`: see [`Consensus::gone`](mux_raft::consensus::Consensus::gone).
    pub(super) fn observe(&mut self, raft: &RaftStatus, ended: BTreeSet<ReplicaId>, now: u64) {
        self.ended = ended;
        self.live.observe(raft, now);
    }

    /// What to propose.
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
            state.front_nodes().map(|front| (front.node, front.assigned)).collect();
        state.front_nodes().for_each(|front| self.remember(front, now));
        let mut hands_over = self.is_handing_over(now) && !planted(Mutant::GivesAllAtOnce);
        for front in state.front_nodes() {
            let Some(reason) = self.reason(front, raft, draining, now) else {
                self.links.entry(front.node).or_default().gone_since = None;
                continue;
            };
            let may_be_claimed =
                state.feature_level() >= CLAIMS && self.is_just_gone(front.node, reason, now);
            if may_be_claimed || !self.may_move(front.node, reason, now) {
                continue;
            }
            let Some(target) = self.choose(front, raft, &owners, draining, now) else { continue };
            if front.assigned == Some(target) || (reason == Reason::Draining && hands_over) {
                continue;
            }
            tracing::info!(front_node = %front.node.short(), owner = ?front.assigned, ?reason, "the link needs another owner");
            hands_over |= reason == Reason::Draining && !planted(Mutant::GivesAllAtOnce);
            owners.insert(front.node, Some(target));
            commands.push(self.assign(front.node, target, now));
            self.links.entry(front.node).or_default().by_choice = reason == Reason::Draining;
        }
        commands.extend(self.balance(state, raft, &owners, draining, now));
        commands
    }

    /// Front nodes of the configuration that the log does not know, or knows with another alias or policy.
    /// A former policy stays good for the invoices that announced it.
    fn register(&mut self, state: &State, now: u64) -> Vec<Command> {
        if self.registered_at.is_some_and(|at| now.saturating_sub(at) < REGISTER_INTERVAL_MS) {
            return Vec::new();
        }
        let differs = |front: &&FrontNodeConfig| match state.front_node(&front.node) {
            Some(known) => known.policy != front.policy || known.alias != front.alias,
            // An operator's word on the running cluster counts more than a file.
            None => !is_removed(state, &front.node),
        };
        let put = |front: &FrontNodeConfig| Command::PutFrontNode {
            node: front.node,
            alias: front.alias.clone(),
            policy: front.policy,
        };
        let commands: Vec<Command> = self.config.front_nodes.iter().filter(differs).map(put).collect();
        if !commands.is_empty() {
            self.registered_at = Some(now);
        }
        commands
    }

    /// Standbys see the end of an owner's process before the leader misses its acknowledgements, and one of them has its
    /// streams by now. The leader moves what none has claimed, unless its owner still reports: then only his disk is slow.
    fn is_just_gone(&mut self, node: NodePubkey, reason: Reason, now: u64) -> bool {
        // Nobody claims the links of one whose connections stand.
        let claim_time = |owner| if self.ended.contains(&owner) { CLAIM_TIME_MS } else { 0 };
        let claim_time_ms =
            self.links.get(&node).and_then(|link| link.assigned).map_or(CLAIM_TIME_MS, claim_time);
        let memory = self.links.entry(node).or_default();
        let since = |at: u64| now.saturating_sub(at);
        reason == Reason::OwnerGone
            && (since(*memory.gone_since.get_or_insert(now)) < claim_time_ms
                || memory.reported_at.is_some_and(|at| since(at) < REPORTED_MS))
    }

    /// Whether a link was moved a moment ago, or is not up yet since then. A slow log may take long to move it, and its owner may
    /// have been faster than this leader.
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

    fn reason(&self, front: &FrontNode, raft: &RaftStatus, draining: bool, now: u64) -> Option<Reason> {
        let Some(owner) = front.assigned else { return Some(Reason::Unassigned) };
        if raft.silent.contains(&owner) {
            return Some(Reason::OwnerSilent);
        }
        let is_voter = raft.members.get(&owner).is_some_and(|member| member.voter);
        if !is_voter || self.live.is_gone(owner, now) || self.live.is_lagging(owner, now) {
            return Some(Reason::OwnerGone);
        }
        if leaves(raft, draining, owner) {
            return Some(Reason::Draining);
        }
        let memory = self.links.get(&front.node)?;
        let since = |at: u64| now.saturating_sub(at);
        if memory.down_since.is_some_and(|at| since(at) > ms(self.config.assign.down_after)) {
            return Some(Reason::Down);
        }
        let silent = memory.heard.is_some_and(|(_, at)| since(at) > ms(self.config.assign.silent_after));
        silent.then_some(Reason::Silent)
    }

    /// The first move is immediate; further ones are rationed, so that a node that nobody reaches is not
    /// handed round. One that was made by choice and failed is no such sign.
    fn may_move(&self, node: NodePubkey, reason: Reason, now: u64) -> bool {
        let Some(memory) = self.links.get(&node) else { return true };
        let Some(moved_at) = memory.moved_at else { return true };
        let interval = match reason {
            Reason::Unassigned | Reason::OwnerGone | Reason::OwnerSilent | Reason::Draining => {
                GONE_MOVE_INTERVAL_MS
            }
            Reason::Down if memory.by_choice => GONE_MOVE_INTERVAL_MS,
            Reason::Down | Reason::Silent => ms(self.config.assign.move_interval),
        };
        now.saturating_sub(moved_at) >= interval
    }

    /// The healthy voter with the fewest links; of those, one in the node's zone; of those, the one next
    /// to the former owner. Those that could not bring the link up come last, and before them those that say that they do not
    /// reach the node: no owner gives a stream to them while it lives. (At first nobody is connected yet.)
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

    /// Where front nodes run, by this replica's configuration or else by the log.
    fn learn_zones(&mut self, state: &State) {
        let logged = state.front_nodes().filter_map(|front| {
            let access = state.front_node_access(&front.node)?;
            Some((front.node, access.zone.clone()))
        });
        let own = self.config.front_nodes.iter().map(|front| (front.node, front.zone.clone()));
        self.zones = logged.chain(own).collect();
        self.seats = state.successors();
    }

    fn same_zone(&self, node: NodePubkey, replica: ReplicaId) -> bool {
        let zone = self.config.assign.zones.get(self.seats.get(&replica).unwrap_or(&replica));
        self.zones.get(&node).is_some_and(|own| !own.is_empty() && zone == Some(own))
    }

    fn assign(&mut self, node: NodePubkey, target: ReplicaId, now: u64) -> Command {
        let memory = self.links.entry(node).or_default();
        memory.tried.extend(memory.assigned);
        memory.moved_at = Some(now);
        Command::AssignLink { node, replica: Some(target) }
    }

    /// One link from a replica with many to one with few, once the difference has been more than one for long enough: moves
    /// cost reconnects. Only to a replica that says that it reaches the node.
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
        for node in state.front_nodes().map(|front| front.node) {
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
        let may_move = moves.into_iter().filter(|(_, node, ..)| self.may_move(*node, Reason::Down, now));
        let (_, node, _, target) = may_move.min_by_key(|(more, node, owner, id)| {
            (Reverse(*more), self.same_zone(*node, *owner), !self.same_zone(*node, *id))
        })?;
        self.unbalanced_since = None;
        let command = self.assign(node, target, now);
        // It was no failure of the former owner.
        let memory = self.links.entry(node).or_default();
        memory.tried.clear();
        memory.by_choice = true;
        Some(command)
    }
}

#[cfg(test)]
mod tests;
