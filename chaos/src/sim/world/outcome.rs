use crate::check::availability;
use crate::ledger::Ledger;
use crate::sim::coverage::CoverageCounts;
use crate::sim::net::TrafficCounters;
use crate::sim::payments::PaymentWorkload;
use crate::sim::swarm::FaultKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunOutcome {
    /// The run's seed.
    pub seed: u64,
    /// The hash of the trace. It is identical for the same seed, duration and binary.
    pub trace_hash: String,
    /// The number of trace events.
    pub events: u64,
    /// The simulated duration of the run, in milliseconds.
    pub simulated_ms: u64,
    /// The time from the last fault until all replicas converged, in milliseconds.
    pub healed_in_ms: Option<u64>,
    /// The number of terms that had a leader.
    pub terms: u64,
    /// The index of the last applied entry.
    pub entries: u64,
    /// The outcomes of the background load's proposals.
    pub proposals: ProposalCounts,
    /// The outcomes of payments.
    pub payments: PaymentCounts,
    /// The results of the availability check.
    pub ways: availability::AvailabilityCounts,
    /// The network traffic counters.
    pub traffic: TrafficCounters,
    /// The number of injected faults by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// The number of faults that hit all processes of a group at once, by name. They are not included in `faults`.
    pub all_at_once: BTreeMap<String, u64>,
    /// The number of replica crashes at each fault point.
    pub points: BTreeMap<String, u64>,
    /// The coverage conditions that were reached.
    pub coverage: CoverageCounts,
    /// A description of each violation.
    pub violations: Vec<String>,
}

/// Payment counts by outcome. `settled + failed + partial + undecided = begun`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PaymentCounts {
    /// Payments that were started.
    pub begun: u64,
    /// Payments that settled.
    pub settled: u64,
    /// Payments that failed, whether expected or not.
    pub failed: u64,
    /// The valid payments among `failed`. These are availability failures; no funds were lost.
    pub failed_unintended: u64,
    /// Payments with both settled and failed parts, because LND lost part of a decided HTLC set.
    pub partial: u64,
    /// Payments that were still unresolved at the end of the run.
    pub undecided: u64,
    /// HTLCs sent.
    pub htlcs: u64,
    /// Forwards that succeeded.
    pub forwards: u64,
    /// Forwards that were started. They are not included in `begun`.
    pub forwards_begun: u64,
    /// Calls that were checked for linearizability.
    pub calls: u64,
    /// Events that all subscribers received.
    pub events: u64,
}

impl PaymentCounts {
    pub(super) fn of(payments: &PaymentWorkload) -> Self {
        Self { calls: payments.calls(), events: payments.events_seen(), ..Self::of_ledger(payments.ledger()) }
    }

    pub(super) fn of_ledger(ledger: &Ledger) -> Self {
        let totals = ledger.totals();
        Self {
            begun: totals.payments,
            settled: totals.settled,
            failed: totals.failed,
            failed_unintended: totals.failed_unintended,
            partial: totals.partial,
            undecided: totals.undecided,
            htlcs: totals.htlcs,
            forwards: totals.forwards_passed,
            forwards_begun: totals.forwards,
            ..Self::default()
        }
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.begun += other.begun;
        self.settled += other.settled;
        self.failed += other.failed;
        self.failed_unintended += other.failed_unintended;
        self.partial += other.partial;
        self.undecided += other.undecided;
        self.htlcs += other.htlcs;
        self.forwards += other.forwards;
        self.forwards_begun += other.forwards_begun;
        self.calls += other.calls;
        self.events += other.events;
    }
}

/// The number of the background load's proposals, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalCounts {
    /// Proposals that were acknowledged.
    pub acknowledged: u64,
    /// Proposals that certainly did not reach the Raft log.
    pub unavailable: u64,
    /// Attempts with an unknown outcome. Most of them were retried.
    pub unknown: u64,
    /// Proposals that were abandoned because their replica stopped.
    pub abandoned: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::{ExpectedOutcome, FailureSource, PartFailure, PaymentOutcome, PaymentSpec};
    use crate::sim::swarm::RunConfig;
    use mux_raft::types::PaymentHash;

    #[test]
    fn every_payment_is_in_exactly_one_of_the_counts() {
        let payments = PaymentWorkload::new(1, RunConfig::draw(1).payments);
        let begin = |expect, foreign| {
            let hash = PaymentHash([1; 32]);
            let label = String::new();
            payments.ledger().begin(PaymentSpec {
                label,
                hash,
                total_msat: 1,
                expect,
                stored: true,
                foreign,
                blinded: false,
            })
        };
        let failed = || {
            PaymentOutcome::Failed(PartFailure {
                source: FailureSource::FrontNode,
                code: 0,
                data: String::new(),
            })
        };
        let not_sent = || PaymentOutcome::NotSent("nobody takes it".into());
        for (expect, end) in [
            (ExpectedOutcome::Settle, PaymentOutcome::Settled),
            (ExpectedOutcome::Any, PaymentOutcome::Settled),
            (ExpectedOutcome::Settle, failed()),
            (ExpectedOutcome::Settle, not_sent()),
            (ExpectedOutcome::Fail, failed()),
            (ExpectedOutcome::Any, not_sent()),
            (ExpectedOutcome::FailWith(15), failed()),
            (ExpectedOutcome::Settle, PaymentOutcome::Partial),
            (ExpectedOutcome::Settle, PaymentOutcome::Undecided),
        ] {
            payments.ledger().end(begin(expect, false), end);
        }
        begin(ExpectedOutcome::Settle, false);
        payments.ledger().end(begin(ExpectedOutcome::Settle, true), PaymentOutcome::Settled);
        payments.ledger().end(begin(ExpectedOutcome::Settle, true), failed());

        let mut counts = PaymentCounts::of(&payments);
        counts.add(&counts.clone());
        let PaymentCounts { begun, settled, failed, failed_unintended, partial, undecided, .. } = counts;
        assert_eq!([begun, settled, failed, failed_unintended, partial, undecided], [20, 4, 10, 4, 2, 4]);
        assert_eq!(settled + failed + partial + undecided, begun);
        assert_eq!((counts.forwards_begun, counts.forwards), (4, 2));
    }

    #[test]
    fn missing_counts_default_to_zero() {
        let counts: PaymentCounts = serde_json::from_str(r#"{"begun": 3, "settled": 2}"#).unwrap();
        assert_eq!(counts, PaymentCounts { begun: 3, settled: 2, ..PaymentCounts::default() });
    }
}
