//! The status that replicas report to each other: their version, their view of the voters and the leader, the end of
//! their log, and what they know about the caller. The RPC is called `Standing`.
//!
//! These responses decide whether a replica is admitted, whether it was removed, and when the feature level is raised.

use super::core::{GatewayClient, LocalReplica, ReplicaCore};
use super::suspension_keeper::{note_history, own_history};
use crate::consensus::SoftwareVersion;
use crate::machine::level::{self, FLOOR};
use crate::network::ParticipationLevel;
use crate::types::{NodePubkey, ReplicaId, StoreId};
use futures::future::join_all;
use mux_proto::mux::raft::v1 as pb;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

pub(super) type PeerStatus = pb::StandingResponse;

type StatusResult = Result<PeerStatus, Status>;

pub(super) type PeerStatuses = Vec<(ReplicaId, PeerStatus)>;

/// Timeout of a status request when the caller can also query other replicas.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout of a status request when the caller cannot proceed without the response. A bad network can take seconds.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The latest information that each member reported about itself.
#[derive(Debug)]
pub(crate) struct KnownPeers {
    own: (ReplicaId, SoftwareVersion),
    /// The level above which an operator does not let the cluster rise yet. It is below the highest supported one.
    own_hold: Option<u16>,
    /// The front nodes that this replica can reach.
    own_reached: Mutex<BTreeSet<NodePubkey>>,
    reported: Mutex<BTreeMap<ReplicaId, PeerInfo>>,
    /// The latest error of each member that rejected a status request. Cleared when the member responds again.
    refusals: Mutex<BTreeMap<ReplicaId, String>>,
    /// Whether this process took part in the bootstrap of the cluster.
    has_bootstrapped: AtomicBool,
}

/// The version and the reachable front nodes that a member reported.
#[derive(Debug)]
struct PeerInfo {
    program: SoftwareVersion,
    hold: Option<u16>,
    /// The front nodes that the member can reach. `None` if its version is too old to report them.
    reached: BTreeSet<NodePubkey>,
}

impl PeerInfo {
    fn by(status: &PeerStatus) -> Self {
        let nodes = |reached: &pb::FrontNodesReached| {
            reached.nodes.iter().filter_map(|node| NodePubkey::try_from(node.as_ref()).ok()).collect()
        };
        let hold = (status.feature_level_supported > 0).then(|| level_allowed_by(status));
        Self {
            program: program(status),
            hold,
            reached: status.front_nodes_reached.as_ref().map(nodes).unwrap_or_default(),
        }
    }
}

impl KnownPeers {
    pub(super) fn new(id: ReplicaId, feature_level_max: u16, hold: Option<u16>) -> Self {
        let program = SoftwareVersion { version: env!("CARGO_PKG_VERSION").into(), feature_level_max };
        Self {
            own: (id, program),
            own_hold: hold.filter(|hold| *hold < feature_level_max),
            own_reached: Mutex::default(),
            reported: Mutex::default(),
            refusals: Mutex::default(),
            has_bootstrapped: AtomicBool::new(false),
        }
    }

    pub(super) fn note_bootstrap(&self) {
        self.has_bootstrapped.store(true, Ordering::Relaxed);
    }

    /// Returns whether this process bootstrapped the cluster, and has never had a response from the member.
    pub(super) fn is_absent_since_bootstrap(&self, id: ReplicaId) -> bool {
        self.has_bootstrapped.load(Ordering::Relaxed) && self.program_of(id).is_none()
    }

    /// Returns the highest feature level to which this replica lets the cluster rise.
    pub(super) fn feature_level_max(&self) -> u16 {
        self.own_hold.unwrap_or(self.own.1.feature_level_max)
    }

    pub(super) fn hold_of(&self, id: ReplicaId) -> Option<u16> {
        if id == self.own.0 { self.own_hold } else { self.reported.lock().get(&id)?.hold }
    }

    pub(super) fn program_of(&self, id: ReplicaId) -> Option<SoftwareVersion> {
        if id == self.own.0 {
            return Some(self.own.1.clone());
        }
        self.reported.lock().get(&id).map(|reported| reported.program.clone())
    }

    /// Records whether this replica can reach a front node.
    pub(super) fn reaches(&self, node: NodePubkey, reached: bool) {
        let mut nodes = self.own_reached.lock();
        if reached {
            nodes.insert(node)
        } else {
            nodes.remove(&node)
        };
    }

    /// Returns the front nodes that a replica can reach, if known.
    pub(super) fn reached_by(&self, id: ReplicaId) -> Option<BTreeSet<NodePubkey>> {
        if id == self.own.0 {
            return Some(self.own_reached.lock().clone());
        }
        Some(self.reported.lock().get(&id)?.reached.clone())
    }

    /// Returns whether this replica can reach a front node that replica `id` last reported it cannot reach. This is
    /// common just after `id` has started.
    pub(super) fn reaches_less(&self, id: ReplicaId) -> bool {
        let own = self.own_reached.lock().clone();
        self.reached_by(id).is_some_and(|reached| !reached.is_superset(&own))
    }

    fn note(&self, id: ReplicaId, reported: PeerInfo) {
        self.reported.lock().insert(id, reported);
        self.refusals.lock().remove(&id);
    }

    /// Records the error if it is a rejection. An unreachable peer does not count as rejecting.
    fn note_refusal(&self, id: ReplicaId, status: &Status) {
        let refused = matches!(
            status.code(),
            Code::PermissionDenied
                | Code::FailedPrecondition
                | Code::AlreadyExists
                | Code::Unauthenticated
                | Code::InvalidArgument
        );
        if refused {
            self.refusals.lock().insert(id, status.message().to_owned());
        }
    }

    /// Returns the errors of the members that reject this replica's requests.
    pub(super) fn refusals(&self) -> BTreeMap<ReplicaId, String> {
        self.refusals.lock().clone()
    }
}

/// Returns the highest feature level to which a replica lets the cluster rise.
pub(super) fn level_allowed_by(status: &PeerStatus) -> u16 {
    u16::try_from(status.feature_level_max).unwrap_or(u16::MAX)
}

/// Extracts the software version from a status.
pub(super) fn program(status: &PeerStatus) -> SoftwareVersion {
    let supported = u16::try_from(status.feature_level_supported).unwrap_or(u16::MAX);
    SoftwareVersion {
        version: status.version.clone(),
        feature_level_max: supported.max(level_allowed_by(status)),
    }
}

/// Returns the leaders that the statuses report, with their addresses.
pub(super) fn leaders_named(statuses: &PeerStatuses) -> impl Iterator<Item = (ReplicaId, String)> {
    let named = statuses.iter().map(|(_, status)| (status.leader, &status.leader_address));
    named.filter(|(id, address)| *id != 0 && !address.is_empty()).map(|(id, address)| (id, address.clone()))
}

/// Queries the status of all given replicas concurrently, and returns the successful responses.
pub(super) async fn ask(
    local: &LocalReplica,
    peers: impl Iterator<Item = (&ReplicaId, &String)>,
) -> PeerStatuses {
    let requests = peers.map(|(id, address)| async move {
        let answer = peer_status(local, *id, address).await.inspect_err(|error| {
            tracing::debug!(replica = id, reason = error.message(), "a status request to a member failed");
        });
        Some((*id, answer.ok()?))
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Checks the peers' levels for a replica that has not joined in yet.
///
/// # Errors
/// A peer would keep the cluster below [`FLOOR`], where this replica takes no payments. Above it, an older peer stops by
/// itself.
pub(super) fn check_levels(local: &LocalReplica, statuses: &PeerStatuses) -> io::Result<()> {
    let is_lower = |status: &PeerStatus| level_allowed_by(status) < local.known_peers.feature_level_max();
    for (id, status) in statuses.iter().filter(|(_, one)| is_lower(one) && local.feature_level() < FLOOR) {
        if let Err(error) = level::check_peer(&format!("replica {id}"), program(status).feature_level_max) {
            return Err(io::Error::other(format!(
                "{error}. Stop all replicas, and then start them with this version"
            )));
        }
        if level_allowed_by(status) < FLOOR {
            return Err(io::Error::other(format!(
                "replica {id} holds the feature level below {FLOOR}: with the previous version, remove {} on every \
                 replica, and upgrade once `muxcli status` shows level {FLOOR}",
                level::HOLD_VARIABLE
            )));
        }
    }
    Ok(())
}

/// Queries a replica's status and records its version.
pub(super) async fn peer_status(local: &LocalReplica, id: ReplicaId, address: &str) -> StatusResult {
    peer_status_within(local, ANSWER_TIMEOUT, id, address).await
}

pub(super) async fn peer_status_within(
    local: &LocalReplica,
    limit: Duration,
    id: ReplicaId,
    address: &str,
) -> StatusResult {
    status_by(local, limit, id, local.gateway_at(id, address)?).await
}

/// Queries a replica's status at exactly this address.
pub(super) async fn status_at(local: &LocalReplica, id: ReplicaId, address: &str) -> StatusResult {
    local.peers.check_link(id)?;
    let client = GatewayClient::new(local.peers.trial(id, address)?);
    status_by(local, ANSWER_TIMEOUT, id, client).await
}

async fn status_by(
    local: &LocalReplica,
    limit: Duration,
    id: ReplicaId,
    mut client: GatewayClient,
) -> StatusResult {
    let mut header = local.peers.header(id);
    if (local.seat != local.id || local.comes_back) && local.log.end().is_none() {
        // With an empty log, this replica does not know the peers' current ids. Use target 0, which matches any
        // replica.
        header.target = 0;
        header.target_store = Default::default();
    }
    let message = pb::StandingRequest { header: Some(header), history: Some(own_history(local)) };
    let answer = timeout(limit, client.standing(message))
        .await
        .map_err(|_| Status::unavailable("the request timed out"))?
        .inspect_err(|status| {
            local.peers.stores().stop_if_duplicate(id, status);
            local.known_peers.note_refusal(id, status);
        })?
        .into_inner();
    local.known_peers.note(id, PeerInfo::by(&answer));
    note_history(local, id, answer.history.as_ref());
    Ok(answer)
}

impl ReplicaCore {
    /// Builds the status for a caller that does not know its id yet.
    pub(super) async fn status_for_seat(&self, seat: ReplicaId, store: StoreId) -> StatusResult {
        let (holder, held, applied_in) = self.local.cell.read(|state| {
            let holder = state.cluster.members.holder_of(seat);
            (holder, state.cluster.members.store_of(holder), state.applied().term)
        });
        let mut status = self.status_for(holder).await?;
        let remembered = status.knows_your_log || status.confirmed.is_some();
        if held == Some(store) {
            status.seat_given = holder;
        } else {
            status.seat_taken = held.is_some() || remembered || status.retired;
        }
        // A new leader may not have applied all entries that assign member slots yet. Until it has, it does not report
        // itself as the leader, so that the caller does not join based on incomplete information.
        status.leads &= applied_in == status.term;
        // These fields describe the replica that held the member slot before, not the caller.
        (status.knows_your_log, status.confirmed) = (false, None);
        Ok(status)
    }

    /// Builds this replica's status for the caller `source`.
    pub(super) async fn status_for(&self, source: ReplicaId) -> StatusResult {
        let stopped = |error: openraft::errors::Fatal<_>| Status::unavailable(error.to_string());
        let initialized = self.local.raft.is_initialized().await.map_err(stopped)?;
        let metrics = self.local.metrics();
        self.confirmed.note(&metrics);
        let confirmed = self.confirmed.confirmed_by(&self.local.cell, source);
        let leads = self.local.status.borrow().leads;
        let member = metrics.membership_config.get_node(&source).is_some();
        let address_of = |id: &u64| Some(metrics.membership_config.get_node(id)?.addr.clone());
        let leader_address = metrics.current_leader.as_ref().and_then(address_of);
        let voters = metrics.membership_config.voter_ids();
        let voter = |id| pb::Voter { id, address: address_of(&id).unwrap_or_default() };
        let voters = voters.map(voter).collect();
        let configs = metrics.membership_config.membership().get_joint_config();
        let voter_sets =
            configs.iter().map(|ids| pb::VoterSet { ids: ids.iter().copied().collect() }).collect();
        let membership = *metrics.membership_config.log_id();
        let matched = metrics.replication.and_then(|peers| peers.get(&source).copied()).flatten();
        // Also check the log itself, because openraft's metrics lack the last index for a moment after startup.
        let last_log_index = metrics.last_log_index.max(self.local.log.end().map(|end| end.index));
        let founding = self.founding.bootstrap_status(&self.local);
        let retired = !member && self.membership.retired().contains(&source);
        let reached =
            self.local.known_peers.own_reached.lock().iter().map(|node| node.0.to_vec().into()).collect();
        let (headroom, known) = (self.disk.headroom(), &self.local.known_peers);
        Ok(PeerStatus {
            initialized,
            leads,
            knows_your_log: matched.is_some(),
            last_log_index: last_log_index.unwrap_or(0),
            feature_level_max: u32::from(known.feature_level_max()),
            feature_level_supported: known.own_hold.map_or(0, |_| known.own.1.feature_level_max.into()),
            version: env!("CARGO_PKG_VERSION").into(),
            store: self.local.peers.stores().own().0.to_vec().into(),
            confirmed: confirmed.map(|at| pb::LogId { term: at.term, index: at.index }),
            not_a_member: leads && !member,
            retired,
            term: metrics.current_term,
            leader: metrics.current_leader.unwrap_or(0),
            leader_address: leader_address.unwrap_or_default(),
            voters,
            voter_sets,
            cannot_vote: self.local.participation.get() != ParticipationLevel::Vote,
            membership: membership.map(|at| pb::LogId { term: at.leader_id.term, index: at.index }),
            pristine: self.local.log.is_pristine(),
            first_members: founding.first_members,
            would_found: founding.would_found,
            founding_order: founding.order,
            seat_taken: false,
            seat_given: 0,
            seat_open: leads
                && retired
                && self
                    .local
                    .cell
                    .read(|state| state.cluster.members.is_open(state.cluster.members.seat_of(source))),
            front_nodes_reached: Some(pb::FrontNodesReached { nodes: reached }),
            disk_headroom_bytes: headroom.map(|headroom| headroom.bytes),
            disk_reserve_bytes: headroom.map_or(0, |headroom| headroom.reserve_bytes),
            history: Some(own_history(&self.local)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_has_not_reported_its_reachable_front_nodes_does_not_count_as_reaching_none() {
        let known = KnownPeers::new(1, level::FIRST, None);
        let node = NodePubkey([7; 33]);
        known.reaches(node, true);
        assert_eq!((known.reached_by(2), known.reaches_less(2)), (None, false));
        let says = |nodes: Vec<Vec<u8>>| {
            let nodes = nodes.into_iter().map(Into::into).collect();
            let front_nodes_reached = Some(pb::FrontNodesReached { nodes });
            known.note(2, PeerInfo::by(&PeerStatus { front_nodes_reached, ..Default::default() }));
            (known.reached_by(2), known.reaches_less(2))
        };
        assert_eq!(says(Vec::new()), (Some(BTreeSet::new()), true));
        assert_eq!(says(vec![node.0.to_vec(), vec![1]]), (Some(BTreeSet::from([node])), false));
    }

    #[test]
    fn leaders_named_returns_only_leaders_that_a_peer_reports_with_an_address() {
        let silent = PeerStatus { initialized: true, last_log_index: 9, ..Default::default() };
        let named = PeerStatus { leader: 7, leader_address: "seven:1".into(), ..silent.clone() };
        let nowhere = PeerStatus { leader: 8, ..silent.clone() };
        let statuses: PeerStatuses = vec![(2, silent), (3, named), (4, nowhere)];
        assert_eq!(leaders_named(&statuses).collect::<Vec<_>>(), [(7, "seven:1".to_owned())]);
    }
}
