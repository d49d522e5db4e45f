//! `EstimateRouteFee`, from LND's graph and the invoice's route hints or blinded paths.
//!
//! LND answers for an invoice by sending HTLCs, which the payee can hold. It is therefore asked only for routes to nodes.

use super::Call;
use crate::handlers::lnd::decode::decode;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::payments::own::OwnInvoice;
use crate::handlers::shared::view::best_tip;
use mux_proto::lnrpc::{BlindedPaymentPath, HopHint, PayReq, PaymentFailureReason as Reason};
use mux_proto::routerrpc::{RouteFeeRequest, RouteFeeResponse};
use mux_raft::machine::sending::BudgetLimits;
use mux_raft::types::{Msat, NodePubkey};
use muxd_common::input::payment_request::bolt12_error;
use muxd_common::server_paths::log_and_hide_paths;
use muxd_front_node::is_no_route;
use muxd_replica::sending::Obstacle;
use std::cmp::Reverse;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The most route hints or blinded paths of a request, which is more than fit into an invoice.
const PATHS_MAX: usize = 100;

/// The number of usable ones after which an estimate ends.
const ROUTES_MAX: usize = 8;

const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The highest fee and time lock that a route may have.
#[derive(Clone, Copy)]
pub(super) struct RouteLimits {
    pub(super) fee_max: Msat,
    /// A block height.
    pub(super) time_lock_max: i64,
}

const NO_LIMITS: RouteLimits = RouteLimits { fee_max: Msat(u64::MAX), time_lock_max: i64::MAX };

/// What to estimate.
pub(super) enum Query {
    Node(NodePubkey, Msat),
    Invoice(Box<PayReq>),
}

/// The end of a route: from a node in the graph to the payee.
struct Tail {
    start: NodePubkey,
    fee_msat: u64,
    cltv_delta: i64,
}

impl Query {
    /// Validates a request. The errors are LND's.
    fn of(call: &Call, request: &RouteFeeRequest) -> Result<Self, Status> {
        let refuse = |text: &str| Err(Status::unknown(text));
        if request.dest.is_empty() == request.payment_request.is_empty() {
            return refuse("specify either a destination or an invoice");
        }
        if let Some(error) = bolt12_error(&request.payment_request) {
            return refuse(&error.to_string());
        }
        if request.dest.is_empty() {
            let invoice = decode(call.context.config.network, &request.payment_request)?;
            if invoice.num_msat <= 0 {
                return refuse("payment request amount must be greater than 0");
            }
            return Ok(Self::Invoice(Box::new(invoice)));
        }
        match (request.dest.as_ref().try_into(), u64::try_from(request.amt_sat)) {
            (Err(_), _) => refuse("invalid length destination key"),
            (Ok(key), Ok(sat @ 1..)) => Ok(Self::Node(NodePubkey(key), Msat(sat.saturating_mul(1_000)))),
            (Ok(_), _) => refuse("amount must be greater than 0"),
        }
    }

    fn amount(&self) -> Msat {
        match self {
            Self::Node(_, amount) => *amount,
            Self::Invoice(invoice) => Msat(invoice.num_msat.unsigned_abs()),
        }
    }

    fn is_own(&self, context: &Context) -> bool {
        let is_offer = |invoice: &PayReq| {
            let hash = invoice.payment_hash.parse().ok();
            hash.and_then(|hash| OwnInvoice::behind_paths(context, &hash, &invoice.blinded_paths)).is_some()
        };
        self.payee().is_some_and(|tail| tail.start == context.keys.node_pubkey())
            || matches!(self, Self::Invoice(invoice) if is_offer(invoice))
    }

    /// Returns the tail that is only the payee, unless blinded paths hide it.
    fn payee(&self) -> Option<Tail> {
        let (start, cltv_delta) = match self {
            Self::Node(node, _) => (*node, 0),
            Self::Invoice(invoice) if !invoice.blinded_paths.is_empty() => return None,
            Self::Invoice(invoice) => (invoice.destination.parse().ok()?, invoice.cltv_expiry),
        };
        Some(Tail { start, fee_msat: 0, cltv_delta })
    }

    /// Returns the route hints or blinded paths that LND can use at `payer`.
    fn tails(&self, payer: NodePubkey) -> Vec<Tail> {
        let Self::Invoice(invoice) = self else { return Vec::new() };
        let amount = self.amount();
        let hinted = invoice.route_hints.iter().filter_map(|hint| {
            // LND uses its own channel instead of a hop that starts at itself.
            let own = hint.hop_hints.iter().rposition(|hop| hop.node_id.parse().ok() == Some(payer));
            hinted_tail(&hint.hop_hints[own.map_or(0, |at| at + 1)..], amount, invoice.cltv_expiry)
        });
        let blinded = invoice.blinded_paths.iter().filter_map(|path| blinded_tail(path, amount));
        hinted.chain(blinded).filter(|tail| tail.start != payer).collect()
    }

    fn failure(&self, reason: Reason, text: &str) -> Result<RouteFeeResponse, Status> {
        match self {
            Self::Node(..) => Err(Status::unknown(text)),
            Self::Invoice(_) => Ok(RouteFeeResponse { failure_reason: reason.into(), ..Default::default() }),
        }
    }
}

fn hinted_tail(hops: &[HopHint], amount: Msat, final_delta: i64) -> Option<Tail> {
    let total = hops.iter().rev().try_fold(amount, |sum, hop| {
        sum.checked_add(sum.hop_fee(Msat(hop.fee_base_msat.into()), hop.fee_proportional_millionths)?)
    })?;
    let deltas = hops.iter().map(|hop| i64::from(hop.cltv_expiry_delta));
    Some(Tail {
        start: hops.first()?.node_id.parse().ok()?,
        fee_msat: total.0 - amount.0,
        cltv_delta: deltas.fold(final_delta, i64::saturating_add),
    })
}

fn blinded_tail(terms: &BlindedPaymentPath, amount: Msat) -> Option<Tail> {
    let path = terms.blinded_path.as_ref()?;
    // LND pays no fee for a path of one hop.
    let fee = match path.blinded_hops.len() {
        1 => Msat::ZERO,
        _ => amount.hop_fee(Msat(terms.base_fee_msat), terms.proportional_fee_rate)?,
    };
    let start = NodePubkey(path.introduction_node.as_ref().try_into().ok()?);
    Some(Tail { start, fee_msat: fee.0, cltv_delta: terms.total_cltv_delta.into() })
}

pub(in crate::handlers::lnd) async fn estimate_route_fee(
    call: Call,
    request: RouteFeeRequest,
) -> Result<RouteFeeResponse, Status> {
    // LND 0.21 and proxies of 0.10.0 would drop the field, and give the fee of a forbidden route.
    if !request.outgoing_chan_ids.is_empty() {
        return Err(Status::unimplemented(
            "the cluster cannot restrict an estimate by outgoing_chan_ids: leave it out",
        ));
    }
    let query = Query::of(&call, &request)?;
    ask_paying_nodes(call, query, NO_LIMITS).await
}

/// Asks the healthy paying nodes in the order of their balances, until one finds a route.
///
/// Whether there is a route depends on the balances. An application therefore gets an answer only for an amount and a
/// fee that its budget allows.
pub(super) async fn ask_paying_nodes(
    call: Call,
    query: Query,
    asked: RouteLimits,
) -> Result<RouteFeeResponse, Status> {
    if matches!(&query, Query::Invoice(terms) if terms.route_hints.len() + terms.blinded_paths.len() > PATHS_MAX)
    {
        return Err(Status::invalid_argument(format!(
            "pass at most {PATHS_MAX} route hints or blinded paths"
        )));
    }
    let context = &call.context;
    let Some(nodes) = context.sender.nodes().filter(|_| context.sender.is_on()) else {
        return Err(Status::failed_precondition(format!(
            "sending is off: {}",
            context.sender.sending_remedy()
        )));
    };
    let limits: Option<BudgetLimits> = context.scope().application().map(|id| {
        let budget = context.read_cluster(|state| Some(state.active_budget(id.budget_key())?.limits));
        budget.unwrap_or_default()
    });
    let amount_max = limits.map_or(Msat(u64::MAX), |limits| limits.payment_max_msat);
    if query.amount() > amount_max {
        let why = format!("insufficient local balance: the budget allows at most {amount_max} per payment");
        return query.failure(Reason::FailureReasonInsufficientBalance, &why);
    }
    if query.is_own(context) && context.sender.why_routed().is_none() {
        let height = context.read_cluster(best_tip).map_or(0, |tip| tip.height);
        let time_lock_delay = i64::from(height) + query.payee().map_or(0, |tail| tail.cltv_delta);
        return Ok(RouteFeeResponse { time_lock_delay, ..Default::default() });
    }
    let fee_max = limits.map_or(Msat(u64::MAX), |limits| limits.fee_max(query.amount()));
    let allowed = RouteLimits { fee_max: Msat(fee_max.0.min(asked.fee_max.0)), ..asked };
    let mut usable = context.sender.availability(context.scope()).payers;
    usable.retain(|one| one.node.connected && !one.node.disabled && one.obstacle != Some(Obstacle::Stalled));
    usable.sort_by_key(|one| Reverse(one.node.outbound_msat.min(amount_max.0)));
    let (quota, mut result) = (&call.quota(), Err(Status::unavailable("no paying node is available")));
    for node in usable.iter().filter_map(|one| NodePubkey::try_from(one.node.pub_key.as_ref()).ok()) {
        let Ok(client) = nodes.client(&node).await else { continue };
        let find = |leg| {
            let client = client.clone();
            let search = Box::pin(async move { timeout(SEARCH_TIMEOUT, client.estimate(leg)).await.ok() });
            let silent = || Err(Status::unavailable("the front node did not answer"));
            async move { quota.search(search).await.flatten().unwrap_or_else(silent) }
        };
        let found = context.stop.run_until_cancelled(Box::pin(estimate(&query, node, allowed, find))).await;
        result = match found.ok_or_else(|| Status::unavailable("this replica is shutting down"))? {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => query.failure(Reason::FailureReasonNoRoute, "unable to find a path to destination"),
            Err(status) => Err(Status::new(status.code(), log_and_hide_paths(status.message()))),
        };
    }
    result
}

/// Returns the estimate for a route to the payee, which `find` searches at `payer`. Without one, returns the highest
/// over all tails, because applications use it as their fee limit, and the cheaper tails may fail.
async fn estimate<F: Future<Output = Result<RouteFeeResponse, Status>>>(
    query: &Query,
    payer: NodePubkey,
    limits: RouteLimits,
    find: impl Fn(RouteFeeRequest) -> F,
) -> Result<Option<RouteFeeResponse>, Status> {
    let payee = query.payee().map(|tail| (tail, true));
    let tails: Vec<_> =
        payee.into_iter().chain(query.tails(payer).into_iter().map(|tail| (tail, false))).collect();
    let (mut highest, mut routes) = (None, 0);
    for (tail, is_payee) in tails {
        let total_msat =
            query.amount().0.checked_add(tail.fee_msat).and_then(|msat| i64::try_from(msat).ok());
        let Some(total_msat) = total_msat.filter(|_| tail.fee_msat <= limits.fee_max.0) else { continue };
        let (dest, amt_sat) = (tail.start.0.to_vec().into(), total_msat.saturating_add(999) / 1_000);
        let found = match find(RouteFeeRequest { dest, amt_sat, ..Default::default() }).await {
            Err(status) if is_no_route(&status) => continue,
            found => found?,
        };
        let fee_msat = found.routing_fee_msat.saturating_add_unsigned(tail.fee_msat);
        let time_lock = found.time_lock_delay.saturating_add(tail.cltv_delta);
        if fee_msat.unsigned_abs() > limits.fee_max.0 || time_lock > limits.time_lock_max {
            continue;
        }
        let known: &mut RouteFeeResponse = highest.get_or_insert_default();
        known.routing_fee_msat = known.routing_fee_msat.max(fee_msat);
        known.time_lock_delay = known.time_lock_delay.max(time_lock);
        routes += 1;
        if is_payee || routes == ROUTES_MAX {
            break;
        }
    }
    Ok(highest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::{BlindedHop, BlindedPath, RouteHint};

    const PAYER: u8 = 1;
    const UNREACHABLE: u8 = 2;

    fn key(node: u8) -> NodePubkey {
        let mut key = [node; 33];
        key[0] = 2;
        NodePubkey(key)
    }

    fn path(first: u8, hops: usize, proportional_fee_rate: u32) -> BlindedPaymentPath {
        let (introduction_node, blinded_hops) =
            (key(first).0.to_vec().into(), vec![BlindedHop::default(); hops]);
        BlindedPaymentPath {
            blinded_path: Some(BlindedPath { introduction_node, blinded_hops, ..Default::default() }),
            base_fee_msat: 5,
            proportional_fee_rate,
            total_cltv_delta: 40,
            ..Default::default()
        }
    }

    fn hint(hops: &[(u8, u32)]) -> RouteHint {
        let hop = |(node, fee_base_msat): &(u8, u32)| HopHint {
            node_id: key(*node).to_string(),
            fee_base_msat: *fee_base_msat,
            fee_proportional_millionths: 1_000,
            cltv_expiry_delta: 40,
            ..Default::default()
        };
        RouteHint { hop_hints: hops.iter().map(hop).collect() }
    }

    /// Returns the fee and the time lock, and checks that LND learns of no amount above the limits.
    async fn fee_of(invoice: PayReq, limits: RouteLimits) -> Option<(i64, i64)> {
        let total_max = invoice.num_msat.unsigned_abs().saturating_add(limits.fee_max.0);
        let find = |request: RouteFeeRequest| async move {
            assert!(request.payment_request.is_empty());
            assert!(request.amt_sat.unsigned_abs() <= total_max.div_ceil(1_000));
            if request.dest[1] == UNREACHABLE {
                return Err(Status::unknown("unable to find a path to destination"));
            }
            Ok(RouteFeeResponse { routing_fee_msat: 1_000, time_lock_delay: 800, ..Default::default() })
        };
        let found = estimate(&Query::Invoice(Box::new(invoice)), key(PAYER), limits, find).await.unwrap();
        found.map(|found| (found.routing_fee_msat, found.time_lock_delay))
    }

    #[tokio::test]
    async fn the_estimate_covers_every_path_that_the_node_can_use() {
        for (num_msat, blinded_paths, expected) in [
            (
                1_000_000,
                vec![path(UNREACHABLE, 2, 900), path(3, 2, 200), path(4, 2, 100)],
                Some((1_205, 840)),
            ),
            (1_000_000, vec![path(3, 1, 200)], Some((1_000, 840))),
            (1_000_000, vec![path(PAYER, 2, 0), path(UNREACHABLE, 2, 0)], None),
            (i64::MAX / 10, vec![path(3, 2, u32::MAX)], None),
        ] {
            let invoice = PayReq { num_msat, blinded_paths, ..PayReq::default() };
            assert_eq!(fee_of(invoice, NO_LIMITS).await, expected);
        }
    }

    #[tokio::test]
    async fn the_estimate_uses_route_hints_within_the_fee_budget_if_the_graph_lacks_the_payee() {
        for (payee, route_hints, expected) in [
            (3, vec![hint(&[(4, 500)])], Some((1_000, 818))),
            (UNREACHABLE, vec![hint(&[(4, 0), (5, 1_000)]), hint(&[(6, 0)])], Some((4_002, 898))),
            (UNREACHABLE, vec![hint(&[(PAYER, 900), (5, 0)])], Some((2_000, 858))),
            (
                UNREACHABLE,
                [vec![hint(&[(UNREACHABLE, 0)]); 8], vec![hint(&[(5, 0)])]].concat(),
                Some((2_000, 858)),
            ),
            (UNREACHABLE, vec![hint(&[(PAYER, 0)]), hint(&[])], None),
            (UNREACHABLE, vec![hint(&[(4, 3_001)]), hint(&[(4, u32::MAX)])], None),
        ] {
            let destination = key(payee).to_string();
            let invoice = PayReq {
                destination,
                num_msat: 1_000_000,
                cltv_expiry: 18,
                route_hints,
                ..PayReq::default()
            };
            assert_eq!(fee_of(invoice, RouteLimits { fee_max: Msat(5_000), ..NO_LIMITS }).await, expected);
        }
    }

    #[tokio::test]
    async fn the_estimate_leaves_out_the_route_hints_that_exceed_the_time_lock_limit() {
        let route_hints = vec![hint(&[(4, 0), (5, 1_000)]), hint(&[(6, 0)])];
        let invoice = PayReq { num_msat: 1_000_000, route_hints, ..PayReq::default() };
        for (time_lock_max, expected) in [(880, Some((4_002, 880))), (879, Some((2_000, 840))), (839, None)] {
            assert_eq!(fee_of(invoice.clone(), RouteLimits { time_lock_max, ..NO_LIMITS }).await, expected);
        }
    }
}
