//! A pool of wallets that each have their own mission control, as separate LND nodes would.
//!
//! Each payment uses one wallet. A wallet that has no route left is replaced by a fresh one. Otherwise a minute of
//! faults would leave no wallet able to pay.

use super::mission_control::{CandidateRoute, MissionControl, RetryDecision};
use super::part::UnsentPaymentPart;
use super::plan::PaymentParams;
use crate::ledger::{ExcludedRoute, ExclusionReason, PartOutcome};
use mux_raft::types::NodePubkey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// The pool of wallets. Clones share the same state.
#[derive(Clone)]
pub(super) struct WalletPool(Arc<Mutex<Vec<Wallet>>>);

impl WalletPool {
    /// Creates `count` wallets (at least one) with no payment history.
    pub(super) fn of(count: usize) -> Self {
        Self(Arc::new(Mutex::new((0..count.max(1)).map(|_| Wallet::default()).collect())))
    }

    pub(super) fn member(&self, number: usize) -> Wallet {
        let wallets = self.0.lock();
        wallets[number % wallets.len()].clone()
    }

    pub(super) fn replace(&self, gone: &Wallet) {
        let mut wallets = self.0.lock();
        if let Some(place) = wallets.iter_mut().find(|wallet| Arc::ptr_eq(&wallet.0, &gone.0)) {
            *place = Wallet::default();
        }
    }
}

/// One payer's payment history. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct Wallet(Arc<Mutex<PaymentHistory>>);

struct PaymentHistory {
    began: Instant,
    control: MissionControl,
    /// The last failure through each front node, to explain why a route is excluded.
    failures: BTreeMap<NodePubkey, ExclusionReason>,
}

impl Default for PaymentHistory {
    fn default() -> Self {
        Self { began: Instant::now(), control: MissionControl::default(), failures: BTreeMap::new() }
    }
}

impl PaymentHistory {
    fn cost(&self, route: &PaymentParams, piece: &UnsentPaymentPart, hint: usize) -> Option<f64> {
        let candidate =
            candidate(route, piece.amount_msat, hint).filter(|_| !piece.closed.contains_key(&hint))?;
        self.control.cost(self.began.elapsed(), &candidate)
    }
}

impl Wallet {
    /// Chooses the route hint for a part. The first attempt uses the planned hint, unless that route is excluded.
    /// Otherwise the route with the lowest probability-weighted cost is used.
    pub(super) fn choose(&self, route: &PaymentParams, piece: &UnsentPaymentPart) -> Option<usize> {
        let memory = self.0.lock();
        let cost = |hint| memory.cost(route, piece, hint);
        if piece.attempt == 1 && cost(piece.hint).is_some() {
            return Some(piece.hint);
        }
        let hints = (0..route.hints.len()).map(|step| (piece.hint + step) % route.hints.len());
        let routes = hints.filter_map(|hint| Some((hint, cost(hint)?)));
        routes.min_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(hint, _)| hint)
    }

    pub(super) fn learn(
        &self,
        route: &PaymentParams,
        piece: &UnsentPaymentPart,
        end: &PartOutcome,
        unix_ms: u64,
    ) -> RetryDecision {
        let Some(candidate) = candidate(route, piece.amount_msat, piece.hint) else {
            return RetryDecision::GiveUp;
        };
        let mut memory = self.0.lock();
        if let PartOutcome::Failed(failure) = end {
            let (source, code) = (failure.source, failure.code);
            memory.failures.insert(candidate.front, ExclusionReason::Remembered { source, code, unix_ms });
        }
        let now = memory.began.elapsed();
        memory.control.learn(now, &candidate, end)
    }

    pub(super) fn excluded_routes(
        &self,
        route: &PaymentParams,
        piece: &UnsentPaymentPart,
    ) -> Vec<ExcludedRoute> {
        let memory = self.0.lock();
        let why = |hint: usize, front| {
            let now = piece.closed.get(&hint).cloned().map(ExclusionReason::Unavailable);
            now.or_else(|| memory.failures.get(&front).cloned()).unwrap_or(ExclusionReason::Unknown)
        };
        let routes = route.hints.iter().enumerate();
        routes.map(|(at, hint)| ExcludedRoute { front: hint.front, why: why(at, hint.front) }).collect()
    }
}

fn candidate(route: &PaymentParams, amount_msat: u64, hint: usize) -> Option<CandidateRoute> {
    let hint = &route.hints[hint];
    Some(CandidateRoute {
        front: hint.front,
        payee: route.payee,
        amount_msat,
        fee_msat: hint.fee_msat(amount_msat)?,
        cltv_delta: hint.cltv_delta,
    })
}
