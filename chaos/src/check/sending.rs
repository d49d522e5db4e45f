//! Checks what applications were told about their outgoing payments against the money that left the front nodes.
//!
//! An application refunds its user when it gets FAILED or NOT_FOUND. After that, only another send call may cause a
//! payment. Such a call can also be an earlier one that had not reached its replica yet, of which neither the cluster
//! nor LND can know. FAILED ends one payment, so a call that a replica was handling at that time may start the next.

use crate::lndsim::payee::first_part_msat;
use mux_proto::mux::v1::BudgetLimits;
use mux_raft::types::{PaymentHash, Preimage};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The time from a send call's arrival in which a replica may start its payment (docs/sending.md).
pub const STARTS_WITHIN_MS: u64 = 3_000;

/// Everything that applications did and learned. All times are Unix milliseconds of one correct clock.
#[derive(Clone, Debug, Default)]
pub struct SendHistory {
    /// The limits of each budget.
    pub budgets: Vec<BudgetLimits>,
    /// The invoices that applications tried to pay.
    pub withdrawals: BTreeMap<PaymentHash, Withdrawal>,
    /// Those that another client of a front node tries to pay too. Answers about them may be of that client's payment.
    pub shared: BTreeSet<PaymentHash>,
    /// The `SendPaymentV2` calls.
    pub calls: Vec<SendCall>,
    /// The answers to `SendPaymentV2` and `TrackPaymentV2` calls.
    pub reports: Vec<PaymentReport>,
}

/// An invoice that an application tries to pay.
#[derive(Clone, Copy, Debug)]
pub struct Withdrawal {
    /// The invoice's amount.
    pub amount_msat: u64,
    /// The index of the budget that the application uses.
    pub budget: usize,
}

/// One `SendPaymentV2` call.
#[derive(Clone, Debug)]
pub struct SendCall {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The request's fee limit.
    pub fee_limit_msat: u64,
    /// The time in which a replica could start a payment for the call, or `None` if the call never arrived.
    pub handled_ms: Option<RangeInclusive<u64>>,
}

/// One answer about a payment.
#[derive(Clone, Debug)]
pub struct PaymentReport {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The index of the send call that got the answer, or `None` for a track call.
    pub call: Option<usize>,
    /// The time from the start of the call until the answer.
    pub time_ms: RangeInclusive<u64>,
    /// The `payment_index` in the answer, or 0 if it has none.
    pub index: u64,
    /// The answer.
    pub answer: ReportedStatus,
}

/// What a replica reported about a payment hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReportedStatus {
    /// IN_FLIGHT.
    InFlight,
    /// SUCCEEDED, with the preimage and the fee in msat.
    Succeeded(Option<Preimage>, u64),
    /// The error "invoice is already paid".
    AlreadyPaid,
    /// FAILED.
    Failed,
    /// The error NOT_FOUND.
    NotFound,
}

/// Money that left a front node.
#[derive(Clone, Debug)]
pub struct Payout {
    /// The node's alias.
    pub node: String,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The amount that the receiver got.
    pub amount_msat: u64,
    /// The routing fee.
    pub fee_msat: u64,
    /// The time at which the node sent the HTLC.
    pub sent_ms: u64,
}

impl SendHistory {
    /// Returns the violations, given all money that left the front nodes for the cluster.
    #[must_use]
    pub fn check(&self, payouts: &[Payout]) -> Vec<String> {
        let (mut problems, mut paid) = (Vec::new(), BTreeMap::new());
        for payout in payouts {
            if let Some(first) = paid.insert(payout.hash, payout) {
                problems
                    .push(format!("{} was paid twice, by {} and {}", payout.hash, first.node, payout.node));
            }
            problems.extend(self.check_refunds(payout));
            problems.extend(self.check_amounts(payout));
        }
        for report in self.reports.iter().filter(|report| !self.shared.contains(&report.hash)) {
            problems.extend(check_success(report, paid.get(&report.hash).copied()));
            problems.extend(self.check_order(report));
        }
        problems.extend((0..self.budgets.len()).filter_map(|budget| self.check_day_limit(budget, payouts)));
        problems
    }

    /// Returns the send calls for a hash, with their indices.
    pub fn calls_for(&self, hash: PaymentHash) -> impl Iterator<Item = (usize, &SendCall)> {
        self.calls.iter().enumerate().filter(move |(_, call)| call.hash == hash)
    }

    /// Returns the answers for a hash on which an application refunds its user.
    pub fn refunds_for(&self, hash: PaymentHash) -> impl Iterator<Item = &PaymentReport> {
        let is_refund =
            |answer: &ReportedStatus| matches!(answer, ReportedStatus::Failed | ReportedStatus::NotFound);
        self.reports.iter().filter(move |report| report.hash == hash && is_refund(&report.answer))
    }

    fn check_refunds(&self, payout: &Payout) -> Option<String> {
        let explains = |refund: &PaymentReport, (at, call): (usize, &SendCall)| {
            let Some(handled) = call.handled_ms.as_ref().filter(|_| refund.call != Some(at)) else {
                return false;
            };
            let bound_from =
                if refund.answer == ReportedStatus::NotFound { handled.start() } else { handled.end() };
            bound_from >= refund.time_ms.start() && *handled.start() <= payout.sent_ms
        };
        let is_wrong =
            |refund: &&PaymentReport| !self.calls_for(payout.hash).any(|call| explains(refund, call));
        let PaymentReport { answer, time_ms, .. } = self.refunds_for(payout.hash).find(is_wrong)?;
        let Payout { hash, node, sent_ms, .. } = payout;
        Some(format!(
            "{hash} was reported as {answer:?} at {}, but {node} paid it at {sent_ms} without another send call",
            time_ms.end()
        ))
    }

    fn check_amounts(&self, &Payout { hash, amount_msat, fee_msat, .. }: &Payout) -> Option<String> {
        let explains =
            |one: &&Withdrawal| [one.amount_msat, first_part_msat(one.amount_msat)].contains(&amount_msat);
        let Some(withdrawal) = self.withdrawals.get(&hash).filter(explains) else {
            return Some(format!("{hash} was paid with {amount_msat} msat, which no application requested"));
        };
        let (limits, amount_msat) = (self.budgets[withdrawal.budget], withdrawal.amount_msat);
        let requested = self.calls_for(hash).map(|(_, call)| call.fee_limit_msat).max().unwrap_or(0);
        let allowed = limits.fee_base_msat + amount_msat * u64::from(limits.fee_ppm) / 1_000_000;
        (amount_msat > limits.payment_max_msat || fee_msat > requested.min(allowed)).then(|| {
            format!(
                "{hash} was paid with {amount_msat} msat and a fee of {fee_msat} msat, despite a fee limit of \
                 {requested} msat and {limits:?}"
            )
        })
    }

    /// Checks that a track call does not report an older payment than an answer that preceded the call.
    fn check_order(&self, report: &PaymentReport) -> Option<String> {
        let is_newer = |earlier: &&PaymentReport| {
            let precedes = earlier.time_ms.end() <= report.time_ms.start();
            earlier.hash == report.hash && precedes && earlier.index > report.index
        };
        let earlier = self.reports.iter().find(is_newer).filter(|_| report.call.is_none())?;
        Some(format!(
            "{} was tracked as {:?} with index {} after it had been reported as {:?} with index {}",
            report.hash, report.answer, report.index, earlier.answer, earlier.index
        ))
    }

    /// Checks a budget's daily limit. The history must be shorter than a day.
    fn check_day_limit(&self, budget: usize, payouts: &[Payout]) -> Option<String> {
        let is_own =
            |payout: &&Payout| self.withdrawals.get(&payout.hash).is_some_and(|one| one.budget == budget);
        let spent: u64 =
            payouts.iter().filter(is_own).map(|payout| payout.amount_msat + payout.fee_msat).sum();
        let limit = self.budgets[budget].day_max_msat;
        (spent > limit)
            .then(|| format!("budget {budget} allows {limit} msat per day, but {spent} msat were spent"))
    }
}

fn check_success(
    PaymentReport { hash, answer, .. }: &PaymentReport,
    payout: Option<&Payout>,
) -> Option<String> {
    let is_true = match answer {
        ReportedStatus::Succeeded(preimage, fee_msat) => {
            let is_proof = preimage.as_ref().is_some_and(|preimage| preimage.payment_hash() == *hash);
            is_proof && payout.is_some_and(|payout| payout.fee_msat == *fee_msat)
        }
        ReportedStatus::AlreadyPaid => payout.is_some(),
        ReportedStatus::InFlight | ReportedStatus::Failed | ReportedStatus::NotFound => true,
    };
    (!is_true).then(|| format!("{hash} was reported as {answer:?}, but its payout is {payout:?}"))
}

#[cfg(test)]
mod tests;
