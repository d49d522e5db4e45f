//! The active offers that depend on a front node.

use crate::handlers::shared::error::ApiError;
use mux_raft::machine::State;
use mux_raft::machine::applications::offers::OfferId;
use mux_raft::types::{NodePubkey, Scope};

/// The number of offers that a message names.
const NAMED_MAX: usize = 10;

#[derive(Default)]
pub(in crate::handlers) struct Dependents {
    all: Vec<OfferId>,
    /// The offers whose first path is through the node.
    first: Vec<OfferId>,
    /// The offers that have no other front node left.
    stranded: Vec<OfferId>,
}

impl Dependents {
    pub(in crate::handlers) fn of(state: &State, scope: Scope, node: &NodePubkey) -> Self {
        let mut found = Self::default();
        let active = state
            .applications
            .offers()
            .filter(|offer| offer.is_active(state.date_ms()))
            .map(|offer| &offer.record);
        for offer in active.filter(|offer| scope.includes(offer.owner) && offer.front_nodes.contains(node)) {
            found.all.push(offer.id);
            if offer.front_nodes.first() == Some(node) {
                found.first.push(offer.id);
            }
            if offer
                .front_nodes
                .iter()
                .all(|other| other == node || state.cluster.front_node(other).is_none())
            {
                found.stranded.push(offer.id);
            }
        }
        found
    }

    /// Returns what stopping the node means for offers, or an empty string.
    pub(in crate::handlers) fn warning(&self) -> String {
        if self.all.is_empty() {
            return String::new();
        }
        let mut text =
            format!("some wallets cannot pay these offers without this front node: {}", names(&self.all));
        for (role, offers) in [
            ("Core Lightning tries no other path of", &self.first),
            ("it is the last front node of", &self.stranded),
        ] {
            if !offers.is_empty() {
                text = format!("{text}; {role} {}", names(offers));
            }
        }
        text
    }

    pub(in crate::handlers) fn check_removal(&self) -> Result<(), ApiError> {
        if self.stranded.is_empty() {
            return Ok(());
        }
        Err(ApiError::Precondition(format!(
            "this is the last front node of these active offers, which nobody could pay without it: {}; only disable \
             the node, or replace them and run `muxcli offer disable` for each, or use --force",
            names(&self.stranded)
        )))
    }
}

fn names(offers: &[OfferId]) -> String {
    let named: Vec<_> = offers.iter().take(NAMED_MAX).map(|id| hex::encode(&id.0[..8])).collect();
    match offers.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
