//! Which message paths the active offers need, and whether they work.

use mux_proto::mux::proxy::v1::MessageTransportStatus;
use mux_raft::machine::State;
use mux_raft::types::NodePubkey;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a path may fail before it counts as down. A replica or a proxy starts within this time.
pub(super) const GRACE: Duration = Duration::from_secs(20);

/// Whether a front node carries onion messages for this replica.
#[derive(Clone, Debug)]
pub struct PathStatus {
    /// Why the path does not work, and what to do. Empty if it works.
    pub problem: String,
    /// What keeps some payers from using the path.
    pub warnings: Vec<String>,
    /// Whether the node takes messages, even if the proxy's probe request got no reply.
    pub(super) relays: bool,
    pub(super) is_checked: bool,
    pub(super) exchange_id: u64,
    failing_since: Option<Instant>,
}

impl PathStatus {
    pub(super) fn unchecked() -> Self {
        Self {
            problem: "its proxy has not finished testing the node: try again in a few seconds".into(),
            warnings: Vec::new(),
            relays: false,
            is_checked: false,
            exchange_id: 0,
            failing_since: Some(Instant::now()),
        }
    }

    pub(super) fn update(&mut self, status: MessageTransportStatus) {
        let MessageTransportStatus { mut problem, warnings, exchange_id, trip_problem } = status;
        let relays = problem.is_empty();
        if relays {
            problem = trip_problem.unwrap_or_default();
        }
        let failing_since = (!problem.is_empty()).then(|| self.failing_since.unwrap_or_else(Instant::now));
        *self = Self { problem, warnings, relays, is_checked: true, exchange_id, failing_since };
    }

    /// Turns the problem into a warning if the node relays messages, and only the probe request got no reply.
    #[must_use]
    pub fn with_failed_trip_as_warning(mut self) -> Self {
        if self.relays && !self.problem.is_empty() {
            self.warnings.push(std::mem::take(&mut self.problem));
        }
        self
    }

    /// Returns whether the path has failed for longer than a restart of a replica or a proxy takes.
    pub fn is_down(&self) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= GRACE)
    }
}

/// The numbers of active offers by their working paths. A short interruption of a path does not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfferHealth {
    /// The offers without a working path.
    pub none: u32,
    /// The offers with exactly one.
    pub one: u32,
    /// The other offers.
    pub several: u32,
    /// The failed front nodes of the offers that have fewer than two working paths.
    pub down: BTreeSet<NodePubkey>,
}

/// A summary of the active offers, so that they need not be read every second.
#[derive(Default)]
pub(super) struct Demand {
    revision: Option<u64>,
    next_expiry_ms: Option<u64>,
    offers_by_nodes: BTreeMap<Vec<NodePubkey>, u32>,
}

impl Demand {
    pub(super) fn update(&mut self, state: &State) {
        let (revision, now_ms) = (Some(state.applications.offers_revision()), state.date_ms());
        if self.revision == revision && self.next_expiry_ms.is_none_or(|at_ms| now_ms < at_ms) {
            return;
        }
        *self = Self { revision, ..Self::default() };
        for offer in state.applications.offers().filter(|offer| offer.is_active(now_ms)) {
            *self.offers_by_nodes.entry(offer.record.front_nodes.clone()).or_default() += 1;
            self.next_expiry_ms = self.next_expiry_ms.into_iter().chain(offer.record.expires_at_ms).min();
        }
    }

    pub(super) fn nodes(&self) -> BTreeSet<NodePubkey> {
        self.offers_by_nodes.keys().flatten().copied().collect()
    }

    /// Counts the offers with a working path by the failed node that Core Lightning tries instead. `down` says of each
    /// failed node whether payers find a route to it, if that is known.
    pub(super) fn blocked(&self, down: &BTreeMap<NodePubkey, Option<bool>>) -> BTreeMap<NodePubkey, u32> {
        let mut blocked = BTreeMap::new();
        for (nodes, offers) in &self.offers_by_nodes {
            if let Some(tried) = nodes.iter().find(|node| down.get(*node) != Some(&Some(false)))
                && down.get(tried) == Some(&Some(true))
                && nodes.iter().any(|node| !down.contains_key(node))
            {
                *blocked.entry(*tried).or_insert(0) += offers;
            }
        }
        blocked
    }

    pub(super) fn health(&self, is_down: impl Fn(&NodePubkey) -> bool) -> OfferHealth {
        let mut health = OfferHealth::default();
        for (nodes, offers) in &self.offers_by_nodes {
            let (down, working): (Vec<_>, Vec<_>) = nodes.iter().copied().partition(&is_down);
            match working.len() {
                0 => health.none += offers,
                1 => health.one += offers,
                _ => health.several += offers,
            }
            if working.len() < 2 {
                health.down.extend(down);
            }
        }
        health
    }
}
