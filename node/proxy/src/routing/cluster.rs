//! Selects the active replica, which receives the cluster's HTLCs.

use super::{ClientId, ClientRole, HtlcId, HtlcRouter, HtlcStage, RouterOutput};
use bytes::Bytes;
use mux_machine::mutant::{Mutant, planted};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;

impl HtlcRouter {
    /// Records the Raft log index at which a replica became the link owner. 0 means that it is not the owner.
    pub(in super::super) fn claimed(&mut self, client: ClientId, log_index: u64) {
        let served = self.served();
        if let Some(ClientRole::Replica { claim }) = self.clients.get_mut(&client) {
            *claim = log_index;
            self.serve_from(served);
        }
    }

    /// Stops serving a replica that a restore has replaced. It is not told, because it would close the stream on which it
    /// may still settle. After a reset of the fence, it must connect again.
    pub(in super::super) fn set_fenced(&mut self, client: ClientId, is_fenced: bool) {
        match self.fenced.get_mut(&client) {
            Some(given) if !is_fenced => given.clear(),
            None if is_fenced && self.clients.contains_key(&client) => {
                let was_served = self.served() == Some(client);
                let given = self
                    .htlcs
                    .iter()
                    .filter(|(_, htlc)| was_served && matches!(htlc.stage, HtlcStage::Cluster { .. }));
                self.fenced.insert(client, given.map(|(key, _)| *key).collect());
                if was_served {
                    self.serve_from(None);
                }
            }
            _ => {}
        }
    }

    /// Closes the streams of the fenced replicas that have nothing left to settle.
    pub(super) fn close_fenced_streams(&mut self) {
        let is_done = |_: &ClientId, given: &mut BTreeSet<HtlcId>| {
            given.retain(|key| self.htlcs.contains_key(key));
            given.is_empty()
        };
        for (client, _) in self.fenced.extract_if(.., is_done) {
            self.clients.remove(&client);
            self.revoked.retain(|(owner, _)| *owner != client);
            self.outputs
                .push(RouterOutput::End(client, Status::unavailable("the proxy's fence has changed")));
        }
    }

    /// Takes the HTLCs with these payment hashes away from the fenced replicas. Returns the hashes that they may still settle.
    pub(in super::super) fn withdraw_from_fenced(&mut self, hashes: &BTreeSet<Bytes>) -> Vec<Bytes> {
        let hash_of = |key: &HtlcId| self.htlcs.get(key).map(|htlc| &htlc.request.payment_hash);
        for given in self.fenced.values_mut() {
            given.retain(|key| hash_of(key).is_some_and(|hash| !hashes.contains(hash)));
        }
        self.fenced.values().flatten().filter_map(hash_of).cloned().collect()
    }

    fn unfenced_clients(&self) -> impl Iterator<Item = (&ClientId, &ClientRole)> {
        self.clients.iter().filter(|(client, _)| !self.fenced.contains_key(client))
    }

    /// Returns the active replica. In order of preference, that is the replica that most recently became the link
    /// owner, a [`ClientRole::Exclusive`] client, or the replica that connected first. The last rule keeps a newly
    /// connected replica from taking over work in progress.
    pub(in super::super) fn served(&self) -> Option<ClientId> {
        let rank = |(client, role): (&ClientId, &ClientRole)| match role {
            ClientRole::Replica { .. } if planted(Mutant::ProxyServesFirst) => {
                Some(((0, false, 0, Reverse(*client)), *client))
            }
            ClientRole::Replica { claim: 0 } => Some(((0, false, 0, Reverse(*client)), *client)),
            ClientRole::Exclusive => Some(((0, true, 0, Reverse(*client)), *client)),
            // Only two streams of the same replica can report the same Raft log index. Prefer the newer stream.
            ClientRole::Replica { claim } => Some(((*claim, false, client.0, Reverse(*client)), *client)),
            ClientRole::Interceptor(_) => None,
        };
        self.unfenced_clients().filter_map(rank).max().map(|(_, client)| client)
    }

    /// Returns whether the link owner is connected: a replica that reports that it owns the link, or a
    /// [`ClientRole::Exclusive`] client.
    pub(super) fn is_claimed(&self) -> bool {
        let claims = |role: &ClientRole| {
            !matches!(role, ClientRole::Interceptor(_) | ClientRole::Replica { claim: 0 })
        };
        self.unfenced_clients().map(|(_, role)| role).any(claims)
    }

    /// Returns whether this client is a replica other than the active one.
    pub(super) fn is_replaced(&self, client: ClientId) -> bool {
        self.is_of_cluster(client) && self.served() != Some(client) && !planted(Mutant::ProxyHearsReplaced)
    }

    /// Notifies both replicas if the active replica has changed, and delivers the cluster's HTLCs to the new one.
    pub(super) fn serve_from(&mut self, before: Option<ClientId>) {
        let next = self.served();
        if next == before {
            return;
        }
        for (client, is_served) in [(before, false), (next, true)] {
            let replica =
                client.filter(|client| matches!(self.clients.get(client), Some(ClientRole::Replica { .. })));
            self.outputs.extend(replica.map(|replica| RouterOutput::Served(replica, is_served)));
        }
        let Some(next) = next else { return };
        let ours = self.htlcs.iter().filter(|(_, htlc)| matches!(htlc.stage, HtlcStage::Cluster { .. }));
        for key in ours.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.show(next, key);
        }
    }

    pub(super) fn show(&mut self, replica: ClientId, key: HtlcId) {
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        if let Some(withheld) = &mut self.decisions.withheld {
            withheld.insert(key);
            return;
        }
        if let HtlcStage::Cluster { is_unseen } = &mut htlc.stage {
            *is_unseen = false;
        }
        let request = Arc::clone(&htlc.request);
        self.outputs.push(RouterOutput::Deliver(replica, self.marked(key, request)));
    }
}
