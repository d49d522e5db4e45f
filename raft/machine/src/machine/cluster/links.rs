//! Front nodes, their link owners, and the sessions of their interceptor streams.
//!
//! A session number identifies one uninterrupted stream. An HTLC is live only in the session in which LND delivered it,
//! so the cluster cannot miss anything that LND did to it while no replica was connected. A new Raft term makes all
//! sessions unconfirmed without modifying them, because `confirmed_term` is compared with the term of the last entry.

use super::{ClusterHandler, NodeView};
use crate::machine::model::reply::{Reason, Rejection, Reply, invalid};
use crate::machine::model::{
    FrontNode, FrontNodeMode, FrontNodePolicy, INTERRUPTION_MS, RequestId, SESSION_FRESH_MS, Session, Tip,
};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, NodePubkey, ReplicaId, SessionId};
use serde::{Deserialize, Serialize};

/// The number of stream ids remembered per front node, to detect delayed duplicates of `LinkUp`.
const FORMER_STREAMS_MAX: usize = 16;

impl ClusterHandler<'_> {
    /// Adds or updates a front node from the leader's configuration. Rejects a node that an operator removed.
    pub(crate) fn put_front_node(&mut self, node: NodePubkey, alias: &str, policy: FrontNodePolicy) -> Reply {
        if self.cluster.front_node_mode(&node) == FrontNodeMode::Removed {
            return invalid(Reason::NodeRemoved(node));
        }
        self.register_front_node(node, alias, policy)
    }

    pub(super) fn register_front_node(
        &mut self,
        node: NodePubkey,
        alias: &str,
        policy: FrontNodePolicy,
    ) -> Reply {
        let others = self.cluster.front_nodes.values().filter(|front| front.node != node);
        for front in others {
            if front.policy_of(policy.scid).is_some() {
                return invalid(Reason::ScidTaken(policy.scid, front.node));
            }
        }
        self.step.nodes.insert(node);
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else {
            self.cluster.front_nodes.insert(node, new_front_node(node, alias, policy));
            return Reply::Done;
        };
        if front.policy_of(policy.scid).is_some_and(|known| *known != policy) {
            return invalid(Reason::ScidHasPolicy(policy.scid));
        }
        alias.clone_into(&mut front.alias);
        if front.policy != policy {
            front.former_policies.retain(|former| *former != policy);
            let former = std::mem::replace(&mut front.policy, policy);
            front.former_policies.push(former);
        }
        Reply::Done
    }

    pub(crate) fn assign_link(&mut self, node: NodePubkey, replica: Option<ReplicaId>) -> Reply {
        let time_ms = self.now.time_ms;
        if self.cluster.front_node(&node).is_none() {
            return unknown(node);
        }
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else { return unknown(node) };
        front.assigned = replica;
        front.assigned_at_ms = time_ms;
        self.step.nodes.insert(node);
        Reply::Done
    }

    pub(crate) fn link_up(&mut self, node: NodePubkey, replica: ReplicaId, stream: RequestId) -> Reply {
        let (term, time_ms) = (self.now.applied.term, self.now.time_ms);
        let live =
            self.cluster.front_nodes.get(&node).is_some_and(|front| self.nodes().is_session_live(front));
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else { return unknown(node) };
        if front.assigned != Some(replica) {
            return Reply::Rejected(Rejection::NotAssigned);
        }
        self.step.nodes.insert(node);
        if let Some(session) = front.session.as_mut()
            && session.stream == stream
            && session.owner == replica
        {
            session.confirmed_term = term;
            session.heard_at_ms = time_ms;
            return Reply::Session(session.id);
        }
        let former = self.cluster.former_streams.entry(node).or_default();
        // A delayed duplicate of `LinkUp` must not replace a newer, live session. If the newer session is in fact dead,
        // its reports stop and a retry soon succeeds.
        if live && former.contains(&stream) {
            return Reply::Rejected(Rejection::StaleSession);
        }
        former.retain(|known| *known != stream);
        former.push_back(stream);
        if former.len() > FORMER_STREAMS_MAX {
            former.pop_front();
        }
        front.last_session = front.last_session.saturating_add(1);
        front.session = Some(Session {
            id: front.last_session,
            owner: replica,
            stream,
            confirmed_term: term,
            heard_at_ms: time_ms,
            inactive_channels: Default::default(),
        });
        Reply::Session(front.last_session)
    }

    /// Makes the claiming replica the link owner. Holding the stream is sufficient proof, because LND allows only one
    /// interceptor. `replaces` detects whether another session started after the replica read the state.
    pub(crate) fn claim_link(
        &mut self,
        node: NodePubkey,
        replica: ReplicaId,
        stream: RequestId,
        replaces: SessionId,
    ) -> Reply {
        if self.cluster.front_node(&node).is_none() {
            return unknown(node);
        }
        let time_ms = self.now.time_ms;
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else { return unknown(node) };
        let repeated = |session: &Session| session.stream == stream && session.owner == replica;
        let late = front.last_session != replaces && !planted(Mutant::LateClaimTakes);
        if late && !front.session.as_ref().is_some_and(repeated) {
            return Reply::Rejected(Rejection::StaleSession);
        }
        if front.assigned != Some(replica) {
            (front.assigned, front.assigned_at_ms) = (Some(replica), time_ms);
        }
        self.link_up(node, replica, stream)
    }

    pub(crate) fn link_report(
        &mut self,
        node: NodePubkey,
        id: SessionId,
        tip: Option<ChainTip>,
        inactive_channels: &[u64],
    ) -> Reply {
        let (term, time_ms) = (self.now.applied.term, self.now.time_ms);
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else { return unknown(node) };
        let Some(session) = front.session.as_mut().filter(|session| session.id == id) else {
            return Reply::Rejected(Rejection::StaleSession);
        };
        if session.confirmed_term != term {
            self.step.nodes.insert(node);
        }
        session.confirmed_term = term;
        session.heard_at_ms = time_ms;
        session.inactive_channels = inactive_channels.iter().copied().collect();
        if let Some(ChainTip { height, hash, synced }) = tip {
            front.tip = Some(Tip { height, hash, synced, confirmed_at_ms: time_ms });
            if synced {
                self.verify_channels_after(node, height);
            }
        }
        Reply::Done
    }

    pub(crate) fn link_down(&mut self, node: NodePubkey, id: SessionId) -> Reply {
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else { return unknown(node) };
        if front.session.as_ref().is_some_and(|session| session.id == id) {
            front.session = None;
            self.step.nodes.insert(node);
        }
        Reply::Done
    }
}

fn new_front_node(node: NodePubkey, alias: &str, policy: FrontNodePolicy) -> FrontNode {
    FrontNode {
        node,
        alias: alias.to_owned(),
        policy,
        former_policies: Vec::new(),
        assigned: None,
        assigned_at_ms: 0,
        last_session: 0,
        session: None,
        tip: None,
        height_flagged: false,
    }
}

pub(crate) fn unknown(node: NodePubkey) -> Reply {
    Reply::Rejected(Rejection::UnknownFrontNode(node))
}

/// A front node's chain tip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainTip {
    /// The block height.
    pub height: BlockHeight,
    /// The block hash.
    pub hash: [u8; 32],
    /// LND's `synced_to_chain`.
    pub synced: bool,
}

impl<'a> NodeView<'a> {
    /// Returns whether the link owner confirmed the node's interceptor stream recently and in the current Raft term.
    pub(crate) fn is_session_live(&self, front: &FrontNode) -> bool {
        front.session.as_ref().is_some_and(|session| {
            let heard = self.now.time_ms.saturating_sub(session.heard_at_ms) <= SESSION_FRESH_MS;
            heard && session.confirmed_term == self.now.applied.term
        })
    }

    /// Returns whether the link owner confirmed the front node's session recently and in the current term.
    #[must_use]
    pub fn is_link_live(&self, node: &NodePubkey) -> bool {
        self.cluster.front_node(node).is_some_and(|front| self.is_session_live(front))
    }

    /// Returns the front nodes to announce in new invoices: those that are active and have a live session and a
    /// plausible height that allows settling. Below feature level 4, the height must be fresh.
    pub fn healthy_front_nodes(self) -> impl Iterator<Item = &'a FrontNode> {
        let has_height = move |front: &FrontNode| {
            self.has_fresh_height(front)
                || (self.rules.waits_for_heights && self.possible_height(front).is_some())
        };
        self.cluster
            .active_front_nodes()
            .filter(move |front| self.is_session_live(front) && has_height(front) && !front.height_flagged)
    }

    /// Returns the active front nodes that were healthy until their link went down moments ago. Another replica almost
    /// always takes over the link before a new invoice is paid.
    pub fn interrupted_front_nodes(self) -> impl Iterator<Item = &'a FrontNode> {
        let was_well = move |front: &FrontNode| {
            front.tip.is_some_and(|tip| {
                tip.synced && self.now.time_ms.saturating_sub(tip.confirmed_at_ms) <= INTERRUPTION_MS
            })
        };
        self.cluster
            .active_front_nodes()
            .filter(move |front| !self.is_session_live(front) && was_well(front) && !front.height_flagged)
    }
}
