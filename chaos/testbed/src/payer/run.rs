//! Drives one payment from its first part to its outcome.

use super::{
    Payer,
    failure::{self, Action},
    mission_control::RetryDecision,
    part::{self, AttemptOutcome, PaymentContext, UnsentPaymentPart},
    plan::PaymentParams,
};
use crate::ledger::{ExcludedRoute, PartFailure, PartOutcome, PaymentId, PaymentOutcome};
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use rand::RngExt as _;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// `DefaultShardMinAmt` (payment_session.go): a payer that finds no route halves the amount, down to this minimum.
const SHARD_MIN_MSAT: u64 = 10_000_000;

pub(super) struct PaymentRun<'a> {
    payer: &'a Payer,
    id: PaymentId,
    shared: Arc<PaymentContext>,
    started: Instant,
    settled_msat: u64,
    invalid_preimage: bool,
    last_failure: Option<PartFailure>,
    last_error: String,
    excluded_routes: Option<Vec<ExcludedRoute>>,
}

impl<'a> PaymentRun<'a> {
    pub(super) fn new(payer: &'a Payer, id: PaymentId, route: PaymentParams) -> Self {
        let wallet = payer
            .wallets
            .as_ref()
            .map(|wallets| wallets.member(payer.rng.lock().random_range(0..usize::MAX)));
        Self {
            payer,
            id,
            shared: Arc::new(PaymentContext { route, wallet, closed: AtomicBool::new(false) }),
            started: Instant::now(),
            settled_msat: 0,
            invalid_preimage: false,
            last_failure: None,
            last_error: String::new(),
            excluded_routes: None,
        }
    }

    /// Sends and retries the parts, and returns the payment's outcome.
    pub(super) async fn finish(mut self) -> PaymentOutcome {
        let shared = self.shared.clone();
        let (payer, id) = (self.payer, self.id);
        let mut in_flight: FuturesUnordered<BoxFuture<'_, (UnsentPaymentPart, AttemptOutcome)>> =
            FuturesUnordered::new();
        for piece in self.first_pieces() {
            in_flight.push(attempt(&shared, payer, id, piece));
        }
        let deadline = self.started + payer.retry_policy.give_up_after;
        loop {
            match tokio::time::timeout_at(deadline, in_flight.next()).await {
                Err(_) => return PaymentOutcome::Undecided,
                Ok(None) => return self.end(),
                Ok(Some((piece, ended))) => {
                    for piece in self.react(piece, ended) {
                        in_flight.push(attempt(&shared, payer, id, piece));
                    }
                }
            }
        }
    }

    /// Assigns the initial parts to the hints round-robin, starting at a random one.
    fn first_pieces(&self) -> Vec<UnsentPaymentPart> {
        let route = &self.shared.route;
        let (hints, between) = (route.hints.len(), route.between_parts);
        let first = self.payer.rng.lock().random_range(0..hints);
        let amounts = route.amounts.iter().enumerate();
        amounts
            .map(|(at, amount)| UnsentPaymentPart {
                amount_msat: *amount,
                attempt: 1,
                hint: (first + at) % hints,
                wait: between * u32::try_from(at).unwrap_or(u32::MAX),
                closed: BTreeMap::new(),
            })
            .collect()
    }

    /// Handles an attempt's outcome and returns the parts to send next: none, a retry, or the part split in two if it
    /// has no route left.
    fn react(&mut self, piece: UnsentPaymentPart, ended: AttemptOutcome) -> Vec<UnsentPaymentPart> {
        let (action, closed) = match ended {
            AttemptOutcome::Ended(PartOutcome::Settled { preimage_valid }) => {
                self.remember(&piece, &PartOutcome::Settled { preimage_valid });
                self.settled_msat += piece.amount_msat;
                self.invalid_preimage |= !preimage_valid;
                self.close();
                return Vec::new();
            }
            // The payer cannot tell whether the cause is temporary, so it tries again, as CLN and LDK do.
            AttemptOutcome::Ended(PartOutcome::Failed(failure))
                if failure.is_blinded() && !self.shared.route.last_hops.is_empty() =>
            {
                self.last_failure = Some(failure);
                (Action::OtherHint, BTreeMap::new())
            }
            AttemptOutcome::Ended(PartOutcome::Failed(failure)) => {
                let next = self.remember(&piece, &PartOutcome::Failed(failure.clone()));
                let action = next.unwrap_or_else(|| failure::action(&failure));
                self.last_failure = Some(failure);
                (action, BTreeMap::new())
            }
            AttemptOutcome::Withdrawn => return Vec::new(),
            AttemptOutcome::NotTaken(error) => {
                self.last_error = error.to_string();
                let mut closed = piece.closed.clone();
                closed.insert(piece.hint, error.to_string());
                match error {
                    super::PeerError::Unavailable(_) => (Action::OtherHint, closed),
                    super::PeerError::Refused(_) => (Action::GiveUp, closed),
                }
            }
            AttemptOutcome::NoRoute(routes) => return self.halve(&piece, routes),
        };
        let retry_policy = &self.payer.retry_policy;
        if action == Action::GiveUp
            || piece.attempt >= retry_policy.attempts_per_part
            || self.started.elapsed() > retry_policy.retry_for
        {
            self.close();
        }
        if self.shared.closed.load(Ordering::Acquire) {
            return Vec::new();
        }
        let hint = match action {
            Action::OtherHint => (piece.hint + 1) % self.shared.route.hints.len(),
            Action::Again | Action::GiveUp => piece.hint,
        };
        vec![UnsentPaymentPart {
            amount_msat: piece.amount_msat,
            attempt: piece.attempt + 1,
            hint,
            wait: self.pause(piece.attempt),
            closed,
        }]
    }

    /// Returns the delay before a retry. A payer with mission control retries immediately, as LND does.
    fn pause(&self, attempts: u32) -> Duration {
        if self.shared.wallet.is_some() {
            return Duration::ZERO;
        }
        let retry_policy = &self.payer.retry_policy;
        retry_policy.backoff.saturating_mul(1 << (attempts - 1).min(10)).min(retry_policy.backoff_max)
    }

    /// Records the outcome in the wallet and returns the next action, or `None` for a payer without mission control.
    fn remember(&self, piece: &UnsentPaymentPart, end: &PartOutcome) -> Option<Action> {
        let wallet = self.shared.wallet.as_ref()?;
        let next = wallet.learn(&self.shared.route, piece, end, self.payer.ledger.now_unix_ms());
        Some(if next == RetryDecision::GiveUp { Action::GiveUp } else { Action::Again })
    }

    /// Splits a piece that has no route into two halves (`RequestRoute`, payment_session.go), or fails the payment if
    /// it cannot be split.
    fn halve(&mut self, piece: &UnsentPaymentPart, routes: Vec<ExcludedRoute>) -> Vec<UnsentPaymentPart> {
        let half = piece.amount_msat / 2;
        if half >= SHARD_MIN_MSAT && self.shared.route.multi_part {
            let part = |amount_msat| UnsentPaymentPart { amount_msat, wait: Duration::ZERO, ..piece.clone() };
            return vec![part(half), part(piece.amount_msat - half)];
        }
        self.excluded_routes.get_or_insert(routes);
        self.close();
        Vec::new()
    }

    fn close(&self) {
        self.shared.closed.store(true, Ordering::Release);
    }

    fn end(self) -> PaymentOutcome {
        if self.settled_msat >= self.shared.route.total_msat && !self.invalid_preimage {
            return PaymentOutcome::Settled;
        }
        if self.settled_msat > 0 {
            return PaymentOutcome::Partial;
        }
        if let Some(routes) = self.excluded_routes {
            if let (Some(wallets), Some(wallet)) = (&self.payer.wallets, &self.shared.wallet) {
                wallets.replace(wallet);
            }
            return PaymentOutcome::NoRoute(routes);
        }
        match self.last_failure {
            Some(failure) => PaymentOutcome::Failed(failure),
            None => PaymentOutcome::NotSent(self.last_error),
        }
    }
}

fn attempt<'a>(
    shared: &'a PaymentContext,
    payer: &'a Payer,
    id: PaymentId,
    mut piece: UnsentPaymentPart,
) -> BoxFuture<'a, (UnsentPaymentPart, AttemptOutcome)> {
    Box::pin(async move {
        let ended = part::send(shared, payer, id, &mut piece).await;
        (piece, ended)
    })
}
