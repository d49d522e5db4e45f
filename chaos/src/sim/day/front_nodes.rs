use super::{DaySimulation, MINUTE_MS};
use crate::sim::coverage::Condition;
use mux_raft::machine::RequestId;
use mux_raft::machine::command::{ChainTip, Command};
use mux_raft::machine::model::reply::{Rejection, Reply};
use mux_raft::machine::model::{FrontNodePolicy, HEIGHT_FRESH_MS};
use mux_raft::types::{BlockHeight, LogTimeMs, NodePubkey, ReplicaId, SessionId};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::ops::RangeInclusive;

/// The duration of a chain backend stall, in milliseconds.
const SILENCE_MS: RangeInclusive<LogTimeMs> = MINUTE_MS..=90 * MINUTE_MS;
/// The probabilities per step that a backend stalls (`SILENCE`) and that a stream moves to another holder (`CHANGE`).
const SILENCE: f64 = 0.004;
const CHANGE: f64 = 0.01;
/// The number of steps until a claim reaches the Raft log.
const CLAIM_STEPS: RangeInclusive<u32> = 0..=3;
const REPLICAS: RangeInclusive<ReplicaId> = 1..=3;

#[derive(Debug)]
pub(super) struct FrontNodeModel {
    pub(super) node: NodePubkey,
    /// The chain height known to the node.
    pub(super) tip: Option<BlockHeight>,
    heard_at_ms: LogTimeMs,
    /// The log time until which the node receives no blocks.
    deaf_until_ms: LogTimeMs,
    /// The replica that holds the node's stream, and the stream's ID.
    holder: (ReplicaId, RequestId),
    /// The holder's session, once the Raft log has recorded it.
    pub(super) session: Option<SessionId>,
    claims: Vec<PendingClaim>,
    pub(super) next_htlc: u64,
}

/// A link claim that has not reached the Raft log yet.
#[derive(Clone, Copy, Debug)]
struct PendingClaim {
    by: (ReplicaId, RequestId),
    /// The link's latest session that the claiming replica knows of, which the claim replaces.
    replaces: SessionId,
    steps: u32,
}

impl FrontNodeModel {
    /// Creates a node, which may have to wait for its first block.
    pub(super) fn new(number: u8, rng: &mut StdRng) -> Self {
        let wait_ms = if rng.random_bool(0.5) { rng.random_range(SILENCE_MS) } else { 0 };
        Self {
            node: NodePubkey([number; 33]),
            tip: None,
            heard_at_ms: 0,
            deaf_until_ms: super::BEGINS_AT_MS + wait_ms,
            holder: (1, RequestId([number; 16])),
            session: None,
            claims: Vec::new(),
            next_htlc: 0,
        }
    }

    /// Returns whether the node's last reported height is stale.
    pub(super) fn is_blind(&self, now_ms: LogTimeMs) -> bool {
        now_ms.saturating_sub(self.heard_at_ms) > HEIGHT_FRESH_MS
    }
}

impl DaySimulation {
    /// Registers the front nodes and their stream holders in the state machine.
    pub(super) fn register_front_nodes(&mut self) {
        for at in 0..self.fronts.len() {
            let (node, (replica, stream)) = (self.fronts[at].node, self.fronts[at].holder);
            let scid = at as u64 + 1;
            let policy = FrontNodePolicy { scid, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
            self.apply(Command::PutFrontNode { node, alias: scid.to_string(), policy });
            self.apply(Command::AssignLink { node, replica: Some(replica) });
            if let Some(Reply::Session(session)) = self.apply(Command::LinkUp { node, replica, stream }) {
                self.fronts[at].session = Some(session);
            }
        }
    }

    /// Updates the tip of each node whose backend works, and has each stream holder report its node's tip.
    pub(super) fn report_tips(&mut self) {
        if self.rng.random_bool(SILENCE) {
            // Several nodes may share one backend.
            let (all, one) = (self.rng.random_bool(0.5), self.rng.random_range(0..self.fronts.len()));
            let until_ms = self.time_ms + self.rng.random_range(SILENCE_MS);
            let deaf = self.fronts.iter_mut().enumerate().filter(|(at, _)| all || *at == one);
            deaf.for_each(|(_, front)| front.deaf_until_ms = front.deaf_until_ms.max(until_ms));
        }
        for at in 0..self.fronts.len() {
            let front = &mut self.fronts[at];
            let hears = self.time_ms >= front.deaf_until_ms;
            if hears {
                front.tip = Some(self.height);
            }
            let (node, Some(session)) = (front.node, front.session) else { continue };
            let tip =
                front.tip.filter(|_| hears).map(|height| ChainTip { height, hash: [0; 32], synced: true });
            if tip.is_some() {
                front.heard_at_ms = self.time_ms;
            }
            self.apply(Command::LinkReport { node, session, tip, inactive_channels: Vec::new() });
        }
    }

    /// Moves streams between replicas, as LND does when a client disconnects. The claims reach the Raft log later, and
    /// not always in order.
    pub(super) fn move_streams(&mut self) {
        for at in 0..self.fronts.len() {
            let changes = self.rng.random_bool(CHANGE);
            // A new holder may lose the stream again before its claim is applied.
            if changes || (self.fronts[at].session.is_none() && self.rng.random_bool(0.2)) {
                let by = (self.rng.random_range(REPLICAS), RequestId(self.rng.random()));
                self.fronts[at].holder = by;
                self.claims(at, by);
            }
            let (due, later): (Vec<_>, Vec<_>) =
                std::mem::take(&mut self.fronts[at].claims).into_iter().partition(|claim| claim.steps == 0);
            self.fronts[at].claims = later;
            self.fronts[at].claims.iter_mut().for_each(|claim| claim.steps -= 1);
            due.into_iter().for_each(|claim| self.claim(at, claim));
        }
    }

    fn claims(&mut self, at: usize, by: (ReplicaId, RequestId)) {
        let front = &mut self.fronts[at];
        front.session = None;
        let replaces = self.state.cluster.front_node(&front.node).map_or(0, |front| front.last_session);
        front.claims.push(PendingClaim { by, replaces, steps: self.rng.random_range(CLAIM_STEPS) });
    }

    fn claim(&mut self, at: usize, claim: PendingClaim) {
        let (node, (replica, stream)) = (self.fronts[at].node, claim.by);
        let reply = self.apply(Command::ClaimLink { node, replica, stream, replaces: claim.replaces });
        let front = &mut self.fronts[at];
        let (has_it, known) = (front.holder == claim.by, front.session);
        match reply {
            Some(Reply::Session(session)) if has_it => front.session = Some(session),
            Some(Reply::Session(_)) if known.is_some() => {
                let holder = front.holder.0;
                self.wrong.push(format!(
                    "the link of {} was given to a closed stream of replica {replica}, while replica {holder} holds the live stream",
                    node.short()
                ));
            }
            Some(Reply::Rejected(Rejection::StaleSession)) if has_it => self.claims(at, claim.by),
            Some(Reply::Rejected(Rejection::StaleSession)) => self.coverage.met(Condition::LateClaim),
            Some(Reply::Session(_)) | None => {}
            Some(other) => self.wrong.push(format!("unexpected reply to a link claim: {other:?}")),
        }
    }
}
