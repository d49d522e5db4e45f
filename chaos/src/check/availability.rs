//! The availability check: *a payment succeeds if its payer has a funded route to a working front node*.
//!
//! A front node is **available** at a given time if
//!
//! 1. it is running and processes messages from its peers and clients;
//! 2. a majority of the replicas can work: they are running, not paused, reach each other without delay, and can write
//!    to disk;
//! 3. one of those replicas and the node can reach each other.
//!
//! A payer has a **usable route** through a node if the node has been available for as long as the cluster may take to
//! acquire its interceptor stream, a channel between the two is active with enough balance and a free HTLC slot, and
//! the payer remembers no failure there. The time limit is [`TAKEN_WITHIN_MS`], whatever broke the stream; the
//! simulation derives its own limit from its network delays. The check requires:
//!
//! * An available node never rejects an HTLC because its stream has had no client for longer than that limit.
//! * A valid payment (one that follows its invoice) succeeds if the nodes that carried its parts were available
//!   throughout.
//! * No HTLC fails with a code that makes payers penalize a node. The virtual node returns only `mpp_timeout` and
//!   `incorrect_or_unknown_payment_details`, and the cluster never fails an HTLC in the front node's name. Blinded
//!   HTLCs are exempt: the ledger checks their failures.
//!
//! A failed payment is **excused** if no node accepted its HTLCs (as reported by the nodes themselves), if its payer
//! remembered earlier rejections (each is checked separately), if a node that carried a part was not available
//! throughout, if its channel was closed, or if too few blocks remained before expiry.

use crate::ledger::{
    ExcludedRoute, ExclusionReason, ExpectedOutcome, FailureSource, LndView, PartFailure, PartOutcome,
    PartRecord, PaymentOutcome, PaymentRecord,
};
use crate::payer::{INCORRECT_DETAILS, MPP_TIMEOUT};
use mux_proto::lndsim::v1::{HtlcEntry, htlc_failure::Speaker, outcome};
use mux_raft::types::NodePubkey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The time in milliseconds within which the cluster must acquire an available node's stream. It allows for an
/// overloaded machine and for replica versions that take a stream over only after one second.
pub const TAKEN_WITHIN_MS: u64 = 5_000;

/// The CLTV delta that an invoice requires, minus the blocks that may be mined while an HTLC is in flight. The cluster
/// may reject an HTLC with fewer blocks left.
const BLOCKS_ENOUGH: u32 = 77;

/// The intervals during which a front node was available, in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AvailabilityIntervals {
    /// The start and end of each interval, in order.
    intervals: Vec<(u64, u64)>,
    is_open: bool,
}

impl AvailabilityIntervals {
    /// Creates a record for a node that is available from `unix_ms` on.
    #[must_use]
    pub fn since(unix_ms: u64) -> Self {
        Self { intervals: vec![(unix_ms, u64::MAX)], is_open: true }
    }

    /// Records a sample: whether the node has been available since the previous sample.
    pub fn look(&mut self, unix_ms: u64, is_open: bool) {
        match self.intervals.last_mut().filter(|_| self.is_open) {
            Some((_, to_ms)) if is_open => *to_ms = unix_ms,
            _ if is_open => self.intervals.push((unix_ms, unix_ms)),
            _ => {}
        }
        self.is_open = is_open;
    }

    /// Marks the node as unavailable between two times.
    pub fn close(&mut self, from_ms: u64, to_ms: u64) {
        let cut = |(from, to): (u64, u64)| {
            [(from, to.min(from_ms)), (from.max(to_ms), to)].into_iter().filter(|(from, to)| from < to)
        };
        self.intervals = std::mem::take(&mut self.intervals).into_iter().flat_map(cut).collect();
    }

    /// Returns whether the node was available for the whole interval.
    #[must_use]
    pub fn cover(&self, from_ms: u64, to_ms: u64) -> bool {
        self.intervals.iter().any(|(from, to)| *from <= from_ms && to_ms <= *to)
    }
}

/// The outcomes of valid payments and the HTLCs that front nodes rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AvailabilityCounts {
    /// Valid payments: those that match their invoice's amount, secret and expiry.
    pub right: u64,
    /// Valid payments that settled.
    pub settled: u64,
    /// Payments that failed because no node accepted their HTLCs.
    pub nobody_there: u64,
    /// Payments that failed because the payer avoided every front node after earlier failures (LND's mission control).
    pub remembered: u64,
    /// Payments that failed because a node was unavailable, a channel was closed, or too few blocks remained.
    pub not_open: u64,
    /// Payments that failed although a usable route existed. Each one is a violation.
    pub unexcused: u64,
    /// For each HTLC rejected for lack of an interceptor, how long the stream had had no client, in milliseconds.
    pub unheld_ms: Vec<u64>,
    /// HTLCs that an available node rejected after its stream had had no client for too long.
    pub refused_unexcused: u64,
    /// HTLCs failed with a code that makes payers penalize a node.
    pub in_bad_words: u64,
}

impl AvailabilityCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.right += other.right;
        self.settled += other.settled;
        self.nobody_there += other.nobody_there;
        self.remembered += other.remembered;
        self.not_open += other.not_open;
        self.unexcused += other.unexcused;
        self.unheld_ms.extend(&other.unheld_ms);
        self.unheld_ms.sort_unstable();
        self.refused_unexcused += other.refused_unexcused;
        self.in_bad_words += other.in_bad_words;
    }
}

impl fmt::Display for AvailabilityCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = self.right - self.settled;
        let unheld = |percent| crate::demo::percentile(&self.unheld_ms, percent);
        write!(
            f,
            "{failed} of {} valid payments failed: {} accepted by no node, {} because the payer's mission \
             control avoided the nodes, {} without a usable route, {} despite a usable route. {} HTLCs were \
             rejected because the stream had no client (for p50 {} ms, p95 {} ms, max {} ms), {} of them after \
             the takeover time limit; {} were failed with a code that penalizes a node",
            self.right,
            self.nobody_there,
            self.remembered,
            self.not_open,
            self.unexcused,
            self.unheld_ms.len(),
            unheld(50),
            unheld(95),
            unheld(100),
            self.refused_unexcused,
            self.in_bad_words
        )
    }
}

/// The result of the availability check.
#[derive(Debug, Default)]
pub struct AvailabilityReport {
    /// The counts of all outcomes.
    pub counts: AvailabilityCounts,
    /// A description of each violation.
    pub unexcused: Vec<String>,
}

/// Checks all payments and all HTLCs that front nodes rejected. `open` holds when each node was available; a missing
/// node never was. `taken_within_ms` is the time that the cluster may take to acquire a stream.
#[must_use]
pub fn judge(
    payments: &[PaymentRecord],
    lnds: &[LndView],
    open: &BTreeMap<NodePubkey, AvailabilityIntervals>,
    taken_within_ms: u64,
) -> AvailabilityReport {
    let blinded =
        payments.iter().filter(|one| one.order.blinded).map(|one| one.order.hash.0.as_slice()).collect();
    let mut judge =
        AvailabilityChecker { open, taken_within_ms, blinded, judged: AvailabilityReport::default() };
    for lnd in lnds {
        lnd.htlcs.iter().for_each(|htlc| judge.check_htlc(lnd, htlc));
    }
    judge.judged.counts.unheld_ms.sort_unstable();
    let on_closed = closed_hashes(lnds);
    for payment in payments.iter().filter(|payment| !payment.order.foreign) {
        let hash = payment.order.hash;
        for failure in penalizing_failures(payment) {
            judge.judged.counts.in_bad_words += 1;
            judge.report(format!(
                "{hash}: the virtual node returned the penalizing failure code {:#06x}",
                failure.code
            ));
        }
        if payment.order.expect == ExpectedOutcome::Settle {
            let excused = on_closed.contains(hash.0.as_slice()) || blocks_ran_out(payment, lnds);
            judge.check_payment(payment, excused);
        }
    }
    judge.judged
}

struct AvailabilityChecker<'a> {
    open: &'a BTreeMap<NodePubkey, AvailabilityIntervals>,
    taken_within_ms: u64,
    /// The hashes of blinded payments.
    blinded: BTreeSet<&'a [u8]>,
    judged: AvailabilityReport,
}

impl AvailabilityChecker<'_> {
    fn report(&mut self, text: String) {
        self.judged.unexcused.push(text);
    }

    /// Returns whether the cluster could have acquired the node's stream by `from_ms` and kept it until `to_ms`.
    fn was_available(&self, node: &NodePubkey, from_ms: u64, to_ms: u64) -> bool {
        let since_ms = from_ms.saturating_sub(self.taken_within_ms);
        self.open.get(node).is_some_and(|openings| openings.cover(since_ms, to_ms))
    }

    fn check_htlc(&mut self, lnd: &LndView, htlc: &HtlcEntry) {
        let name = || format!("{} chan {} htlc {}", lnd.alias, htlc.chan_id, htlc.htlc_id);
        if let Some(unheld_ms) = htlc.unheld_ms {
            self.judged.counts.unheld_ms.push(unheld_ms);
            let at_ms = htlc.added_unix_ms;
            if unheld_ms > self.taken_within_ms && self.was_available(&lnd.node, at_ms, at_ms) {
                self.judged.counts.refused_unexcused += 1;
                self.report(format!("{} was rejected: the stream had no client for {unheld_ms} ms", name()));
            }
        }
        if is_failed_by_cluster_in_nodes_name(htlc) && !self.blinded.contains(&htlc.payment_hash[..]) {
            self.judged.counts.in_bad_words += 1;
            self.report(format!(
                "{} was failed by the cluster with an error attributed to the front node",
                name()
            ));
        }
    }

    /// Counts a valid payment by its outcome, and reports a failure that has no excuse. `excused` is set if the
    /// payment's channel was closed or too few blocks remained.
    fn check_payment(&mut self, payment: &PaymentRecord, excused: bool) {
        let (began_ms, ended_ms) = (payment.started_unix_ms, payment.ended_unix_ms);
        let was_open = |part: &PartRecord| self.was_available(&part.front, began_ms, ended_ms.max(began_ms));
        let had_route = !excused && !payment.parts.is_empty() && payment.parts.iter().all(was_open);
        let counts = &mut self.judged.counts;
        counts.right += 1;
        let end = payment.ends.first();
        let count = match end {
            Some(PaymentOutcome::Settled) => &mut counts.settled,
            Some(PaymentOutcome::NotSent(_)) => &mut counts.nobody_there,
            Some(PaymentOutcome::NoRoute(ways)) => {
                let is_away = |way: &ExcludedRoute| matches!(way.why, ExclusionReason::Unavailable(_));
                if ways.iter().all(is_away) { &mut counts.nobody_there } else { &mut counts.remembered }
            }
            _ if !had_route => &mut counts.not_open,
            Some(PaymentOutcome::Failed(_) | PaymentOutcome::Partial | PaymentOutcome::Undecided) | None => {
                counts.unexcused += 1;
                let (label, hash) = (&payment.order.label, payment.order.hash);
                return self.report(format!(
                    "payment {hash} ({label}) failed although its nodes were available: {end:?}"
                ));
            }
        };
        *count += 1;
    }
}

/// Returns the failures that make a payer's node penalize the virtual node itself (see `payer::mission_control`).
fn penalizing_failures(payment: &PaymentRecord) -> impl Iterator<Item = &PartFailure> {
    let failures = payment.parts.iter().filter_map(|part| match &part.end {
        Some(PartOutcome::Failed(failure)) => Some(failure),
        _ => None,
    });
    failures.filter(|failure| {
        failure.source == FailureSource::VirtualNode
            && ![INCORRECT_DETAILS, MPP_TIMEOUT].contains(&failure.code)
    })
}

/// Returns whether the cluster failed the HTLC with a bare failure code instead of a failure message from the virtual
/// node.
fn is_failed_by_cluster_in_nodes_name(htlc: &HtlcEntry) -> bool {
    let failed = htlc.outcome.as_ref().and_then(|outcome| match &outcome.result {
        Some(outcome::Result::Failed(failure)) => Some(failure.speaker()),
        _ => None,
    });
    // LND may also fail an HTLC itself after losing a response, so check that the cluster asked for this failure.
    let answered = htlc.answers.last().is_some_and(|answer| answer.in_nodes_name && answer.error.is_empty());
    failed == Some(Speaker::FrontNode) && answered
}

/// Returns the payment hashes of HTLCs whose channel was closed.
fn closed_hashes(lnds: &[LndView]) -> BTreeSet<&[u8]> {
    let htlcs = lnds.iter().flat_map(|lnd| &lnd.htlcs).filter(|htlc| htlc.closing_unix_ms > 0);
    htlcs.map(|htlc| htlc.payment_hash.as_ref()).collect()
}

/// Returns whether the virtual node failed the payment at a height that left too few blocks before expiry.
fn blocks_ran_out(payment: &PaymentRecord, lnds: &[LndView]) -> bool {
    let Some(PaymentOutcome::Failed(failure)) = payment.ends.first() else { return false };
    let Some(height) = failure.height() else { return false };
    let of_it = |htlc: &&HtlcEntry| htlc.payment_hash.as_ref() == payment.order.hash.0;
    let expiries = lnds.iter().flat_map(|lnd| &lnd.htlcs).filter(of_it).map(|htlc| htlc.outgoing_expiry);
    expiries.max().is_some_and(|expiry| expiry < height + BLOCKS_ENOUGH)
}

#[cfg(test)]
mod tests;
