//! Tracks the addresses of the members.
//!
//! A replica is identified by its certificate and data directory, so its address can change. If a member does not
//! respond at the address in the Raft log, its peers try the configured address and the one that the member advertises
//! when it calls them. The leader then writes the new address to the Raft log.

use super::{ChangeOutcome, Membership, PAUSE, bounded};
use crate::invariants::precondition;
use crate::members::not_there;
use crate::replica::peer_status::status_at;
use crate::types::ReplicaId;
use futures::future::join_all;
use mux_proto::mux::raft::v1 as pb;
use openraft::{BasicNode, ChangeMembers};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before an address that failed is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(10);

/// The addresses that members advertise from their own configuration.
#[derive(Debug, Default)]
pub(crate) struct AdvertisedAddresses {
    advertised: Mutex<BTreeMap<ReplicaId, String>>,
}

impl AdvertisedAddresses {
    /// Remembers the address that a member advertised in its request header.
    pub(crate) fn heard(&self, header: Option<&pb::Header>) {
        let Some(header) = header.filter(|header| header.address_configured) else { return };
        let mut advertised = self.advertised.lock();
        if advertised.get(&header.source) != Some(&header.source_address) {
            advertised.insert(header.source, header.source_address.clone());
        }
    }
}

/// Probes alternative addresses of unreachable members. On the leader, also writes changed addresses to the Raft log.
pub(crate) async fn follow_addresses(membership: Arc<Membership>) {
    let mut tried: BTreeMap<(ReplicaId, String), Instant> = BTreeMap::new();
    loop {
        membership.local.beat.next(POLL_INTERVAL).await;
        let connected = membership.detector.connected().borrow().clone();
        let away = membership.local.other_members().into_iter().filter(|(id, _)| !connected.contains(id));
        join_all(away.map(|(id, logged)| membership.look_for(id, logged))).await;
        tried.retain(|_, when| when.elapsed() < TRY_AGAIN);
        for (id, address) in membership.moved() {
            let key = (id, address);
            if tried.contains_key(&key) {
                continue;
            }
            let outcome = membership.follow_member(id, &key.1).await;
            tracing::debug!(replica = id, address = key.1, ?outcome, "a member advertises a new address");
            tried.insert(key, Instant::now());
        }
    }
}

impl Membership {
    /// Returns the addresses at which a member may be listening, each with where this replica learned it.
    pub(crate) fn places(&self, id: ReplicaId, logged: Option<&str>) -> Vec<(String, &'static str)> {
        let advertised = self.advertised_address(id);
        let configured = self.local.configured().remove(&id);
        let all = [
            (logged.map(str::to_owned), "from the Raft log"),
            (configured, "from cluster.initial_members"),
            (advertised, "advertised by the replica"),
        ];
        let mut places: Vec<(String, &'static str)> = Vec::new();
        for (address, source) in all.into_iter().filter_map(|(address, source)| Some((address?, source))) {
            if places.iter().all(|(known, _)| *known != address) {
                places.push((address, source));
            }
        }
        places
    }

    /// Formats the candidate addresses of a member for a message.
    pub(crate) fn places_text(&self, id: ReplicaId, logged: Option<&str>) -> String {
        let places =
            self.places(id, logged).into_iter().map(|(address, source)| format!("{address} ({source})"));
        places.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn advertised_address(&self, id: ReplicaId) -> Option<String> {
        self.addresses.advertised.lock().get(&id).cloned()
    }

    async fn look_for(&self, id: ReplicaId, logged: String) {
        let places = self.places(id, Some(&logged));
        if places.len() < 2 {
            return;
        }
        let answers = join_all(places.iter().map(|(address, _)| status_at(&self.local, id, address))).await;
        let found = places.iter().zip(answers).find(|(_, answer)| answer.is_ok());
        if let Some(((address, source), _)) = found
            && self.local.peers.set_found(id, address)
        {
            tracing::info!(
                replica = id,
                "reached a member at {address} ({source}); the Raft log lists {logged}"
            );
        }
    }

    /// Returns the members that advertise a different address than the Raft log lists. Empty on a follower.
    fn moved(&self) -> Vec<(ReplicaId, String)> {
        if !self.local.status.borrow().leads {
            return Vec::new();
        }
        let own =
            self.local.initial_members.get(&self.local.seat).map(|address| (self.local.id, address.clone()));
        let advertised: BTreeMap<ReplicaId, String> =
            self.addresses.advertised.lock().clone().into_iter().chain(own).collect();
        let membership = self.local.metrics().membership_config;
        let elsewhere = |(id, address): &(ReplicaId, String)| {
            membership.get_node(id).is_some_and(|node| node.addr != *address)
        };
        advertised.into_iter().filter(elsewhere).collect()
    }

    /// Writes a member's new address to the Raft log, if the member responds there.
    async fn follow_member(&self, id: ReplicaId, address: &str) -> Result<(), ChangeOutcome> {
        let Ok(_one) = self.changing.try_lock() else { return Err(super::another_change().into()) };
        self.move_member(id, address, Duration::ZERO).await
    }

    /// Writes a member's new address to the Raft log. The caller must hold the membership change lock. Waits up to
    /// `patience` for the member to respond, because it may have only just started.
    pub(super) async fn move_member(
        &self,
        id: ReplicaId,
        address: &str,
        patience: Duration,
    ) -> Result<(), ChangeOutcome> {
        precondition!(self.changing.try_lock().is_err(), "the membership change lock is not held");
        let deadline = Instant::now() + patience;
        while let Err(status) = status_at(&self.local, id, address).await {
            if Instant::now() >= deadline {
                return Err(not_there(&self.member_list(), id, address, status.message()).into());
            }
            sleep(PAUSE).await;
        }
        let nodes = BTreeMap::from([(id, BasicNode::new(address))]);
        bounded(self.local.raft.change_membership(ChangeMembers::SetNodes(nodes), true)).await?;
        tracing::info!(replica = id, address, "recorded a member's new address in the Raft log");
        Ok(())
    }
}
