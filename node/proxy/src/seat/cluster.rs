//! Which replica is served.

use super::{ClientId, HtlcId, Output, Role, Seat, Way};
use mux_raft::mutant::{Mutant, planted};
use std::cmp::Reverse;
use std::sync::Arc;

impl Seat {
    /// Where the log gives the link to a replica, or that it does not any more.
    pub(in super::super) fn claimed(&mut self, client: ClientId, log_index: u64) {
        let served = self.served();
        if let Some(Role::Replica { claim }) = self.clients.get_mut(&client) {
            *claim = log_index;
            self.serve_from(served);
        }
    }

    /// The replica whose word counts: that with the latest claim. Without any it is who came first, so that nobody who comes takes
    /// what another has begun.
    pub(super) fn served(&self) -> Option<ClientId> {
        let rank = |(client, role): (&ClientId, &Role)| match role {
            Role::Replica { .. } if planted(Mutant::ProxyServesFirst) => {
                Some(((0, false, 0, Reverse(*client)), *client))
            }
            Role::Replica { claim: 0 } => Some(((0, false, 0, Reverse(*client)), *client)),
            Role::Alone => Some(((0, true, 0, Reverse(*client)), *client)),
            // Of two calls of one replica the later one lives.
            Role::Replica { claim } => Some(((*claim, false, client.0, Reverse(*client)), *client)),
            Role::Interceptor(_) => None,
        };
        self.clients.iter().filter_map(rank).max().map(|(_, client)| client)
    }

    /// The log gives the link to one that is here, or one is here that shares it with nobody.
    pub(super) fn is_claimed(&self) -> bool {
        let claims = |role: &Role| !matches!(role, Role::Interceptor(_) | Role::Replica { claim: 0 });
        self.clients.values().any(claims)
    }

    /// Whether this is a replica, and another one's word counts.
    pub(super) fn is_replaced(&self, client: ClientId) -> bool {
        let is_of_cluster = matches!(self.clients.get(&client), Some(Role::Replica { .. } | Role::Alone));
        is_of_cluster && self.served() != Some(client) && !planted(Mutant::ProxyHearsReplaced)
    }

    /// Goes on with who is served by now, if it is not the same as before.
    pub(super) fn serve_from(&mut self, before: Option<ClientId>) {
        let next = self.served();
        if next == before {
            return;
        }
        for (client, is_served) in [(before, false), (next, true)] {
            let replica =
                client.filter(|client| matches!(self.clients.get(client), Some(Role::Replica { .. })));
            self.outputs.extend(replica.map(|replica| Output::Served(replica, is_served)));
        }
        let Some(next) = next else { return };
        let ours = self.htlcs.iter().filter(|(_, htlc)| matches!(htlc.way, Way::Cluster { .. }));
        for key in ours.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.show(next, key);
        }
    }

    pub(super) fn show(&mut self, replica: ClientId, key: HtlcId) {
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        if let Way::Cluster { is_unseen } = &mut htlc.way {
            *is_unseen = false;
        }
        self.outputs.push(Output::Offer(replica, Arc::clone(&htlc.offer)));
    }
}
