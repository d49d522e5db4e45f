//! Builds and signs the commands that change the definition.

use super::Definition;
use super::local::file_fingerprint;
use super::merge::{configured_endpoints, verified_networks, verified_terms};
use crate::ip_network::Network;
use crate::joined::reference;
use mux_raft::machine::cluster::definition::{DefinitionCommand, Join, JoinTerms, PayingTerms};
use mux_raft::machine::model::{FrontNodeAccess, FrontNodePolicy};
use mux_raft::machine::{Command, State};
use mux_raft::types::NodePubkey;
use muxd_front_node::EndpointConfig;
use muxd_lightning::keys::DefinitionKey;

/// What a join brings.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    pub node: NodePubkey,
    pub alias: String,
    pub policy: FrontNodePolicy,
    pub access: FrontNodeAccess,
    /// The marker of a paying macaroon.
    pub paying_marker: Option<String>,
    pub is_budget_admin: bool,
}

/// The join would give a node the right to pay, or redirect its payments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "only the budget admin can set up a node for sending, or change such a node's address or certificate: run the command \
     with --config on a replica's host, or with the macaroon from `muxd bake-budget-admin`"
)]
pub struct NeedsBudgetAdmin;

impl Definition {
    /// Decides the terms of a join. The state must be current.
    pub fn join(&self, state: &State, request: JoinRequest) -> Result<Join, NeedsBudgetAdmin> {
        let node = request.node;
        let configured = self.local.configured(state, &node);
        let former = verified_terms(&self.key(state), state, &node);
        let is_same = state
            .cluster
            .front_node_access(&node)
            .is_some_and(|now| now.endpoints == request.access.endpoints);
        let kept = former.filter(|_| is_same).and_then(|terms| terms.replaced_certificates.clone());
        let needed =
            configured.and_then(|front| self.cache.lock().certificates.replaced_by(front, &request.access));
        let replaced = needed.clone().or_else(|| kept.clone());
        let is_file_paying = self.local.paying_file(state, &node).is_some();
        let redirects = match former.and_then(|terms| terms.paying.as_ref()) {
            Some(_) => !is_same || replaced != kept,
            None => is_file_paying && needed.is_some(),
        };
        if (redirects || request.paying_marker.is_some()) && !request.is_budget_admin {
            return Err(NeedsBudgetAdmin);
        }
        let mut join = self.sign(state, request, replaced, is_file_paying);
        // The file of a configured node may become an initial one later, and must then be applied.
        join.file = join.file.filter(|_| configured.is_none());
        Ok(join)
    }

    /// Returns the command that adds a node by its macaroon's path. The links check that file, unless the budget admin
    /// chose it or they already send it there. Such a path is signed, so that a restore accepts it. The state machine
    /// refuses the command for a node that is set up for sending.
    pub fn add_by_path(&self, state: &State, request: JoinRequest) -> Command {
        let terms = state.cluster.definition().joins.get(&request.node);
        let is_paying = terms.is_some_and(|terms| terms.value.paying.is_some());
        // Signed terms would let a marker select the macaroon of an initial join file.
        let is_in_use = !reference::is_joined(&request.access)
            && state.cluster.has_unchecked_path(&request.node, &request.access);
        if (request.is_budget_admin || is_in_use) && !is_paying && state.takes_new_work() {
            let join = Join { file: None, ..self.sign(state, request, None, false) };
            return DefinitionCommand::Join(Box::new(join)).into();
        }
        let JoinRequest { node, alias, policy, access, .. } = request;
        Command::PutFrontNodeAccess { node, alias, policy, access }
    }

    pub(super) fn sign(
        &self,
        state: &State,
        request: JoinRequest,
        replaced_certificates: Option<String>,
        is_file_paying: bool,
    ) -> Join {
        let JoinRequest { node, alias, policy, access, paying_marker, is_budget_admin } = request;
        let file = Some(file_fingerprint(&node, &alias, &access, paying_marker.as_deref()));
        let former = verified_terms(&self.key(state), state, &node).and_then(|terms| terms.paying.clone());
        let paying = match paying_marker {
            Some(marker) => {
                // A renewal does not undo `front-node sending off`, nor outlast a right that only the configuration gave.
                let is_own = |marker: &str| reference::replaced_by(marker).is_none();
                // Terms with a wrong MAC can still withhold the right.
                let stored = state
                    .cluster
                    .definition()
                    .joins
                    .get(&node)
                    .and_then(|signed| signed.value.paying.as_ref());
                let own = stored.filter(|stored| stored.macaroon.as_deref().is_some_and(is_own));
                let is_on = !is_file_paying && own.is_none_or(|own| own.is_on);
                Some(PayingTerms { macaroon: Some(marker), is_on })
            }
            None => former.or_else(|| (is_file_paying && is_budget_admin).then(PayingTerms::default)),
        };
        let terms = JoinTerms { access: reference::name(&node, &access), replaced_certificates, paying };
        let (terms, replaces) =
            (self.key(state).sign_terms(&node, terms), state.cluster.definition().mac_of(&node));
        Join { node, alias, policy, access, terms, replaces, file, is_initial: false }
    }

    /// Returns the endpoints that a configured node has after a join.
    pub fn configured_endpoints(&self, state: &State, join: &Join) -> Option<Vec<EndpointConfig>> {
        let front = self.local.configured(state, &join.node)?;
        let terms = Some(&join.terms.value);
        let terms =
            terms.filter(|terms| terms.paying.is_some() || !self.local.paying.contains_key(&join.node));
        Some(configured_endpoints(&self.cache.lock().certificates, front, &join.access, terms))
    }

    /// Gives or withdraws the right to pay. Returns `None` if no join brought a paying macaroon.
    pub fn set_sending(&self, state: &State, node: NodePubkey, is_on: bool) -> Option<DefinitionCommand> {
        let former = verified_terms(&self.key(state), state, &node)?;
        let paying = PayingTerms { macaroon: Some(former.paying.as_ref()?.macaroon.clone()?), is_on };
        let terms = self.key(state).sign_terms(&node, JoinTerms { paying: Some(paying), ..former.clone() });
        Some(DefinitionCommand::SetTerms { node, terms, replaces: state.cluster.definition().mac_of(&node)? })
    }

    pub fn set_webhook_networks(&self, state: &State, networks: &[Network]) -> DefinitionCommand {
        networks_command(&self.key(state), state, networks.iter().map(ToString::to_string).collect())
    }

    /// Returns the commands that sign every valid record with `key`, unless that has signed it already.
    pub fn sign_again(&self, state: &State, key: &DefinitionKey) -> Vec<DefinitionCommand> {
        let joins = state.cluster.definition().joins.iter().filter_map(|(node, signed)| {
            let terms = key.sign_terms(node, verified_terms(&self.key(state), state, node)?.clone());
            (terms != *signed).then_some(DefinitionCommand::SetTerms {
                node: *node,
                terms,
                replaces: signed.mac,
            })
        });
        let networks =
            verified_networks(&self.key(state), state).filter(|_| verified_networks(key, state).is_none());
        joins.chain(networks.map(|all| networks_command(key, state, all.clone()))).collect()
    }
}

fn networks_command(key: &DefinitionKey, state: &State, networks: Vec<String>) -> DefinitionCommand {
    let replaces = state.cluster.definition().webhook_networks.as_ref().map(|former| former.mac);
    DefinitionCommand::SetWebhookNetworks { networks: key.sign_networks(networks), replaces }
}
