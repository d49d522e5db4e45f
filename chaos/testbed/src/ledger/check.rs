//! Compares the payer's ledger with the records of the cluster and of the LND nodes.
//!
//! The check does no I/O. Each rule names the guarantee that it protects, and a [`Violation`] carries the details
//! needed to investigate. The views must be taken while the cluster is idle.

mod lnd_records;
mod payments;
mod replicas;

#[cfg(test)]
mod tests;

use super::{ClusterView, InvoiceView, LndView, PaymentRecord, PaymentSpec};
use mux_proto::lndsim::v1::{ClientAnswer, HtlcEntry};
use mux_raft::types::PaymentHash;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum delay in milliseconds until the cluster learns that LND resolved an HTLC. It is the sum of three waits: a
/// link polls LND after 2 s of silence, waits 5 s for the response, and the cluster treats a link owner as connected
/// for 3 s after its last contact (`SESSION_FRESH_MS` in `muxd_replica::link`).
const RESOLUTION_DELAY_MAX_MS: u64 = 10_000;

/// Maximum delay in milliseconds between a settle decision and its SETTLE reaching LND. Allows for the longest fault
/// that the `nemesis` fault injector causes (12 s), and for moving the link to another replica.
const SETTLE_DELAY_MAX_MS: u64 = 20_000;

/// Maximum difference in milliseconds between Raft log timestamps and LND's clock. Tests skew clocks by up to 5 s.
const CLOCKS_DIFFER_MAX_MS: u64 = 5_000;

/// A violated guarantee, with the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// Name of the rule, `snake_case`.
    pub rule: &'static str,
    /// A description of the payments, HTLCs or replicas involved.
    pub evidence: String,
}

/// The indexed input of the rules, and the violations found so far.
struct CheckContext<'a> {
    payments: &'a [PaymentRecord],
    view: &'a ClusterView,
    by_hash: BTreeMap<PaymentHash, Vec<(&'a LndView, &'a HtlcEntry)>>,
    violations: Vec<Violation>,
}

/// Checks every rule and returns the violations. The result is empty if the ledger balances.
#[must_use]
pub fn check(payments: &[PaymentRecord], view: &ClusterView) -> Vec<Violation> {
    let mut by_hash: BTreeMap<PaymentHash, Vec<(&LndView, &HtlcEntry)>> = BTreeMap::new();
    for lnd in &view.lnds {
        for htlc in &lnd.htlcs {
            if let Ok(hash) = PaymentHash::try_from(htlc.payment_hash.as_ref()) {
                by_hash.entry(hash).or_default().push((lnd, htlc));
            }
        }
    }
    let mut cx = CheckContext { payments, view, by_hash, violations: Vec::new() };
    payments::one_outcome_each(&mut cx);
    payments::outcomes_are_as_expected(&mut cx);
    payments::honest_payments_are_taken(&mut cx);
    payments::blinded_failures_are_alike(&mut cx);
    payments::one_paid_payment_per_hash(&mut cx);
    payments::preimage_means_decided(&mut cx);
    replicas::preimages_are_shown_when_decided(&mut cx);
    lnd_records::money_agrees(&mut cx);
    lnd_records::sums_agree(&mut cx);
    lnd_records::answers_never_contradict(&mut cx);
    lnd_records::sets_are_whole(&mut cx);
    lnd_records::no_complaints(&mut cx);
    replicas::state_hashes_agree(&mut cx);
    replicas::acknowledged_invoices_are_there(&mut cx);
    replicas::invoices_agree(&mut cx);
    cx.violations
}

impl<'a> CheckContext<'a> {
    fn report(&mut self, rule: &'static str, evidence: String) {
        self.violations.push(Violation { rule, evidence });
    }

    /// Returns the invoice from the first replica that has it. A separate rule checks that all replicas agree.
    fn invoice(&self, hash: &PaymentHash) -> Option<&'a InvoiceView> {
        self.view.replicas.iter().find_map(|replica| replica.invoices.get(hash))
    }

    fn htlcs(&self, hash: &PaymentHash) -> &[(&'a LndView, &'a HtlcEntry)] {
        self.by_hash.get(hash).map_or(&[], Vec::as_slice)
    }

    /// Returns whether this is a hold invoice. When the application settles a hold invoice, the cluster settles the
    /// remaining HTLCs even if LND has already failed some of the set.
    fn is_hold(&self, hash: &PaymentHash) -> bool {
        self.payments.iter().any(|payment| payment.order.hash == *hash && payment.order.label == HOLD_LABEL)
    }

    /// Returns whether a decided HTLC was lost for a reason outside the cluster's control.
    fn is_lost(&self, hash: &PaymentHash, htlc: &HtlcEntry, decided: &InvoiceView) -> bool {
        is_lost_by_lnd(htlc)
            || is_forgotten(htlc)
            || is_lost_in_flight(htlc, decided)
            || (is_lost_before_decision(htlc, decided) && self.is_hold(hash))
    }

    /// Returns the distinct hashes of payments to the virtual node.
    fn hashes(&self) -> BTreeSet<PaymentHash> {
        self.hashes_of(|payment| !payment.foreign)
    }

    fn hashes_of(&self, selected: fn(&PaymentSpec) -> bool) -> BTreeSet<PaymentHash> {
        let specs = self.payments.iter().map(|payment| &payment.order);
        specs.filter(|spec| selected(spec)).map(|spec| spec.hash).collect()
    }
}

/// The label of payments to hold invoices.
pub const HOLD_LABEL: &str = "held";

fn name(lnd: &LndView, htlc: &HtlcEntry) -> String {
    format!("{} chan {} htlc {}", lnd.alias, htlc.chan_id, htlc.htlc_id)
}

/// Returns whether LND lost an HTLC after accepting its SETTLE: either the on-chain claim did not confirm, or the
/// channel closed and the HTLC was dust, which has no output to claim. The peer may already have passed the preimage
/// on.
///
/// An HTLC with an output is replayed on chain and must be settled there. A SETTLE that LND rejected, or that arrived
/// after the HTLC was resolved, does not count.
fn is_lost_by_lnd(htlc: &HtlcEntry) -> bool {
    if htlc.outbid {
        return true;
    }
    let Some(end) = htlc.r#final.filter(|end| !end.settled) else { return false };
    let in_time = |answer: &ClientAnswer| {
        answer.action == "SETTLE" && answer.error.is_empty() && answer.unix_ms < end.unix_ms
    };
    htlc.lost_as_dust && !htlc.node_paid && htlc.answers.iter().any(in_time)
}

/// Returns whether LND failed the HTLC before the decision, without a FAIL from the cluster.
fn is_lost_before_decision(htlc: &HtlcEntry, decided: &InvoiceView) -> bool {
    htlc.r#final.is_some_and(|end| !end.settled && end.unix_ms <= decided.seen_decided_ms)
        && htlc.answers.iter().all(|answer| answer.ghost || answer.action != "FAIL")
}

/// Returns whether a dust HTLC was lost because LND restarted before receiving the SETTLE and never replayed it. Only a
/// force-close can recover an HTLC that LND does not replay, and dust has no on-chain output to claim.
fn is_forgotten(htlc: &HtlcEntry) -> bool {
    htlc.never_offered_again && htlc.lost_as_dust && !htlc.node_paid
}

/// Returns whether a dust HTLC's channel closed while its SETTLE, or the decision itself, was in flight. LND accepts no
/// resolution after the close.
///
/// This excuses only the loss of dust. LND replays a larger HTLC on chain, where the cluster must settle it. Off chain,
/// LND fails an HTLC only when it is so close to expiry that the cluster would no longer decide to settle it.
///
/// The close and the decision must also be near in time: within `RESOLUTION_DELAY_MAX_MS` if the close came first, and
/// `SETTLE_DELAY_MAX_MS` otherwise.
fn is_lost_in_flight(htlc: &HtlcEntry, decided: &InvoiceView) -> bool {
    let end = htlc.r#final.filter(|end| htlc.lost_as_dust && !end.settled);
    // LND either rejects a late SETTLE, or accepts it for an already resolved HTLC that it still holds.
    let too_late = |answer: &ClientAnswer| {
        let late = end.is_some_and(|end| answer.unix_ms >= end.unix_ms);
        answer.action == "SETTLE" && (late || !answer.error.is_empty())
    };
    // The decision's timestamp can be too early, because the Raft log's clock can stall. The decision cannot precede
    // the HTLC's arrival at LND, so use the later of the two times.
    let decided_ms = decided.seen_decided_ms.max(htlc.added_unix_ms);
    let waited_ms = htlc.closing_unix_ms.saturating_sub(decided_ms);
    end.is_some()
        && htlc.answers.iter().all(too_late)
        && decided.decided_at_ms > 0
        && waited_ms <= SETTLE_DELAY_MAX_MS + CLOCKS_DIFFER_MAX_MS
        && !is_decided_too_late(htlc, decided)
}

/// Returns whether LND failed the HTLC so long before the settle decision that the cluster must have known. Uses
/// `proposed_ms` rather than the Raft log's timestamp, which includes the leader's clock skew.
fn is_decided_too_late(htlc: &HtlcEntry, decided: &InvoiceView) -> bool {
    htlc.r#final.is_some_and(|end| {
        let late_ms = decided.proposed_ms.saturating_sub(end.unix_ms);
        !end.settled && late_ms > RESOLUTION_DELAY_MAX_MS + CLOCKS_DIFFER_MAX_MS
    })
}
