//! Finds out whether each paying node would accept a payment, without sending one.
//!
//! The results are only reported. The choice of a node for a payment does not use them, so an outdated result cannot
//! fail a payment.

use super::Sender;
use super::core::VALID_MS;
use super::nodes::{NodeState, PayingNodeError, PayingNodes, STALLED};
use super::timers::{CALL_TIMEOUT, PROBE_INTERVAL, ROUTINE_MAX};
use crate::macaroon::{Permission, expiry_caveat, permissions_of};
use mux_proto::mux::proxy::v1::CapReport;
use mux_raft::types::NodePubkey;
use muxd_common::task;
use muxd_front_node::{LndError, Refusal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

/// Why a paying node cannot make a payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Obstacle {
    /// An operator has disabled the node.
    #[display("it is disabled")]
    Disabled,
    /// This replica cannot reach the node.
    #[display("it is unreachable")]
    Unreachable,
    /// The node runs Core Lightning.
    #[display("it is not an LND")]
    NotLnd,
    /// The node's proxy does not serve this cluster.
    #[display("its proxy serves another generation of this cluster")]
    Fenced,
    /// The node's chain backend does not respond.
    #[display("{}", STALLED)]
    Stalled,
    /// LND considers a new request expired.
    #[display("its clock is ahead of the cluster's time")]
    ClockAhead,
    /// This replica cannot read the paying macaroon.
    #[display("its paying macaroon cannot be read")]
    MacaroonUnreadable,
    /// LND refuses this replica's paying macaroon.
    #[display("it refuses the replicas' paying macaroon")]
    MacaroonRefused,
    /// That macaroon needs a proxy that pays for it, and there is none.
    #[display("its paying macaroon does not permit payments, and no proxy pays for it")]
    NoPayingProxy,
    /// LND refuses the proxy's paying macaroon, or the proxy cannot read it.
    #[display("the paying macaroon of its proxy is invalid")]
    ProxyMacaroonRefused,
    /// The proxy's cap allows no payment.
    #[display("its proxy's cap is reached")]
    CapReached,
    /// The node's active channels allow no payment.
    #[display("it has no outbound liquidity")]
    NoLiquidity,
}

/// What one probe has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ProbeResult {
    pub(super) obstacle: Option<Obstacle>,
    /// The error behind the obstacle. Without an obstacle, why the probe is incomplete.
    pub(super) error: String,
    /// The most that the proxy's cap lets a payment cost.
    pub(super) cost_max_msat: Option<u64>,
}

impl ProbeResult {
    fn new(obstacle: Option<Obstacle>, error: &str) -> Self {
        Self { obstacle, error: error.to_owned(), cost_max_msat: None }
    }

    /// Interprets the response to a probe whose macaroon has these permissions and this expiry caveat.
    fn of(response: Result<Option<CapReport>, Status>, permissions: &[Permission], caveat: &str) -> Self {
        let can_send = permits(permissions, "SendPaymentV2", "write");
        let can_track = permits(permissions, "TrackPaymentV2", "read");
        let report = match response {
            // A node gets a payment only after it was asked for its record of the hash.
            Ok(_) if !can_track => {
                return Self::new(Some(Obstacle::MacaroonRefused), "it does not permit TrackPaymentV2");
            }
            Ok(report) => report.unwrap_or_default(),
            Err(status) => {
                let needs_no_listing = can_send && can_track;
                return Self::new(obstacle_of(&status, caveat, needs_no_listing), status.message());
            }
        };
        match report.cost_max_msat {
            None => Self::new((!can_send).then_some(Obstacle::NoPayingProxy), ""),
            Some(_) if !report.refusal.is_empty() => {
                Self::new(Some(Obstacle::ProxyMacaroonRefused), &report.refusal)
            }
            cost_max_msat => Self { obstacle: None, error: report.check_error, cost_max_msat },
        }
    }
}

/// A macaroon whose permissions cannot be read counts as permitting everything.
fn permits(permissions: &[Permission], method: &str, action: &str) -> bool {
    permissions.is_empty()
        || permissions.contains(&Permission::of("offchain", action))
        || permissions.contains(&Permission::of("uri", &format!("/routerrpc.Router/{method}")))
}

/// Returns `None` if the error of a probe does not show that a payment would fail.
fn obstacle_of(status: &Status, caveat: &str, needs_no_listing: bool) -> Option<Obstacle> {
    let is_broken = std::error::Error::source(status).is_some() || status.code() == Code::Unavailable;
    match LndError::from_status("ListPayments", "", status) {
        LndError::Refused(Refusal::Macaroon { reason, .. }) if reason.contains(caveat) => {
            Some(Obstacle::ClockAhead)
        }
        LndError::Refused(Refusal::Macaroon { reason, .. }) => {
            (reason != "permission denied" || !needs_no_listing).then_some(Obstacle::MacaroonRefused)
        }
        LndError::NotActive { .. } => Some(Obstacle::Unreachable),
        _ => is_broken.then_some(Obstacle::Unreachable),
    }
}

/// The probes of one node.
#[derive(Clone)]
pub(super) struct NodeProbes {
    /// `None` until a probe has ended since the node became usable.
    pub(super) latest: Option<ProbeResult>,
    next_at: Instant,
    /// When the node last had no obstacle, or was disabled.
    faultless_at: Instant,
}

pub(super) type Probes = BTreeMap<NodePubkey, NodeProbes>;

impl NodeProbes {
    pub(super) fn new() -> Self {
        Self { latest: None, next_at: Instant::now(), faultless_at: Instant::now() }
    }

    /// Returns the node's obstacle, whatever it has left to send.
    pub(super) fn obstacle(&self, node: &NodeState) -> Option<Obstacle> {
        let probed = self.latest.as_ref().and_then(|result| result.obstacle);
        let known = [
            (!node.is_enabled, Obstacle::Disabled),
            (!node.is_connected || probed == Some(Obstacle::Unreachable), Obstacle::Unreachable),
            (node.is_cln, Obstacle::NotLnd),
            (node.is_fenced, Obstacle::Fenced),
            (node.is_stalled, Obstacle::Stalled),
        ];
        known.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle)).or(probed)
    }

    /// Returns whether a routine procedure or the payments in flight can explain an obstacle.
    pub(super) fn is_routine(&self, obstacle: Obstacle) -> bool {
        match obstacle {
            Obstacle::Disabled | Obstacle::CapReached | Obstacle::NoLiquidity => true,
            Obstacle::Unreachable
            | Obstacle::Fenced
            | Obstacle::ClockAhead
            | Obstacle::MacaroonUnreadable
            | Obstacle::NoPayingProxy => self.faultless_at.elapsed() < ROUTINE_MAX,
            Obstacle::NotLnd
            | Obstacle::Stalled
            | Obstacle::MacaroonRefused
            | Obstacle::ProxyMacaroonRefused => false,
        }
    }

    /// Returns whether to start a probe now. Without a quorum, the cluster's time stops and every probe would expire.
    fn tick(&mut self, node: &NodeState, has_quorum: bool) -> bool {
        let now = Instant::now();
        if self.obstacle(node).is_none_or(|obstacle| obstacle == Obstacle::Disabled) {
            self.faultless_at = now;
        }
        if !has_quorum || !node.is_enabled || !node.is_connected || node.is_cln {
            (self.latest, self.next_at) = (None, now);
            return false;
        }
        let is_due = self.next_at <= now;
        if is_due {
            self.next_at = now + CALL_TIMEOUT + PROBE_INTERVAL;
        }
        is_due
    }

    fn finish(&mut self, mut result: ProbeResult) {
        // These failures cost LND nothing, and often end within a second.
        let is_brief = matches!(result.obstacle, Some(Obstacle::Unreachable | Obstacle::MacaroonUnreadable));
        self.next_at = Instant::now() + if is_brief { Duration::ZERO } else { PROBE_INTERVAL };
        if !result.error.is_empty() && result.cost_max_msat.is_none() {
            result.cost_max_msat = self.latest.as_ref().and_then(|earlier| earlier.cost_max_msat);
        }
        self.latest = Some(result);
    }
}

impl Sender {
    /// Starts the probes that are due.
    pub(super) fn start_probes(self: &Arc<Self>) {
        let Some(nodes) = self.nodes() else { return };
        let states = nodes.states(self.consensus.state());
        let has_quorum = self.consensus.status().borrow().quorum;
        let mut probes = nodes.probes.lock();
        probes.retain(|node, _| states.iter().any(|one| one.node == *node));
        for state in &states {
            if probes.entry(state.node).or_insert_with(NodeProbes::new).tick(state, has_quorum) {
                let (this, node) = (Arc::clone(self), state.node);
                let probe = Box::pin(async move { this.probe(node).await });
                task::spawn(self.stop.clone().run_until_cancelled_owned(probe));
            }
        }
    }

    async fn probe(&self, node: NodePubkey) {
        let Some(nodes) = self.nodes() else { return };
        let result = match timeout(CALL_TIMEOUT, self.call_node(nodes, &node)).await {
            Ok(result) => result,
            Err(_) => ProbeResult::new(None, "the node did not respond in time"),
        };
        if result.obstacle.is_none() && result.error.is_empty() {
            nodes.errors.lock().remove(&node);
        }
        if let Some(probes) = nodes.probes.lock().get_mut(&node) {
            probes.finish(result);
        }
    }

    /// The macaroon gets the same expiry as for a payment. A proxy recognizes the replicas' macaroon only with one.
    async fn call_node(&self, nodes: &PayingNodes, node: &NodePubkey) -> ProbeResult {
        let client = match nodes.client(node).await {
            Ok(client) => client,
            Err(error @ PayingNodeError::Macaroon { .. }) => {
                return ProbeResult::new(Some(Obstacle::MacaroonUnreadable), &error.to_string());
            }
            Err(_) => return ProbeResult::new(Some(Obstacle::Unreachable), ""),
        };
        let Some(caveat) = expiry_caveat(self.now_ms().saturating_add(VALID_MS)) else {
            return ProbeResult::new(None, "this replica's clock is out of range");
        };
        let permissions = permissions_of(&client.macaroon().to_bytes());
        let response = client.with_caveat(&caveat).probe().await;
        ProbeResult::of(response, &permissions, &caveat)
    }
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{ClockAhead, MacaroonRefused, NoPayingProxy, ProxyMacaroonRefused, Unreachable};
    use super::*;

    const CAVEAT: &str = "time-before 2027-01-01T00:00:10Z";

    /// Returns the obstacle, and whether there is an error text.
    fn judge(response: Result<Option<CapReport>, Status>, can_send: bool) -> (Option<Obstacle>, bool) {
        let mut permissions = vec![Permission::of("offchain", "read")];
        permissions.extend(can_send.then(|| Permission::of("uri", "/routerrpc.Router/SendPaymentV2")));
        let result = ProbeResult::of(response, &permissions, CAVEAT);
        (result.obstacle, !result.error.is_empty())
    }

    #[test]
    fn only_an_error_that_would_also_fail_a_payment_is_an_obstacle() {
        let expired = |caveat: &str| format!("caveat {caveat:?} not satisfied: macaroon has expired");
        let revoked = "cannot retrieve macaroon: cannot get macaroon: root key with id 7 doesn't exist";
        for (status, can_send, expected) in [
            (Status::unknown(revoked), true, Some(MacaroonRefused)),
            (Status::unknown(expired("time-before 2026-01-01T00:00:00Z")), true, Some(MacaroonRefused)),
            (Status::unknown(expired(CAVEAT)), true, Some(ClockAhead)),
            (Status::unknown("permission denied"), false, Some(MacaroonRefused)),
            (Status::unknown("permission denied"), true, None),
            (Status::unavailable("the proxy cannot reach its Lightning node"), true, Some(Unreachable)),
            (Status::unknown("wallet locked, unlock it to enable full RPC access"), true, Some(Unreachable)),
            (Status::unknown("database is locked"), true, None),
        ] {
            let text = status.message().to_owned();
            assert_eq!(judge(Err(status), can_send), (expected, true), "{text}");
        }
    }

    #[test]
    fn a_macaroon_that_cannot_send_needs_a_proxy_with_a_valid_one() {
        let capped = CapReport { cost_max_msat: Some(5), ..CapReport::default() };
        let refused = CapReport { refusal: "verification failed".into(), ..capped.clone() };
        let incomplete = CapReport { check_error: "timed out".into(), ..capped.clone() };
        for (report, can_send, expected) in [
            (None, true, (None, false)),
            (None, false, (Some(NoPayingProxy), false)),
            (Some(CapReport::default()), false, (Some(NoPayingProxy), false)),
            (Some(capped), false, (None, false)),
            (Some(refused), false, (Some(ProxyMacaroonRefused), true)),
            (Some(incomplete), false, (None, true)),
        ] {
            let found = judge(Ok(report.clone()), can_send);
            assert_eq!(found, expected, "{report:?} {can_send}");
        }
    }

    #[test]
    fn a_macaroon_that_can_list_and_send_but_not_track_cannot_pay() {
        let permissions = ["/lnrpc.Lightning/ListPayments", "/routerrpc.Router/SendPaymentV2"]
            .map(|method| Permission::of("uri", method));
        let result = ProbeResult::of(Ok(None), &permissions, CAVEAT);
        assert!(result.obstacle == Some(MacaroonRefused) && result.error.contains("TrackPaymentV2"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_a_fault_at_once_and_an_outage_only_if_it_lasts() {
        let probes = NodeProbes::new();
        let routine = || [Obstacle::Disabled, Unreachable, MacaroonRefused].map(|one| probes.is_routine(one));
        assert_eq!(routine(), [true, true, false]);
        tokio::time::sleep(ROUTINE_MAX).await;
        assert_eq!(routine(), [true, false, false]);
    }

    #[test]
    fn a_probe_that_times_out_keeps_the_last_cap_and_a_proxy_without_a_cap_lifts_it() {
        let mut probes = NodeProbes::new();
        for (result, expected) in [
            (ProbeResult { cost_max_msat: Some(5), ..ProbeResult::default() }, Some(5)),
            (ProbeResult::new(None, "timed out"), Some(5)),
            (ProbeResult::default(), None),
        ] {
            probes.finish(result);
            assert_eq!(probes.latest.as_ref().unwrap().cost_max_msat, expected);
        }
    }
}
