//! Lets a replica that is configured by name, not by id, rejoin with an empty disk.
//!
//! The replica has lost its votes and acknowledged entries, so it must not use its old id. It requests its member slot
//! from the leader without an id, and one Raft entry assigns it an unused id. It then joins as a learner, and takes
//! over its predecessor's vote once it has every entry that existed when it joined.

use super::{ChangeOutcome, Membership, PAUSE, bounded, leads_with_quorum};
use crate::blocking::BlockingWork;
use crate::machine::{Command, Reply, level};
use crate::members::MemberChange;
use crate::replica::directory::give_id;
use crate::replica::peer_status::{PeerStatuses, leaders_named};
use crate::replica::propose::ProposalOutcome;
use crate::types::{ReplicaId, StoreId};
use anyhow::{anyhow, bail};
use mux_proto::mux::raft::v1 as pb;
use openraft::ChangeMembers;
use pb::take_seat_response::Outcome;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Time without a response after which the previous holder of a member slot is considered dead.
const SILENCE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_MAX: Duration = Duration::from_secs(10);

impl Membership {
    /// Asks the leader to let this replica, whose disk is empty, replace the earlier replica with the same name.
    /// Returns `None` if no peer knows of such a replica, and otherwise the reason for waiting.
    ///
    /// # Errors
    /// The leader assigned a new id, and the process must restart to use it. Also fails if the id cannot be stored.
    pub(crate) async fn ask_for_seat(&self, statuses: &PeerStatuses) -> io::Result<Option<String>> {
        if let Some((_, status)) =
            statuses.iter().find(|(_, status)| ![0, self.local.seat].contains(&status.seat_given))
        {
            return Err(self.restart_as(status.seat_given).await);
        }
        if statuses.iter().all(|(_, status)| !status.seat_taken) {
            return Ok(None);
        }
        let Some((leader, _)) = statuses.iter().find(|(_, status)| status.leads) else {
            let waits = "this replica's data is lost or quarantined, and there is no leader to assign it a new id: start the \
                         other replicas; if a majority of the disks is lost, restore a backup (muxd restore)";
            return Ok(Some(waits.to_owned()));
        };
        // A leader that joined later is not in this replica's configuration.
        let reported = leaders_named(statuses).find(|(id, _)| id == leader).map(|(_, address)| address);
        let address = self.local.address_of(*leader).or(reported);
        let Some(Ok(mut client)) = address.map(|address| self.local.gateway_at(*leader, &address)) else {
            return Ok(Some("the leader is unreachable".into()));
        };
        let message = pb::TakeSeatRequest { header: Some(self.local.peers.header(*leader)) };
        Ok(Some(match timeout(ANSWER_MAX, client.take_seat(message)).await {
            Ok(Ok(answer)) => match answer.into_inner().outcome {
                Some(Outcome::Id(id)) => return Err(self.restart_as(id).await),
                Some(Outcome::Refused(why)) => why,
                None => "the leader runs a newer version".to_owned(),
            },
            Ok(Err(status)) => {
                format!("the leader did not assign this replica a new id: {}", status.message())
            }
            Err(_) => "the leader did not answer in time".to_owned(),
        }))
    }

    async fn restart_as(&self, id: ReplicaId) -> io::Error {
        let dir = self.local.data_dir.clone();
        let given = self.local.peers.blocking().run(BlockingWork::Open, move || give_id(&dir, id)).await;
        match given.map_err(io::Error::other).flatten() {
            Ok(()) => {
                // Cannot fail: this is the only place that sets the value.
                let _ = self.comes_back_as.set(id);
                io::Error::other(format!(
                    "this replica comes back as replica {id}: restarting with the new id"
                ))
            }
            Err(error) => {
                io::Error::other(format!("failed to store the replica id that the cluster assigned: {error}"))
            }
        }
    }

    /// Assigns the member slot of a dead replica to its replacement, whose data directory has the id `store`. Returns
    /// the new replica id. Runs on the leader.
    pub(crate) async fn take_seat_here(&self, seat: ReplicaId, store: StoreId) -> anyhow::Result<ReplicaId> {
        let holder = self.local.cell.read(|state| state.cluster.members.holder_of(seat));
        let former = self.local.cell.read(|state| state.cluster.members.store_of(holder));
        if former == Some(store) {
            return Ok(holder);
        }
        let level = self.local.feature_level();
        if level < level::SINCE.member_slots {
            bail!("the cluster is at feature level {level}: upgrade all replicas first");
        }
        if !leads_with_quorum(self.local.status.subscribe(), self.local.id).await || !self.knows_the_log() {
            bail!("the leader has no quorum or was only just elected: retrying");
        }
        // Record when the replacement first asked, before taking the lock. The `SILENCE` period that it must wait then
        // also elapses while another membership change holds the lock.
        let missed = *self.missed.lock().entry(holder).or_insert_with(Instant::now);
        let Ok(_one) = self.changing.try_lock() else {
            bail!("another membership change is in progress");
        };
        let members = self.member_views();
        let voters: BTreeSet<ReplicaId> =
            members.iter().filter(|member| member.voter).map(|member| member.id).collect();
        let gone = members.iter().find(|member| member.id == holder);
        let successors = self.local.cell.read(|state| state.cluster.members.successors());
        // The slot's holder may not be a member yet: it may be an earlier replacement that lost its disk before it was
        // added.
        if gone.is_none() && !successors.contains_key(&holder) {
            if self.local.cell.read(|state| state.cluster.members.wanted().contains_key(&seat)) {
                // The slot is for a desired member and has no current member, so it can be assigned immediately.
                return self.give_seat(seat, former, store).await;
            }
            bail!(
                "replica {holder} was removed together with its member slot: make its name a desired member again (muxcli member want), or add \
                 this replica under another id"
            );
        }
        let is_coming = |(id, seat): &(&ReplicaId, &ReplicaId)| {
            let has_former =
                || members.iter().any(|member| member.id != **id && self.has_seat(member.id, **seat));
            **id != holder && !voters.contains(id) && has_former()
        };
        if let Some((other, _)) = successors.iter().find(is_coming) {
            bail!("replica {other} is still rejoining; replicas rejoin one at a time");
        }
        let heard_ms = gone.and_then(|gone| gone.heard_ms).unwrap_or(u64::MAX);
        let silent = Duration::from_millis(heard_ms) >= SILENCE;
        let connected = self.detector.connected().borrow().contains(&holder);
        if !silent || connected {
            self.missed.lock().remove(&holder);
            bail!(
                "replica {holder}, which holds this member slot, responded a moment ago: if it has exited, wait a few seconds; if not, two \
                 replicas have the same name (cluster.replica_name): stop one of them"
            );
        }
        // A new leader has no last-contact time for a replica that was already down, so wait the full period.
        if missed.elapsed() < SILENCE {
            bail!("waiting to confirm that replica {holder} is down");
        }
        let answering =
            members.iter().filter(|member| member.voter && member.reachable && member.id != holder).count();
        if answering <= voters.len() / 2 {
            bail!(
                "a majority of the voters must be reachable without this replica: start the other replicas, or restore a backup"
            );
        }
        self.give_seat(seat, former, store).await
    }

    /// Returns whether replica `id` holds or has held this member slot.
    pub(super) fn has_seat(&self, id: ReplicaId, seat: ReplicaId) -> bool {
        self.local.cell.read(|state| state.cluster.members.seat_of(id)) == seat
    }

    async fn give_seat(
        &self,
        seat: ReplicaId,
        former: Option<StoreId>,
        store: StoreId,
    ) -> anyhow::Result<ReplicaId> {
        let (holder, replica) = self
            .local
            .cell
            .read(|state| (state.cluster.members.holder_of(seat), state.cluster.members.unused_replica_id()));
        let command = Command::TakeSeat { seat, former, replica, store };
        match self.proposer.propose_here(&command, None, Instant::now() + self.local.timing.propose).await {
            ProposalOutcome::Committed(committed) if committed.reply == Reply::Done => {
                tracing::warn!(replica, %store, "replica {holder} lost its data and is rejoining under a new id");
                Ok(replica)
            }
            attempt => Err(anyhow!("the new id is not committed to the Raft log yet ({attempt})")),
        }
    }

    /// Advances each rejoining replica by one step: adds it as a learner, or gives it its predecessor's vote. Runs on
    /// the leader.
    async fn seat_next(&self) -> Result<(), ChangeOutcome> {
        if !self.knows_the_log() {
            return Ok(());
        }
        let metrics = self.local.metrics();
        let membership = metrics.membership_config.membership();
        let is_former = |id: &ReplicaId, new: ReplicaId, seat| *id != new && self.has_seat(*id, seat);
        for (new, seat) in self.local.cell.read(|state| state.cluster.members.successors()) {
            let former: BTreeSet<ReplicaId> =
                membership.nodes().map(|(id, _)| *id).filter(|id| is_former(id, new, seat)).collect();
            let is_member = membership.get_node(&new).is_some();
            // Skip a replica that would replace the leader itself, which evidently still has its disk. A request to
            // that replica would reach the leader, which would then mistake itself for a duplicate.
            if former.is_empty() || former.contains(&self.local.id) {
                continue;
            }
            let change = if is_member {
                MemberChange::Promote { id: new }
            } else {
                let address = self.places(new, None).pop().map(|(address, _)| address);
                let at_former = || former.first().and_then(|id| self.local.address_of(*id));
                let Some(address) = address.or_else(at_former) else { continue };
                MemberChange::AddLearner { id: new, address }
            };
            // Skip a replica that is not ready, instead of waiting for it. It may have lost its disk again, and waiting
            // would block the replica that replaces it.
            if !self.is_ready_for(&change).await {
                continue;
            }
            let Ok(_one) = self.changing.try_lock() else { return Ok(()) };
            self.finish_former_change().await?;
            if let MemberChange::AddLearner { id, address } = change {
                return self.add_learner(id, &address).await;
            }
            self.check_may_vote(new).await?;
            let before: BTreeSet<ReplicaId> = self.local.metrics().membership_config.voter_ids().collect();
            let voters = before.difference(&former).copied().chain([new]).collect();
            let learners: BTreeSet<ReplicaId> =
                former.iter().copied().filter(|id| !before.contains(id)).collect();
            bounded(self.local.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false))
                .await?;
            if !learners.is_empty() {
                // Remove earlier replacements, which lost their disks too while they were still learners.
                bounded(self.local.raft.change_membership(ChangeMembers::RemoveNodes(learners), false))
                    .await?;
            }
            tracing::info!(replica = new, former = %mux_raft_io::list(&former), "a rejoined replica has replaced its predecessor as a voter");
        }
        Ok(())
    }
}

/// Promotes rejoining replicas while this replica is the leader.
pub(crate) async fn promote_replacements(membership: Arc<Membership>) {
    loop {
        membership.local.beat.next(POLL_INTERVAL).await;
        if membership.local.leader() != Some(membership.local.id) {
            membership.missed.lock().clear();
        }
        // Losing contact with a quorum does not clear `missed`, so that a replacement replica does not have to start
        // its wait again.
        let leads = membership.local.status.borrow().leads;
        if leads && let Err(outcome) = membership.seat_next().await {
            tracing::debug!(?outcome, "a rejoining replica is not a voter yet");
            sleep(PAUSE).await;
        }
    }
}
