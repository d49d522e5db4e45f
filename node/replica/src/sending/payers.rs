//! What this replica can send now. The status, the headline, the alarms and the metrics all derive from it.

use super::Sender;
use super::nodes::{NodeState, PayingNodes};
use super::probes::{NodeProbes, Obstacle};
use mux_proto::mux::v1::PayingNode;
use mux_raft::machine::State;
use mux_raft::machine::books::disk_space::NewWork;
use mux_raft::machine::sending::BudgetLimits;
use mux_raft::types::{ApplicationId, Scope};

/// The cost up to which the default fee limit of `lncli` and `muxcli` can be the amount itself. Above it, it is 5%.
const FULL_FEE_COST_MSAT_MAX: u64 = 2_000_000;

/// A paying node as this replica sees it.
#[derive(Clone, Debug, Default)]
pub struct Payer {
    /// The node in the API.
    pub node: PayingNode,
    /// Why the node cannot pay.
    pub obstacle: Option<Obstacle>,
    /// Whether a routine procedure or the payments in flight can explain the obstacle.
    pub is_routine: bool,
    /// Whether the node has been probed since it became usable.
    pub is_probed: bool,
    /// What the node's active channels can send, whatever its cap and its payments in flight.
    pub liquidity_msat: u64,
    /// The error behind the obstacle. Without an obstacle, why the probe was incomplete.
    pub error: String,
}

impl Payer {
    /// Returns whether it is unknown if the node can pay.
    pub fn is_unchecked(&self) -> bool {
        self.obstacle.is_none() && (!self.is_probed || !self.error.is_empty())
    }
}

/// Whether this replica can send, and through which nodes.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    /// Empty if sending is off.
    pub payers: Vec<Payer>,
    /// Why the replica starts no payment through any node.
    pub halt: Option<&'static str>,
    /// Whether a budget exists for the caller.
    pub has_budget: bool,
    /// The largest amount that one of these budgets allows in two payments.
    pub demand_msat: u64,
}

impl Availability {
    /// Returns the liquidity of the best node that can pay, if the budgets allow more in two payments.
    pub fn low_liquidity_msat(&self) -> Option<u64> {
        let usable = self.payers.iter().filter(|payer| payer.obstacle.is_none() && payer.is_probed);
        usable.map(|payer| payer.liquidity_msat).max().filter(|msat| *msat < self.demand_msat)
    }

    /// Returns about the largest payment that a node can send now.
    pub fn largest_payment_msat(&self) -> u64 {
        let usable = self.payers.iter().filter(|payer| payer.obstacle.is_none() && payer.is_probed);
        usable.map(|payer| payer.node.sendable_msat).max().filter(|_| self.halt.is_none()).unwrap_or(0)
    }
}

/// Returns the largest amount in whole satoshis that costs at most `cost_msat` together with its fee limit. That limit is
/// the budget's, unless the default of `lncli` and `muxcli` is lower.
pub fn amount_within(cost_msat: u64, limits: &BudgetLimits) -> u64 {
    let rest_msat = u128::from(cost_msat.saturating_sub(limits.fee_base_msat.0));
    let by_budget = rest_msat * 1_000_000 / (1_000_000 + u128::from(limits.fee_ppm));
    let by_default = if cost_msat > FULL_FEE_COST_MSAT_MAX { cost_msat / 21 * 20 } else { cost_msat / 2 };
    u64::try_from(by_budget).unwrap_or(cost_msat).max(by_default) / 1_000 * 1_000
}

impl Sender {
    /// Returns what this replica can send from the budgets of a scope. Makes no call.
    pub fn availability(&self, scope: Scope) -> Availability {
        let (limits, is_disk_low) = self.read(|state| {
            (
                budget_limits(state, scope),
                state.books.disk_refusal(NewWork::Record, scope.application()).is_some(),
            )
        });
        let has_quorum = self.consensus.status().borrow().quorum;
        let halts = [
            (self.consensus.suspension().is_some(), "the cluster is suspended"),
            (self.needs_reconciliation(), "the restored cluster has not reconciled its payments"),
            (!has_quorum, "this replica has no quorum"),
            (!self.read(|state| state.takes_new_work()), mux_raft::floor::CAUSE),
            (is_disk_low, "the cluster is low on disk space"),
        ];
        let mut payers = Vec::new();
        if let Some(nodes) = self.nodes() {
            let states = nodes.states(self.consensus.state());
            payers.extend(states.into_iter().map(|state| self.payer(nodes, state, &limits)));
        }
        let halt = halts.into_iter().find_map(|(applies, why)| applies.then_some(why));
        let demands =
            limits.iter().map(|one| one.payment_max_msat.0.saturating_mul(2).min(one.day_max_msat.0));
        Availability { payers, halt, has_budget: !limits.is_empty(), demand_msat: demands.max().unwrap_or(0) }
    }

    fn payer(&self, nodes: &PayingNodes, state: NodeState, limits: &[BudgetLimits]) -> Payer {
        let probes = nodes.probes.lock().get(&state.node).cloned().unwrap_or_else(NodeProbes::new);
        let result = probes.latest.clone().unwrap_or_default();
        let within_cap_msat = result.cost_max_msat.map_or(u64::MAX, |cost_msat| {
            limits.iter().map(|one| amount_within(cost_msat, one)).min().unwrap_or(cost_msat)
        });
        let (fault, is_probed) = (probes.obstacle(&state), probes.latest.is_some());
        let obstacle = fault
            .or_else(|| (within_cap_msat == 0).then_some(Obstacle::CapReached))
            .or_else(|| (is_probed && state.sendable_msat == 0).then_some(Obstacle::NoLiquidity));
        let error = if obstacle == result.obstacle { result.error } else { String::new() };
        let last_error = match obstacle {
            Some(_) if !error.is_empty() => error.clone(),
            _ => nodes.errors.lock().get(&state.node).cloned().unwrap_or_default(),
        };
        let problem = obstacle
            .filter(|one| state.is_connected && !matches!(one, Obstacle::Disabled | Obstacle::NoLiquidity));
        let link = nodes.links.status().into_iter().find(|link| link.node == state.node);
        let balance_sat = link.and_then(|link| link.channels).map_or(0, |sums| sums.local_sat);
        let node = PayingNode {
            pub_key: state.node.0.to_vec().into(),
            connected: state.is_connected,
            disabled: !state.is_enabled,
            outbound_msat: balance_sat.saturating_mul(1_000).saturating_sub(state.in_flight_msat),
            in_flight: u32::try_from(self.read(|all| all.sending.open_attempts_at(&state.node)))
                .unwrap_or(u32::MAX),
            last_error,
            problem: problem.map(|obstacle| obstacle.to_string()).unwrap_or_default(),
            sendable_msat: state.sendable_msat.min(within_cap_msat),
            exclusive: state.is_exclusive,
            payments_read: self.read_counts.lock().get(&state.node).copied().unwrap_or(0),
            alias: state.alias,
        };
        let is_routine = obstacle.is_some_and(|obstacle| probes.is_routine(obstacle));
        Payer { node, obstacle, is_routine, is_probed, liquidity_msat: state.spendable_msat, error }
    }
}

fn budget_limits(state: &State, scope: Scope) -> Vec<BudgetLimits> {
    let own =
        state.sending.budgets().keys().filter(|key| scope.includes(ApplicationId::of_budget_key(**key)));
    own.filter_map(|key| Some(state.active_budget(*key)?.limits)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::types::Msat;

    #[test]
    fn the_largest_amount_leaves_room_for_the_lower_of_the_budgets_and_the_default_fee_limit() {
        for (cost_msat, fee_base_msat, fee_ppm, expected) in [
            (100_000_000, 0, 0, 100_000_000),
            (100_000_000, 10_000, 10_000, 99_000_000),
            (100_000_000, u64::MAX, u32::MAX, 95_238_000),
            (100_000, 10_000, 10_000, 89_000),
            (5_000, 10_000, 10_000, 2_000),
            (1_999, 10_000, 10_000, 0),
            (u64::MAX, 0, 0, u64::MAX / 1_000 * 1_000),
        ] {
            let limits = BudgetLimits { fee_base_msat: Msat(fee_base_msat), fee_ppm, ..Default::default() };
            assert_eq!(amount_within(cost_msat, &limits), expected, "{cost_msat} {limits:?}");
        }
    }
}
