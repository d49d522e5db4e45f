//! Adds desired members automatically.
//!
//! The leader adds a replica whose name is a desired member as soon as it knows its address, and promotes it once it
//! has caught up. The same rules apply as for a manual change. The leader never removes a member automatically.

use super::{ChangeOutcome, Membership, PAUSE, another_change};
use crate::machine::Command;
use crate::members::{MemberChange, MemberError, PROMOTE_LAG_MAX};
use crate::replica::peer_status::{peer_status, status_at};
use crate::types::ReplicaId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Membership {
    /// Records the desired members in the Raft log. The caller has checked that all other members can be removed.
    pub(super) async fn want(
        &self,
        names: &BTreeMap<ReplicaId, String>,
    ) -> Result<Option<String>, ChangeOutcome> {
        if !self.local.cell.read(|state| state.cluster.members.wanted() == names) {
            self.proposer.propose(Command::WantReplicas { names: names.clone() }, None).await?;
        }
        Ok(None)
    }

    /// Performs the next step (add as a learner, or promote) for each desired member that is not a voter yet. A
    /// rejected change does not block the others. Runs on the leader.
    async fn advance_desired_members(&self) -> Result<(), ChangeOutcome> {
        let awaited: Vec<ReplicaId> = self.local.cell.read(|state| {
            if state.cluster.members.wanted().is_empty() {
                // No desired members are listed, so add only the replacements for replicas that lost their disks, even
                // if the replaced replica has since been removed.
                return state.cluster.members.successors().into_keys().collect();
            }
            let holders =
                state.cluster.members.wanted().keys().map(|seat| state.cluster.members.holder_of(*seat));
            holders.filter(|holder| !state.cluster.members.retired_replicas().contains(holder)).collect()
        });
        let mut outcome = Ok(());
        for id in awaited {
            let membership = self.local.metrics().membership_config;
            let seat = self.local.cell.read(|state| state.cluster.members.seat_of(id));
            // Skip a replica that replaces a current member after a disk loss: the `slots` module adds and promotes it.
            let has_former =
                || membership.nodes().any(|(other, _)| *other != id && self.has_seat(*other, seat));
            if membership.voter_ids().any(|voter| voter == id) || has_former() {
                continue;
            }
            let change = if membership.get_node(&id).is_some() {
                MemberChange::Promote { id }
            } else {
                let Some(address) = self.advertised_address(id) else { continue };
                MemberChange::AddLearner { id, address }
            };
            if !self.is_ready_for(&change).await {
                continue;
            }
            match self.make(&change).await {
                Ok(_) => {
                    tracing::info!(change = change.to_string(), "a desired member is joining the cluster")
                }
                Err(failed) => outcome = Err(failed),
            }
        }
        outcome
    }

    /// Returns whether a change is likely to succeed. An attempt blocks all other membership changes while it runs.
    pub(super) async fn is_ready_for(&self, change: &MemberChange) -> bool {
        match change {
            MemberChange::AddLearner { id, address } => status_at(&self.local, *id, address).await.is_ok(),
            MemberChange::Promote { id } => {
                let views = self.member_views();
                let lag = views.iter().find(|view| view.id == *id).and_then(|view| view.lag);
                let Some(address) =
                    self.local.address_of(*id).filter(|_| lag.is_some_and(|lag| lag <= PROMOTE_LAG_MAX))
                else {
                    return false;
                };
                peer_status(&self.local, *id, &address).await.is_ok_and(|status| !status.cannot_vote)
            }
            MemberChange::Remove { .. } | MemberChange::Want { .. } => false,
        }
    }
}

/// Adds and promotes desired members while this replica is the leader.
pub(crate) async fn add_desired_members(membership: Arc<Membership>) {
    let mut logged = None;
    loop {
        membership.local.beat.next(POLL_INTERVAL).await;
        let leads = membership.local.status.borrow().leads;
        if leads && let Err(outcome) = membership.advance_desired_members().await {
            tracing::debug!(?outcome, "a desired member is not a voter yet");
            // No client receives this rejection, so log it.
            if let ChangeOutcome::Failed(MemberError::Refused(refusal)) = outcome
                && refusal != another_change()
                && logged.as_ref() != Some(&refusal)
            {
                tracing::warn!("a desired member cannot join: {refusal}");
                logged = Some(refusal);
            }
            sleep(PAUSE).await;
        }
    }
}
