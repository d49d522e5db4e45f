//! Applies the zones and the initial join files to the Raft log, and signs the nodes that an older version added.
//!
//! Each content of a join file is applied once, by whichever replica is first. Until then, its node counts as configured.

use super::Definition;
use super::changes::JoinRequest;
use super::merge::is_removed;
use crate::joined::reference;
use mux_raft::consensus::Consensus;
use mux_raft::machine::cluster::definition::{DefinitionCommand, Join, NAME_BYTES_MAX};
use mux_raft::machine::model::{FrontNode, FrontNodeAccess};
use mux_raft::machine::{Command, Reply, State};
use mux_raft::types::ReplicaId;
use muxd_front_node::FrontNodeConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REGISTER_INTERVAL: Duration = Duration::from_secs(1);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_AFTER_REJECTION: Duration = Duration::from_secs(60);

impl Definition {
    /// Returns once the Raft log has all initial values.
    pub async fn apply_initial(self: Arc<Self>, consensus: Arc<dyn Consensus>) {
        let id = consensus.status().borrow().id;
        let pending = || consensus.state().read(|state| self.initial_commands(state, id));
        // The state may not be loaded yet, and an old one can have paths that need to be signed.
        while !consensus.state().read(State::takes_new_work) || !pending().is_empty() {
            let is_possible = consensus.state().read(|state| self.can_sign(state));
            let mut pause = POLL_INTERVAL;
            if is_possible && consensus.read_barrier().await.is_ok() {
                // The barrier may have revealed a rotation whose key this replica lacks.
                let signed = |state: &State| self.can_sign(state).then(|| self.initial_commands(state, id));
                for command in consensus.state().read(signed).unwrap_or_default() {
                    if is_rejected(&*consensus, command).await {
                        pause = PAUSE_AFTER_REJECTION;
                    }
                }
            }
            sleep(pause).await;
        }
    }

    fn can_sign(&self, state: &State) -> bool {
        state.takes_new_work() && self.has_key_of(state)
    }

    /// Returns once the cluster has the nodes of the initial join files, so that they work even if no file can be applied.
    pub(crate) async fn register_initial(self: Arc<Self>, consensus: Arc<dyn Consensus>) {
        let pending = || consensus.state().read(|state| self.registrations(state));
        while !pending().is_empty() {
            // An outdated state would reset the fees of a node that the cluster already has.
            if consensus.read_barrier().await.is_ok() {
                for command in pending() {
                    // The next round repeats a proposal that failed.
                    let _ = timeout(PROPOSAL_TIMEOUT, consensus.propose(command, None)).await;
                }
            }
            sleep(REGISTER_INTERVAL).await;
        }
    }

    fn registrations(&self, state: &State) -> Vec<Command> {
        let is_missing = |front: &&FrontNodeConfig| {
            self.local.is_initial(&front.node)
                && state.cluster.front_node(&front.node).is_none()
                && !is_removed(state, &front.node)
        };
        let put = |front: &FrontNodeConfig| Command::PutFrontNode {
            node: front.node,
            alias: front.alias.clone(),
            policy: front.policy,
        };
        self.local.fronts.iter().filter(is_missing).map(put).collect()
    }

    pub(super) fn initial_commands(&self, state: &State, id: ReplicaId) -> Vec<DefinitionCommand> {
        // The other replicas' `cluster.zones` may predate a member, and they are not restarted when it is added.
        let mut zones = self.local.zones.clone();
        zones.retain(|_, zone| zone.len() <= NAME_BYTES_MAX);
        zones.entry(state.cluster.members.seat_of(id)).or_insert_with(|| self.local.initial_zone.clone());
        zones.retain(|seat, zone| !zone.is_empty() && !state.cluster.definition().zones.contains_key(seat));
        let zones =
            zones.into_iter().map(|(seat, zone)| DefinitionCommand::SetZone { seat, zone, is_initial: true });
        let joins = self.local.initial_files.iter().filter_map(|(node, file)| {
            let front = self.local.configured(state, node)?;
            // A node that the cluster already has keeps its fees and its zone.
            let zone =
                state.cluster.front_node_access(node).map_or(&front.zone, |access| &access.zone).clone();
            let request = JoinRequest {
                node: *node,
                alias: front.alias.clone(),
                policy: state.cluster.front_node(node).map_or(front.policy, |known| known.policy),
                access: FrontNodeAccess { zone, ..file.access.clone() },
                paying_marker: file.paying_marker.clone(),
                is_budget_admin: true,
            };
            let join = Join { is_initial: true, ..self.sign(state, request, None, false) };
            Some(DefinitionCommand::Join(Box::new(join)))
        });
        let old_paths = state.cluster.front_nodes().filter_map(|front| self.sign_old_path(state, front));
        joins.chain(zones).chain(old_paths).collect()
    }

    /// Signs a macaroon's path from before feature level 13, so that a restore can tell it from a forged one.
    fn sign_old_path(&self, state: &State, front: &FrontNode) -> Option<DefinitionCommand> {
        let (node, records) = (front.node, state.cluster.definition());
        let access = state.cluster.front_node_access(&node).filter(|access| !reference::is_joined(access))?;
        if records.checked_paths.contains(&node)
            || records.joins.contains_key(&node)
            || self.local.configured(state, &node).is_some()
        {
            return None;
        }
        let (alias, policy, access) = (front.alias.clone(), front.policy, access.clone());
        let request =
            JoinRequest { node, alias, policy, access, paying_marker: None, is_budget_admin: false };
        let join = Join { is_initial: true, ..self.sign(state, request, None, false) };
        let is_applied = join.file.as_ref().is_some_and(|file| records.applied_files.contains(file));
        (!is_applied).then(|| DefinitionCommand::Join(Box::new(join)))
    }
}

/// Proposes a command, and logs a rejection.
async fn is_rejected(consensus: &dyn Consensus, command: DefinitionCommand) -> bool {
    let proposed = timeout(PROPOSAL_TIMEOUT, consensus.propose(command.into(), None)).await;
    let Ok(Ok(committed)) = proposed else { return false };
    let Reply::Rejected(rejection) = committed.reply else { return false };
    tracing::warn!(%rejection, "cannot apply an initial value of muxd.toml to the Raft log");
    true
}
