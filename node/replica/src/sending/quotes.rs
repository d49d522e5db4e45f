//! Estimates each paying node's routing fee from LND's graph, without delaying a payment.
//!
//! LND can take seconds to find a route. An estimate that comes too late is kept for the next payment to that node.

use super::paths::BlindedPaths;
use super::timers::{CALL_TIMEOUT, QUOTE_FRESH, QUOTE_USABLE};
use futures::future::{JoinAll, join_all};
use mux_proto::routerrpc::{RouteFeeRequest, SendPaymentRequest};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{Msat, NodePubkey};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_common::task;
use muxd_front_node::PaymentClient;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// The most concurrent estimates at one node, which bounds the CPU time that LND spends on them.
const CALLS_MAX: usize = 3;

const ESTIMATES_MAX: usize = 4_096;

/// The most nodes to which one payment's routes are estimated.
const TARGETS_MAX: usize = 3;

/// Where a payment goes.
pub struct Destination {
    pub(super) amount_msat: u64,
    /// `None` if blinded paths hide the payee.
    pub(super) payee: Option<NodePubkey>,
    pub(super) paths: BlindedPaths,
    /// The nodes to find a route to, each with the fee from there to the payee.
    targets: Vec<(NodePubkey, u64)>,
}

impl Destination {
    /// Describes a payment of this amount to an invoice.
    pub fn of(invoice: &ForeignInvoice, Msat(amount_msat): Msat) -> Self {
        let fee = |base_msat: u64, ppm: u32| {
            base_msat.saturating_add(amount_msat.saturating_mul(ppm.into()) / 1_000_000)
        };
        let payee = invoice.blinded_paths.is_empty().then(|| NodePubkey(invoice.payee.serialize()));
        let hints = invoice.private_routes().into_iter().filter_map(|hint| {
            let fees =
                hint.0.iter().map(|hop| fee(hop.fees.base_msat.into(), hop.fees.proportional_millionths));
            Some((NodePubkey(hint.0.first()?.src_node_id.serialize()), fees.fold(0, u64::saturating_add)))
        });
        let paths = invoice.blinded_paths.iter().filter_map(|path| {
            let node = NodePubkey::try_from(path.blinded_path.as_ref()?.introduction_node.as_ref()).ok()?;
            Some((node, fee(path.base_fee_msat, path.proportional_fee_rate)))
        });
        let targets =
            payee.map(|payee| (payee, 0)).into_iter().chain(hints).chain(paths).take(TARGETS_MAX).collect();
        Self { amount_msat, payee, paths: BlindedPaths::of(invoice), targets }
    }

    /// Describes a payment without a payment request.
    pub fn of_details(payee: NodePubkey, request: &SendPaymentRequest, Msat(amount_msat): Msat) -> Self {
        let hints = request.route_hints.iter().filter_map(|hint| {
            let fees = hint.hop_hints.iter().map(|hop| {
                Msat(amount_msat).hop_fee(Msat(hop.fee_base_msat.into()), hop.fee_proportional_millionths)
            });
            Some((
                hint.hop_hints.first()?.node_id.parse().ok()?,
                fees.flatten().fold(0, |sum, fee| fee.0.saturating_add(sum)),
            ))
        });
        let targets = [(payee, 0)].into_iter().chain(hints).take(TARGETS_MAX).collect();
        Self { amount_msat, payee: Some(payee), paths: BlindedPaths::default(), targets }
    }

    /// Returns `None` if the payment has no payment request, and its options are removed.
    pub(super) fn of_payment(payment: &OutgoingPayment) -> Option<Self> {
        if let Ok(invoice) = payment.order.payment_request.parse() {
            return Some(Self::of(&invoice, payment.amount_msat));
        }
        let options = SendPaymentRequest::decode(&*payment.order.options).ok()?;
        Some(Self::of_details(options.dest.as_ref().try_into().ok()?, &options, payment.amount_msat))
    }

    /// Returns the keys of a node's estimates, each with the fee to add. LND ignores a hint that starts at itself.
    fn keys(&self, node: NodePubkey) -> impl Iterator<Item = (EstimateKey, u64)> {
        let size = self.amount_msat.checked_ilog2().unwrap_or(0);
        let targets = self.targets.iter().filter(move |(target, _)| *target != node);
        targets.map(move |(target, fee_msat)| (EstimateKey { node, target: *target, size }, *fee_msat))
    }
}

/// Amounts that differ by less than a factor of two can share an estimate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EstimateKey {
    node: NodePubkey,
    target: NodePubkey,
    size: u32,
}

struct Estimate {
    requested_at: Instant,
    /// `None` if the node has no route, or has not answered yet.
    fee_msat: Option<u64>,
}

#[derive(Default)]
struct Cache {
    estimates: BTreeMap<EstimateKey, Estimate>,
    calls: BTreeMap<NodePubkey, usize>,
}

#[derive(Default)]
pub(super) struct Quotes(Arc<Mutex<Cache>>);

impl Quotes {
    /// Requests the estimates that are not fresh. The calls continue if the returned future is dropped.
    pub(super) fn refresh(
        &self,
        node: NodePubkey,
        client: &PaymentClient,
        destination: &Destination,
    ) -> JoinAll<JoinHandle<()>> {
        let amt_sat = i64::try_from(destination.amount_msat.div_ceil(1_000)).unwrap_or(i64::MAX);
        let due = destination.keys(node).filter(|(key, _)| self.0.lock().begin(*key));
        let calls: Vec<JoinHandle<()>> = due
            .map(|(key, _)| {
                let (cache, client) = (Arc::clone(&self.0), client.clone());
                let request =
                    RouteFeeRequest { dest: key.target.0.to_vec().into(), amt_sat, ..Default::default() };
                task::spawn(async move {
                    let found =
                        timeout(CALL_TIMEOUT, client.estimate(request)).await.ok().and_then(Result::ok);
                    cache.lock().finish(key, found.and_then(|found| found.routing_fee_msat.try_into().ok()));
                })
            })
            .collect();
        join_all(calls)
    }

    /// Returns the lowest fee that is known for a node.
    pub(super) fn fee_msat(&self, node: NodePubkey, destination: &Destination) -> Option<u64> {
        let cache = self.0.lock();
        let known =
            |key| cache.estimates.get(&key).filter(|one| one.requested_at.elapsed() < QUOTE_USABLE)?.fee_msat;
        destination
            .keys(node)
            .filter_map(|(key, rest_msat)| Some(known(key)?.saturating_add(rest_msat)))
            .min()
    }
}

impl Cache {
    /// Returns whether to request this estimate now.
    fn begin(&mut self, key: EstimateKey) -> bool {
        let known = self.estimates.get(&key).filter(|one| one.requested_at.elapsed() < QUOTE_USABLE);
        let calls = self.calls.entry(key.node).or_default();
        if *calls >= CALLS_MAX || known.is_some_and(|one| one.requested_at.elapsed() < QUOTE_FRESH) {
            return false;
        }
        *calls += 1;
        let estimate =
            Estimate { requested_at: Instant::now(), fee_msat: known.and_then(|one| one.fee_msat) };
        if self.estimates.len() >= ESTIMATES_MAX {
            let oldest = self.estimates.iter().min_by_key(|(_, one)| one.requested_at).map(|(key, _)| *key);
            oldest.and_then(|oldest| self.estimates.remove(&oldest));
        }
        self.estimates.insert(key, estimate);
        true
    }

    fn finish(&mut self, key: EstimateKey, fee_msat: Option<u64>) {
        self.calls.entry(key.node).and_modify(|calls| *calls -= 1);
        self.estimates.entry(key).and_modify(|estimate| estimate.fee_msat = fee_msat);
    }
}
