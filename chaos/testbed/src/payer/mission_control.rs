//! A model of LND's mission control: `routing/` in LND 0.21, with default settings.
//!
//! It does no I/O and reads no clock: the caller passes the time since an arbitrary origin. A failure is recorded for a
//! node pair and a minimum amount, and decays with a half-life of one hour. A route with a success probability below 1%
//! is not tried, so one failure excludes it for minutes. The payer is a direct peer of the front nodes, so a route
//! consists of its own channel and the hop from the route hint.

use crate::bolt4;
use crate::ledger::{FailureSource, PartFailure, PartOutcome};
use mux_raft::types::NodePubkey;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time in which a failure's penalty halves (LND's `DefaultPenaltyHalfLife`, missioncontrol.go).
const PENALTY_HALF_LIFE: Duration = Duration::from_secs(3_600);

/// `prevSuccessProbability` (missioncontrol.go): the probability for a pair that last succeeded, and for the payer's
/// own channels.
const PROVEN: f64 = 0.95;

/// `DefaultAprioriHopProbability` (pathfind.go): the probability for an untried pair.
const UNTRIED: f64 = 0.6;

/// `DefaultAprioriWeight` (missioncontrol.go): the weight of the a priori probability against the results of a node's
/// other pairs.
const APRIORI_WEIGHT: f64 = 0.5;

/// Routes with a lower success probability are not tried (LND's `DefaultMinRouteProbability`, pathfind.go).
const CHANCE_MIN: f64 = 0.01;

/// After a node pair fails, larger failed amounts are not recorded for this long (`DefaultMinFailureRelaxInterval`).
const RELAX_AFTER: Duration = Duration::from_secs(60);

/// Minimum time between two penalty-free retries of a node pair (LND's `minSecondChanceInterval`).
const SECOND_CHANCE_AFTER: Duration = Duration::from_secs(60);

/// `DefaultAttemptCost` and `DefaultAttemptCostPPM` (pathfind.go): the virtual cost of a failed attempt.
const ATTEMPT_COST_MSAT: f64 = 100_000.0;
const ATTEMPT_COST_PPM: f64 = 1_000.0;

/// `RiskFactorBillionths` (pathfind.go): the virtual cost of locking an amount for one block.
const RISK_BILLIONTHS: f64 = 15.0;

/// A route through one front node, with the amount to send on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CandidateRoute {
    /// The front node.
    pub front: NodePubkey,
    /// The virtual node.
    pub payee: NodePubkey,
    /// The amount that the virtual node receives.
    pub amount_msat: u64,
    /// The front node's fee.
    pub fee_msat: u64,
    /// The CLTV delta of the front node's hop, in blocks.
    pub cltv_delta: u16,
}

/// Whether a payment continues after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDecision {
    /// Retry on any remaining route.
    TryOn,
    /// Fail the payment.
    GiveUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GraphNode {
    Payer,
    Node(NodePubkey),
}

type NodePair = (GraphNode, GraphNode);

/// The last payment results between two nodes, like LND's `TimedPairResult` (missioncontrol.go).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PairResult {
    failed: Option<Duration>,
    /// The smallest amount that failed.
    fail_msat: u64,
    /// The largest amount that succeeded, or 0 if none did.
    success_msat: u64,
}

/// One payer's history of payment results; see the [module](self).
#[derive(Clone, Debug, Default)]
pub struct MissionControl {
    pairs: BTreeMap<NodePair, PairResult>,
    second_chances: BTreeMap<NodePair, Duration>,
}

impl MissionControl {
    /// Returns the cost by which LND ranks a route (lower is better), or `None` if LND would not try it (`findPath`,
    /// pathfind.go).
    #[must_use]
    pub fn cost(&self, now: Duration, route: &CandidateRoute) -> Option<f64> {
        let front = GraphNode::Node(route.front);
        let last =
            self.pair_chance(now, (front, GraphNode::Node(route.payee)), route.amount_msat, APRIORI_WEIGHT);
        let chance = last * self.local_chance(now, front);
        let (amount, fee) = (msat(route.amount_msat), msat(route.fee_msat));
        let weight = fee + amount * f64::from(route.cltv_delta) * RISK_BILLIONTHS / 1e9;
        (chance >= CHANCE_MIN)
            .then(|| weight + (ATTEMPT_COST_MSAT + amount * ATTEMPT_COST_PPM / 1e6) / chance)
    }

    /// Records the outcome of an attempt (`interpretResult` in result_interpretation.go, `applyPaymentResult` in
    /// missioncontrol.go).
    pub fn learn(&mut self, now: Duration, route: &CandidateRoute, end: &PartOutcome) -> RetryDecision {
        match end {
            PartOutcome::Settled { .. } => {
                self.route_worked(route);
                RetryDecision::TryOn
            }
            PartOutcome::Failed(PartFailure { source, code, .. }) => match source {
                FailureSource::VirtualNode => self.payee_failed(now, route, *code),
                FailureSource::FrontNode | FailureSource::Downstream => {
                    self.front_node_failed(now, route, *code);
                    RetryDecision::TryOn
                }
                // The HTLC was resolved on chain in the payer's own channel. `processPaymentOutcomeSelf` records
                // nothing for that.
                FailureSource::Upstream => RetryDecision::TryOn,
                // Mirrors LND's `processPaymentOutcomeUnknown`.
                FailureSource::Unreadable => {
                    self.pair_failed(now, own_channel(route));
                    self.pair_failed(now, last_hop(route));
                    RetryDecision::TryOn
                }
            },
        }
    }

    /// Records a failure from the payee, like LND's `processPaymentOutcomeFinal`.
    fn payee_failed(&mut self, now: Duration, route: &CandidateRoute, code: u16) -> RetryDecision {
        match code {
            bolt4::MPP_TIMEOUT => {
                self.route_worked(route);
                RetryDecision::TryOn
            }
            bolt4::INCORRECT_DETAILS | bolt4::INCORRECT_PAYMENT_AMOUNT => {
                self.route_worked(route);
                RetryDecision::GiveUp
            }
            bolt4::FINAL_EXPIRY_TOO_SOON => RetryDecision::GiveUp,
            bolt4::FINAL_INCORRECT_CLTV_EXPIRY | bolt4::FINAL_INCORRECT_HTLC_AMOUNT => {
                self.pair_failed(now, last_hop(route));
                self.own_channel_worked(route);
                RetryDecision::TryOn
            }
            _ => {
                self.node_failed(now, GraphNode::Node(route.payee));
                self.pair_failed(now, last_hop(route));
                self.own_channel_worked(route);
                RetryDecision::GiveUp
            }
        }
    }

    /// Records a failure from the front node, the first of two hops, like LND's `processPaymentOutcomeIntermediate`.
    fn front_node_failed(&mut self, now: Duration, route: &CandidateRoute, code: u16) {
        let may_be_outdated = matches!(
            code,
            bolt4::CHANNEL_DISABLED
                | bolt4::AMOUNT_BELOW_MINIMUM
                | bolt4::FEE_INSUFFICIENT
                | bolt4::INCORRECT_CLTV_EXPIRY
        );
        if may_be_outdated && self.gets_second_chance(now, last_hop(route)) {
            return;
        }
        match code {
            bolt4::TEMPORARY_CHANNEL_FAILURE => {
                self.failed(now, last_hop(route), route.amount_msat);
                self.own_channel_worked(route);
            }
            bolt4::CHANNEL_DISABLED => {
                self.pair_failed(now, last_hop(route));
                self.own_channel_worked(route);
            }
            bolt4::UNKNOWN_NEXT_PEER
            | bolt4::PERMANENT_CHANNEL_FAILURE
            | bolt4::INVALID_ONION_VERSION
            | bolt4::INVALID_ONION_HMAC
            | bolt4::INVALID_ONION_KEY => self.pair_failed(now, last_hop(route)),
            // Any other failure penalizes the front node itself, because it is the payer's direct peer.
            _ => {
                self.node_failed(now, GraphNode::Node(route.front));
                self.pair_failed(now, own_channel(route));
                self.pair_failed(now, last_hop(route));
            }
        }
    }

    fn own_channel_worked(&mut self, route: &CandidateRoute) {
        self.worked(own_channel(route), route.amount_msat.saturating_add(route.fee_msat));
    }

    fn route_worked(&mut self, route: &CandidateRoute) {
        self.own_channel_worked(route);
        self.worked(last_hop(route), route.amount_msat);
    }

    /// Records a success for a node pair, like LND's `setLastPairResult` (missioncontrol_state.go).
    fn worked(&mut self, pair: NodePair, amount_msat: u64) {
        let known = self.pairs.entry(pair).or_default();
        known.success_msat = known.success_msat.max(amount_msat);
        if known.failed.is_some() && amount_msat >= known.fail_msat {
            known.fail_msat = amount_msat.saturating_add(1);
        }
    }

    /// Records a failure for a node pair, like LND's `setLastPairResult`. An amount of 0 means that any amount fails.
    fn failed(&mut self, now: Duration, pair: NodePair, amount_msat: u64) {
        let known = self.pairs.entry(pair).or_default();
        let soon = known.failed.is_some_and(|failed| now.saturating_sub(failed) < RELAX_AFTER);
        if soon && amount_msat > known.fail_msat {
            return;
        }
        known.failed = Some(now);
        known.fail_msat = amount_msat;
        if amount_msat <= known.success_msat {
            known.success_msat = amount_msat.saturating_sub(1);
        }
    }

    /// Penalizes a node pair in both directions and for any amount, like LND's `failPair`.
    fn pair_failed(&mut self, now: Duration, (from, to): NodePair) {
        self.failed(now, (from, to), 0);
        self.failed(now, (to, from), 0);
    }

    /// Penalizes all pairs of a node, like LND's `setAllFail` (missioncontrol_state.go).
    fn node_failed(&mut self, now: Duration, node: GraphNode) {
        for ((from, to), known) in &mut self.pairs {
            if *from == node || *to == node {
                *known = PairResult { failed: Some(now), ..PairResult::default() };
            }
        }
    }

    /// Returns whether to retry without a penalty, because the payer may have used an outdated channel policy
    /// (`requestSecondChance`, missioncontrol_state.go).
    fn gets_second_chance(&mut self, now: Duration, pair: NodePair) -> bool {
        let last = self.second_chances.get(&pair);
        let granted = last.is_none_or(|last| now.saturating_sub(*last) > SECOND_CHANCE_AFTER);
        if granted {
            self.second_chances.insert(pair, now);
        }
        granted
    }

    /// Returns the success probability of the payer's own channel to a front node (`LocalPairProbability`,
    /// probability_apriori.go).
    fn local_chance(&self, now: Duration, front: GraphNode) -> f64 {
        recovered(self.pairs.get(&(GraphNode::Payer, front)), now, u64::MAX, PROVEN)
    }

    /// Returns the success probability of a node pair (`PairProbability`, probability_apriori.go). LND does not know a
    /// hint's capacity, and assumes one so large that it has no effect (`fakeHopHintCapacity`, pathfind.go).
    fn pair_chance(&self, now: Duration, (from, to): NodePair, amount_msat: u64, apriori_weight: f64) -> f64 {
        let apriori_factor = 1.0 / (1.0 - apriori_weight) - 1.0;
        let (mut sum, mut weights) = (UNTRIED * apriori_factor, apriori_factor);
        for known in self.pairs.iter().filter(|((other, _), _)| *other == from).map(|(_, known)| known) {
            if amount_msat <= known.success_msat {
                sum += PROVEN;
                weights += 1.0;
            } else if let Some(failed) = known.failed.filter(|_| amount_msat >= known.fail_msat) {
                weights += freshness(now.saturating_sub(failed));
            }
        }
        recovered(self.pairs.get(&(from, to)), now, amount_msat, sum / weights)
    }
}

/// Returns a pair's success probability given its last result, whose penalty decays over time (`calculateProbability`,
/// probability_apriori.go).
fn recovered(known: Option<&PairResult>, now: Duration, amount_msat: u64, of_node: f64) -> f64 {
    let Some(known) = known else { return of_node };
    if amount_msat <= known.success_msat {
        return PROVEN;
    }
    match known.failed.filter(|_| amount_msat >= known.fail_msat) {
        Some(failed) => of_node * (1.0 - freshness(now.saturating_sub(failed))),
        None => of_node,
    }
}

/// Returns the weight of a result of this age, which starts at 1 and halves with every half-life (`getWeight`,
/// probability_apriori.go).
fn freshness(age: Duration) -> f64 {
    (-age.as_secs_f64() / PENALTY_HALF_LIFE.as_secs_f64()).exp2()
}

/// Converts an amount to a float. Exact below 2^53 msat, about 90,000 bitcoin.
fn msat(amount: u64) -> f64 {
    amount as f64
}

fn own_channel(route: &CandidateRoute) -> NodePair {
    (GraphNode::Payer, GraphNode::Node(route.front))
}

fn last_hop(route: &CandidateRoute) -> NodePair {
    (GraphNode::Node(route.front), GraphNode::Node(route.payee))
}

#[cfg(test)]
mod tests;
