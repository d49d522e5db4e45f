//! Bootstrap of a new cluster.
//!
//! Empty disks do not prove that a cluster is new: a majority may have lost their disks while the other replicas are
//! down. A bootstrap therefore needs either confirmation that the cluster is new (a bootstrap marker or an operator
//! command), or a response from all initial members, none of which has ever written anything.
//!
//! The bootstrap has two phases, so that no replica has to trust a log that has only just been started. First, each
//! replica verifies that no peer has written anything and reports itself as ready. Then, once a majority is ready, it
//! enables voting and initializes the cluster. Anything written after that was written with its consent. All replicas
//! initialize with the same member list, which openraft allows: the first entry is identical everywhere, and an
//! election picks the leader.

use crate::members::{MemberError, Refusal, RefusalKind};
use crate::replica::config::{BootstrapMarker, BootstrapPolicy};
use crate::replica::core::LocalReplica;
use crate::replica::peer_status::{PeerStatus, PeerStatuses, ask};
use crate::types::ReplicaId;
use mux_proto::mux::raft::v1 as pb;
use openraft::BasicNode;
use parking_lot::Mutex;
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Validity of an operator's bootstrap confirmation, in milliseconds.
const BY_HAND_MS: u64 = 600_000;
/// Maximum time that the operator's bootstrap command waits for the result.
const FOUNDED_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay between the bootstrap attempts of successive initial members. If all started at once, each would vote for
/// itself.
const TURN: Duration = Duration::from_millis(400);

/// Maximum time to wait for a replica that has initialized the cluster to be elected. After that it is presumed to be
/// down.
const FOUNDER_MAX: Duration = Duration::from_secs(5);

/// This replica's bootstrap progress.
#[derive(Debug, Default)]
pub(crate) struct BootstrapState {
    configured: BootstrapPolicy,
    by_hand: Mutex<Option<BootstrapMarker>>,
    /// Whether this replica has verified that no peer has written anything.
    ready: AtomicBool,
    /// The reason why this replica is waiting, if it is.
    waits: Mutex<Option<String>>,
}

impl BootstrapState {
    pub(crate) fn new(configured: BootstrapPolicy) -> Self {
        Self { configured, ..Self::default() }
    }

    /// Returns the unexpired bootstrap marker, from the operator or the configuration, if there is one.
    fn order(&self, now_ms: u64) -> Option<BootstrapMarker> {
        let configured = match &self.configured {
            BootstrapPolicy::Ordered(order) => Some(*order),
            BootstrapPolicy::WhenAllAnswer => None,
        };
        let by_hand = *self.by_hand.lock();
        by_hand.into_iter().chain(configured).find(|order| now_ms < order.valid_until_ms)
    }

    /// Returns the reason why this replica has not joined the cluster yet.
    pub(crate) fn waits(&self) -> Option<String> {
        self.waits.lock().clone()
    }

    pub(super) fn wait_for(&self, what: Option<String>) {
        *self.waits.lock() = what;
    }
}

/// The bootstrap status that a replica reports to its peers.
pub(crate) struct BootstrapStatus {
    pub(crate) first_members: Vec<pb::Voter>,
    pub(crate) would_found: bool,
    pub(crate) order: Option<pb::FoundingOrder>,
}

/// The inputs to the bootstrap decision of an initial member with an empty store.
#[derive(Clone, Copy, Debug)]
pub(super) struct BootstrapRules<'a> {
    id: ReplicaId,
    first_members: &'a BTreeMap<ReplicaId, String>,
    marker: BootstrapMarkerState,
    ready: bool,
}

/// The state of the bootstrap marker, which determines how many initial members must respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BootstrapMarkerState {
    /// No marker was ever configured. All initial members must respond.
    None,
    /// A bootstrap marker is valid, so a majority is enough. `waited` is set once the other members had time to
    /// respond.
    Given { waited: bool },
    /// The marker has expired and was not renewed.
    Ended,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum BootstrapStep<W = BootstrapWaitReason> {
    /// Report to the peers that this replica has found no existing data.
    Ready,
    /// Enable voting and initialize the cluster, unless another replica does so first.
    Begin,
    Wait(W),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum BootstrapWaitReason {
    OtherList(ReplicaId),
    HasWritten(ReplicaId),
    Missing(Vec<ReplicaId>),
    /// Enough members respond, but there is no confirmation that the cluster is new.
    NoOrder,
}

impl<'a> BootstrapRules<'a> {
    /// Collects the inputs to the bootstrap decision. `since` is when a majority began to respond.
    pub(super) fn of(
        local: &'a LocalReplica,
        founding: &BootstrapState,
        statuses: &PeerStatuses,
        since: Option<Instant>,
        patience: Duration,
    ) -> Self {
        let now_ms = local.time.wall_ms();
        let peer_markers = statuses.iter().filter_map(|(_, status)| status.founding_order.as_ref());
        let valid = founding.order(now_ms).is_some()
            || peer_markers.into_iter().any(|order| now_ms < order.valid_until_ms);
        let marker = match &founding.configured {
            _ if valid => {
                BootstrapMarkerState::Given { waited: since.is_some_and(|since| since.elapsed() >= patience) }
            }
            BootstrapPolicy::WhenAllAnswer => BootstrapMarkerState::None,
            BootstrapPolicy::Ordered(_) => BootstrapMarkerState::Ended,
        };
        let ready = founding.ready.load(Ordering::Acquire);
        Self { id: local.id, first_members: &local.initial_members, marker, ready }
    }

    pub(super) fn is_majority(&self, count: usize) -> bool {
        count > self.first_members.len() / 2
    }

    /// Counts the initial members that responded, including this replica.
    pub(super) fn answering(&self, statuses: &PeerStatuses) -> usize {
        statuses.iter().filter(|(id, _)| self.first_members.contains_key(id)).count().saturating_add(1)
    }

    pub(super) fn judge(&self, statuses: &PeerStatuses) -> BootstrapStep {
        let who = |is_it: fn(&PeerStatus) -> bool| {
            statuses.iter().find(|(_, status)| is_it(status)).map(|(id, _)| *id)
        };
        let (written, all) =
            (who(|status| !status.pristine), self.answering(statuses) == self.first_members.len());
        // Ignore the first entry, which only initializes the cluster. A peer may already have it, because this replica
        // reported itself ready or was interrupted during the bootstrap. Any later committed entry is stored on a
        // majority, so if all members respond, at least one of them reports it.
        let at_work = who(|status| status.last_log_index > 0);
        if let Some(written) = at_work.or_else(|| written.filter(|_| !self.ready && !all)) {
            return BootstrapStep::Wait(BootstrapWaitReason::HasWritten(written));
        }
        if let Some((other, _)) = statuses.iter().find(|(_, status)| self.differs(status)) {
            return BootstrapStep::Wait(BootstrapWaitReason::OtherList(*other));
        }
        if self.ready {
            let consenting =
                statuses.iter().filter(|(_, status)| status.would_found).count().saturating_add(1);
            return if written.is_some() || self.is_majority(consenting) {
                BootstrapStep::Begin
            } else {
                BootstrapStep::Ready
            };
        }
        if written.is_some() {
            return BootstrapStep::Begin;
        }
        match self.marker {
            BootstrapMarkerState::None | BootstrapMarkerState::Given { .. } if all => BootstrapStep::Ready,
            BootstrapMarkerState::Given { waited: true } if self.is_majority(self.answering(statuses)) => {
                BootstrapStep::Ready
            }
            BootstrapMarkerState::Ended if self.is_majority(self.answering(statuses)) => {
                BootstrapStep::Wait(BootstrapWaitReason::NoOrder)
            }
            BootstrapMarkerState::None | BootstrapMarkerState::Given { .. } | BootstrapMarkerState::Ended => {
                let answers =
                    |id: &ReplicaId| *id == self.id || statuses.iter().any(|(other, _)| other == id);
                BootstrapStep::Wait(BootstrapWaitReason::Missing(
                    self.first_members.keys().copied().filter(|id| !answers(id)).collect(),
                ))
            }
        }
    }

    fn differs(&self, status: &PeerStatus) -> bool {
        let own = self.first_members.iter().map(|(id, address)| (*id, address.as_str()));
        !status.first_members.is_empty()
            && !own.eq(status.first_members.iter().map(|member| (member.id, member.address.as_str())))
    }

    /// Explains to the operator what the bootstrap is waiting for and what to do.
    pub(super) fn explain(&self, why: &BootstrapWaitReason) -> String {
        match why {
            BootstrapWaitReason::OtherList(other) => format!(
                "replica {other} lists different initial members: write the same cluster.initial_members into every configuration file"
            ),
            BootstrapWaitReason::HasWritten(other) => format!(
                "replica {other} has a Raft log, so the cluster is not new, but there is no leader: start the other replicas; if a \
                 majority of the disks is lost, restore a backup (muxd restore)"
            ),
            BootstrapWaitReason::Missing(missing) => {
                let missing = missing.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
                let all = "without a bootstrap marker a new cluster needs all initial members";
                match self.marker {
                    BootstrapMarkerState::None => format!(
                        "replica {missing} does not answer, and {all}: start that replica; if this cluster is definitely new, \
                         bootstrap it from a majority with `muxcli cluster found`"
                    ),
                    BootstrapMarkerState::Given { .. } => {
                        format!("replica {missing} does not answer, and a majority is needed: start it")
                    }
                    BootstrapMarkerState::Ended => {
                        format!("replica {missing} does not answer: start it; {}", Self::WITHOUT_ORDER)
                    }
                }
            }
            BootstrapWaitReason::NoOrder => Self::WITHOUT_ORDER.to_owned(),
        }
    }

    const WITHOUT_ORDER: &'static str = "the bootstrap marker has expired, and empty disks do not prove that this cluster is \
                                         new: if it is, bootstrap it with `muxcli cluster found`; if disks were lost, restore \
                                         a backup (muxd restore)";
}

impl BootstrapState {
    pub(crate) fn bootstrap_status(&self, local: &LocalReplica) -> BootstrapStatus {
        let first = local.initial_members.iter();
        let order = self.order(local.time.wall_ms());
        BootstrapStatus {
            first_members: first
                .map(|(id, address)| pb::Voter { id: *id, address: address.clone() })
                .collect(),
            would_found: self.ready.load(Ordering::Acquire),
            order: order.map(|order| pb::FoundingOrder {
                id: order.id.to_vec().into(),
                valid_until_ms: order.valid_until_ms,
            }),
        }
    }

    pub(super) fn set_ready_to_found(&self, ready: bool) {
        self.ready.store(ready, Ordering::Release);
    }

    /// Initializes the cluster, unless another replica does so first. The initial members take turns in order of id.
    pub(super) async fn begin_cluster(&self, local: &LocalReplica) {
        let turn = local.initial_members.keys().take_while(|id| **id != local.id).count();
        let turn = u32::try_from(turn).unwrap_or(u32::MAX);
        let began = Instant::now();
        while !is_turn(local, began.elapsed(), TURN.saturating_mul(turn)).await {
            if local.leader().is_some() || is_begun(local) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        let nodes: BTreeMap<ReplicaId, BasicNode> =
            local.initial_members.iter().map(|(id, address)| (*id, BasicNode::new(address))).collect();
        let order = self.order(local.time.wall_ms()).map(|order| hex::encode(order.id));
        match local.raft.initialize(nodes).await {
            Ok(()) => {
                let members = local.initial_members.iter().map(|(id, address)| format!("{id} at {address}"));
                tracing::info!(members = mux_raft_io::list(members), order, "bootstrapped the cluster");
            }
            // Another replica initialized the cluster and has just requested a vote or sent entries.
            Err(error) => tracing::debug!(%error, "another replica bootstrapped the cluster first"),
        }
    }

    /// Bootstraps the cluster after an operator has confirmed that it is new.
    pub(crate) async fn found(&self, local: &LocalReplica) -> Result<(), MemberError> {
        let refused = |kind, text: &str| Err(Refusal::new(kind, text).into());
        if is_begun(local) {
            return refused(
                RefusalKind::Exists,
                "this replica already belongs to a cluster: there is nothing to bootstrap",
            );
        }
        if !local.initial_members.contains_key(&local.id) {
            let text = "this replica is not an initial member (cluster.initial_members): run the command against an initial member";
            return refused(RefusalKind::Invalid, text);
        }
        let mut id = [0; 16];
        if SysRng.try_fill_bytes(&mut id).is_err() {
            return refused(RefusalKind::NotYet, "the operating system's random number generator failed");
        }
        tracing::warn!(order = hex::encode(id), "an operator confirmed that this cluster is new");
        let valid_until_ms = local.time.wall_ms().saturating_add(BY_HAND_MS);
        *self.by_hand.lock() = Some(BootstrapMarker { id, valid_until_ms });
        let deadline = Instant::now() + FOUNDED_MAX;
        while !is_begun(local) {
            if let Some(reason) = local.latch.reason() {
                return refused(RefusalKind::Impossible, &reason);
            }
            if Instant::now() >= deadline {
                let waits = self.waits().unwrap_or_else(|| "no leader is elected".to_owned());
                let text = format!(
                    "the cluster is not bootstrapped yet ({waits}); your confirmation stays valid for 10 minutes"
                );
                return refused(RefusalKind::NotYet, &text);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Returns whether this replica should initialize the cluster now. If a peer has already done so, waits for its
/// vote request.
async fn is_turn(local: &LocalReplica, waited: Duration, turn: Duration) -> bool {
    if waited < turn || waited >= FOUNDER_MAX {
        return waited >= turn;
    }
    let others = ask(local, local.initial_members.iter().filter(|(id, _)| **id != local.id)).await;
    others.iter().all(|(_, status)| !status.initialized)
}

fn is_begun(local: &LocalReplica) -> bool {
    local.with_metrics(|metrics| metrics.last_log_index.is_some())
}

#[cfg(test)]
mod tests;
