//! Checks the clients' observations against the guarantees, and reconciles the ledgers of payers, LND nodes and
//! replicas.

use super::{
    RecordToFalsify, availability,
    clients::{ClientContext, cases::IdempotencyViolations, watcher::EventSubscriber},
    faults::{FaultEngine, FaultRecord},
    round::{RoundPlan, RunContext},
    webhook,
};
use crate::{
    check::{
        availability::{AvailabilityCounts, TAKEN_WITHIN_MS, judge as judge_ways},
        events::{self, ReceivedEvent},
        history::InvoiceCall,
        invoice::{Action, InvoiceModel, Outcome},
        linear::NotLinearizable,
        webhooks::InvoiceChanges,
    },
    cluster::until,
    ledger::{
        PartOutcome, PaymentOutcome, PaymentTotals,
        check::{Violation, check},
    },
    receiver::InvoiceChange,
};
use anyhow::Result;
use mux_raft::types::PaymentHash;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

/// Timeout for subscribers to receive the last event.
const EVENTS_MAX: Duration = Duration::from_secs(30);

/// Timeout for the cluster to become idle at the end of the run.
const REST_MAX: Duration = Duration::from_secs(90);

#[derive(Debug, Default)]
pub(super) struct RoundResults {
    pub(super) violations: Vec<Violation>,
    /// Recovery time after the last fault ended, in milliseconds.
    pub(super) healed_ms: Option<u64>,
    /// Payment downtime by cause, in milliseconds. See [`super::waits`].
    pub(super) waits_ms: BTreeMap<String, Vec<u64>>,
    /// The numbers of recorded invoices, of recorded calls, and of those calls whose outcome is unknown.
    pub(super) history: (usize, usize, usize),
    /// Number of events that each subscriber received.
    pub(super) events: usize,
    /// The invoice changes that the first subscriber received in this round.
    pub(super) changes: Vec<InvoiceChange>,
    /// Non-linearizable histories, formatted as text.
    pub(super) histories: Vec<String>,
}

impl RoundResults {
    pub(super) fn summary(&self) -> String {
        let (invoices, calls, unknown) = self.history;
        let healed =
            self.healed_ms.map_or_else(|| "NOT recovered".into(), |ms| format!("recovered in {ms} ms"));
        format!(
            "{healed}; {calls} calls ({unknown} with unknown outcome) on {invoices} invoices and {} events checked: {} \
             violations.",
            self.events,
            self.violations.len()
        )
    }
}

/// The results of the whole run.
#[derive(Debug, Default, Serialize)]
pub(super) struct RunResults {
    pub(super) violations: Vec<Violation>,
    /// Non-linearizable histories, formatted as text.
    #[serde(skip)]
    pub(super) histories: Vec<String>,
    /// Total duration of fault injection.
    #[serde(skip)]
    pub(super) fault_time: Duration,
    /// Duration of fault injection during which two versions ran side by side.
    #[serde(skip)]
    pub(super) mixed_versions: Duration,
    /// Recovery time of each round, in milliseconds.
    pub(super) healed_ms: Vec<u64>,
    pub(super) invoices: usize,
    pub(super) calls: usize,
    /// Number of calls in the history with unknown outcome.
    pub(super) calls_unknown: usize,
    /// Number of events that each subscriber received.
    pub(super) events: usize,
    pub(super) payments: PaymentTotals,
    pub(super) faults: Vec<FaultRecord>,
    /// Number of skipped faults by name. See [`FaultEngine::skipped`].
    pub(super) left_out_turns: BTreeMap<String, u64>,
    /// Payment downtime by cause, in milliseconds, ascending. See [`super::waits`].
    pub(super) waits_ms: BTreeMap<String, Vec<u64>>,
    /// Results of the availability check: payers with a working route must be able to pay.
    pub(super) ways: AvailabilityCounts,
    pub(super) webhooks: webhook::DeliveryStats,
    /// Invoice changes that one subscriber received.
    #[serde(skip)]
    pub(super) changes: InvoiceChanges,
}

impl RunResults {
    /// Returns whether there was any activity to check.
    pub(super) fn has_activity(&self) -> bool {
        self.calls > 0 && self.events > 0 && self.payments.settled > 0
    }

    pub(super) fn add(&mut self, results: RoundResults) {
        let (invoices, calls, unknown) = results.history;
        self.violations.extend(results.violations);
        self.histories.extend(results.histories);
        self.healed_ms.extend(results.healed_ms);
        self.invoices += invoices;
        self.calls += calls;
        self.calls_unknown += unknown;
        self.events += results.events;
        self.changes.extend(results.changes.into_iter().map(|change| (change.sequence, change)));
        for (cause, waits) in results.waits_ms {
            let all = self.waits_ms.entry(cause).or_default();
            all.extend(waits);
            all.sort_unstable();
        }
    }
}

/// Checks that all subscribers received all events, in order and with the same contents.
pub(super) async fn check_events(
    engine: &mut FaultEngine,
    watchers: &[EventSubscriber],
    doctor: &[RecordToFalsify],
    results: &mut RoundResults,
) {
    let known = engine.cluster.statuses().await.iter().map(|status| status.event_sequence).max();
    let Some(newest) = known else {
        let evidence = "no replica reported its last event sequence number".to_owned();
        return results.violations.push(Violation { rule: "events_unchecked", evidence });
    };
    for watcher in watchers {
        let seen = until("a subscriber has seen every event", EVENTS_MAX, || {
            std::future::ready((watcher.last() >= newest).then_some(()))
        });
        if seen.await.is_err() {
            let evidence = format!(
                "{} received {} of {newest} events within {EVENTS_MAX:?}",
                watcher.name(),
                watcher.last()
            );
            results.violations.push(Violation { rule: "events_missing", evidence });
        }
    }
    let mut seen: Vec<_> = watchers.iter().map(|watcher| (watcher.name(), watcher.seen())).collect();
    if doctor.contains(&RecordToFalsify::Events)
        && let Some((_, events)) = seen.first_mut()
    {
        events.remove(events.len() / 2);
    }
    results.events = seen.first().map_or(0, |(_, events)| events.len());
    let from_start: Vec<_> = watchers.iter().map(EventSubscriber::subscribed_from_start).collect();
    if let Err(fault) = verify_events(&seen, &from_start, newest) {
        results.violations.push(Violation { rule: "events", evidence: fault.to_string() });
    }
}

/// Checks the event streams. Only subscribers that started from the beginning must have received the first event.
fn verify_events(
    seen: &[(&str, Vec<ReceivedEvent>)],
    from_start: &[bool],
    newest: u64,
) -> Result<(), events::EventViolation> {
    let all = || seen.iter().map(|(name, events)| (*name, events.as_slice()));
    let whole: Vec<_> = all().zip(from_start).filter(|(_, from_start)| **from_start).collect();
    events::check_all(whole.into_iter().map(|(one, _)| one).collect::<Vec<_>>(), newest)?;
    events::check(all())
}

/// Checks that the calls on each invoice are linearizable, and reports idempotency and preimage violations.
pub(super) async fn check_history(
    clients: &ClientContext,
    doubles: &IdempotencyViolations,
    plan: &RoundPlan,
    results: &mut RoundResults,
) {
    for evidence in doubles.lock().drain(..) {
        results.violations.push(Violation { rule: "repeated_call_differs", evidence });
    }
    for evidence in clients.shown.lock().drain(..) {
        results.violations.push(Violation { rule: "preimage_shown_undecided", evidence });
    }
    let history = clients.history.clone();
    if plan.doctor.contains(&RecordToFalsify::History)
        && let Some(hash) = history.calls().into_keys().next()
    {
        history.invoke(hash, Action::Lookup).returned(Outcome::NotFound);
    }
    let (calls, unknown) = history.counts();
    results.history = (history.calls().len(), calls, unknown);
    let model = InvoiceModel { auto_settle: plan.auto_settle, known: false };
    // Checking a long history is slow, so run it on a blocking thread.
    judge(tokio::task::spawn_blocking(move || history.violations(&model)).await, results);
}

/// Records the result of the linearizability check. A check that did not complete counts as a violation.
fn judge<E: std::fmt::Display>(
    found: Result<Vec<(PaymentHash, NotLinearizable, Vec<InvoiceCall>)>, E>,
    results: &mut RoundResults,
) {
    match found {
        Ok(found) => {
            for (hash, stuck, calls) in found {
                let text = format_history(hash, stuck, &calls);
                let evidence = format!("invoice {hash}");
                results.violations.push(Violation { rule: "not_linearizable", evidence });
                results.histories.push(text);
            }
        }
        Err(error) => {
            results.violations.push(Violation { rule: "history_unchecked", evidence: error.to_string() });
        }
    }
}

/// Formats a non-linearizable history, ordered by invocation time.
fn format_history(hash: PaymentHash, stuck: NotLinearizable, calls: &[InvoiceCall]) -> String {
    let mut numbered: Vec<_> = calls.iter().enumerate().collect();
    numbered.sort_by_key(|(_, call)| call.invoked);
    let mut text = format!(
        "Invoice {hash}: not linearizable; the best ordering explains {} of {} calls.\n\
         Timestamps are logical and show only the order.\n",
        stuck.explained,
        calls.len()
    );
    for (number, call) in numbered {
        let (until, outcome) = match &call.returned {
            Some((returned, outcome)) => (format!("{returned}"), format!("{outcome:?}")),
            None => ("…".into(), "unknown".into()),
        };
        let mark = if number == stuck.call { "  <- does not fit" } else { "" };
        text.push_str(&format!("{:>8} – {until:<8} {:?}: {outcome}{mark}\n", call.invoked, call.action));
    }
    text
}

/// Reconciles the ledgers of payers, LND nodes and replicas at the end of the run.
pub(super) async fn reconcile(
    engine: &mut FaultEngine,
    world: &RunContext,
    verdict: &mut RunResults,
    falsify: bool,
) -> Result<()> {
    world.progress.say("Reconciling the ledgers of payers, LND nodes and replicas.");
    let mut payments = world.ledger.snapshot();
    let file = engine.cluster.dir().join("payments.json");
    std::fs::write(file, serde_json::to_vec(&payments)?)?;
    // The cluster learns that CLN has lost an HTLC on chain when CLN forgets the channel. Its simulator does so after 10 blocks.
    let _ = super::faults::mine(&engine.cluster.lnds, 10).await;
    let view = engine.cluster.take_books(&payments, REST_MAX).await?;
    let is_settled = |payment: &&mut crate::ledger::PaymentRecord| {
        payment.ends == [PaymentOutcome::Settled] && !payment.order.foreign
    };
    if falsify && let Some(payment) = payments.iter_mut().find(is_settled) {
        payment.parts.retain(|part| !matches!(part.end, Some(PartOutcome::Settled { .. })));
    }
    verdict.violations.extend(check(&payments, &view));
    let nodes: Vec<_> = engine.cluster.lnds.iter().map(|lnd| lnd.node).collect();
    let open = availability::open(&nodes, &engine.happened);
    let judged = judge_ways(&payments, &view.lnds, &open, TAKEN_WITHIN_MS);
    verdict.ways = judged.counts;
    let unexcused = judged.unexcused.into_iter();
    verdict.violations.extend(unexcused.map(|evidence| Violation { rule: "payers_shut_out", evidence }));
    verdict.violations.extend(engine.cluster.look_for_leaks().await?.violations);
    verdict.payments = world.ledger.totals();
    verdict.mixed_versions = engine.mixed_versions();
    verdict.faults.clone_from(&engine.happened);
    verdict.left_out_turns.clone_from(&engine.skipped);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_subscription_must_start_at_the_first_event() {
        let seen = |from: u64| -> Vec<ReceivedEvent> {
            (from..=5).map(|sequence| ReceivedEvent { sequence, what: sequence.to_string() }).collect()
        };
        let judge = |one, other| verify_events(&[("one", seen(1)), ("other", seen(2))], &[one, other], 5);
        assert_eq!(judge(true, false), Ok(()));
        assert!(matches!(judge(true, true), Err(events::EventViolation::Began { got: 2, .. })));
        assert!(matches!(
            verify_events(&[("one", seen(1)), ("other", seen(6))], &[true, true], 5),
            Err(events::EventViolation::Ended { last: 0, .. })
        ));
    }

    #[tokio::test]
    async fn a_panic_in_the_history_check_is_reported_as_a_violation() {
        let mut results = RoundResults::default();
        judge(Ok::<_, String>(Vec::new()), &mut results);
        assert!(results.violations.is_empty());
        let panicked =
            tokio::task::spawn_blocking(|| -> Vec<_> { panic!("deliberate panic in this test") }).await;
        judge(panicked, &mut results);
        assert_eq!(results.violations[0].rule, "history_unchecked");
        assert!(results.violations[0].evidence.contains("panic"), "{:?}", results.violations);
    }
}
