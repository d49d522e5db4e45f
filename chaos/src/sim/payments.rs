//! Payers and applications. They are not under test, so they run on a separate host that never fails.
//!
//! Payers send HTLCs to the simulated LND nodes ([`super::lnd::SimPeer`]). Applications call the replicas' API over the
//! simulated network and switch replicas when one does not respond. Both record what they observe: the payment ledger,
//! the call history and the events that subscribers received.
//!
//! * `host`: the host that runs them.
//! * `kind`: the kinds of payments.
//! * `runner`: runs one payment, from its invoice to its resolution.
//! * `blinded`: the invoices for offers.
//! * `flood`: the HTLCs of jamming peers.
//! * `after_recovery`: the payments made after all faults have ended.
//! * `replica_views`: each replica's view of the invoices at the end of a run.
//! * `webhook`: the webhook receiver.

mod after_recovery;
mod blinded;
mod flood;
mod host;
mod kind;
mod replica_views;
mod runner;
mod webhook;

pub use blinded::BlindedIssuer;
pub use flood::{JUNK_MAX_MSAT, JammingAttack};
pub use host::PaymentsHost;
pub(super) use host::{channel, client};
pub use kind::PaymentKind;
pub use replica_views::ReplicaViews;
pub use webhook::RECEIVER;

use crate::check::events;
use crate::check::history::History;
use crate::check::invoice::InvoiceModel;
use crate::check::webhooks::InvoiceChanges;
use crate::ledger::Ledger;
use crate::nemesis::clients::watcher::EventSubscriber;
use crate::payer::Payer;
use crate::sim::swarm::PaymentsConfig;
use mux_raft::types::PaymentHash;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::watch;
use webhook::WebhookReceiver;

/// The state that payers and applications share with the simulation driver. Clones share the same state.
#[derive(Clone)]
pub struct PaymentWorkload {
    shared: Arc<PaymentsState>,
}

struct PaymentsState {
    plan: PaymentsConfig,
    seed: u64,
    unix_ms: Arc<AtomicU64>,
    ledger: Arc<Ledger>,
    history: History,
    known: Arc<Mutex<BTreeSet<PaymentHash>>>,
    over: watch::Sender<bool>,
    in_flight: AtomicUsize,
    watchers: Mutex<Vec<EventSubscriber>>,
    hook: WebhookReceiver,
    books: Mutex<Option<ReplicaViews>>,
    problems: Arc<Mutex<Vec<String>>>,
    /// The number of LND nodes through which a payment settled after the faults ended.
    fresh: AtomicUsize,
    /// The payer used during the fault phase, once it has been created.
    payer: Mutex<Option<Payer>>,
}

/// A guard that counts a payment as in flight until it is dropped.
struct InFlightGuard(PaymentWorkload);

impl InFlightGuard {
    fn begin(payments: &PaymentWorkload) -> Self {
        payments.shared.in_flight.fetch_add(1, Ordering::Relaxed);
        Self(payments.clone())
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.shared.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PaymentWorkload {
    /// Creates the state for a run with no payments yet.
    #[must_use]
    pub fn new(seed: u64, plan: PaymentsConfig) -> Self {
        let unix_ms = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&unix_ms);
        let ledger = Ledger::by_clock(Arc::new(move || clock.load(Ordering::Relaxed)));
        let over = watch::Sender::new(false);
        let shared = PaymentsState {
            plan,
            seed,
            unix_ms,
            ledger: Arc::new(ledger),
            history: History::default(),
            known: Arc::default(),
            in_flight: AtomicUsize::new(0),
            watchers: Mutex::default(),
            hook: WebhookReceiver::new(seed, over.subscribe()),
            over,
            books: Mutex::default(),
            problems: Arc::default(),
            fresh: AtomicUsize::new(0),
            payer: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sets the time used for ledger records.
    pub fn set_time(&self, unix_ms: u64) {
        self.shared.unix_ms.store(unix_ms, Ordering::Relaxed);
    }

    /// Stops starting new payments. Payments in flight continue.
    pub fn stop(&self) {
        self.shared.over.send_replace(true);
    }

    /// Returns the number of payments in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.shared.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the payment ledger.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.shared.ledger
    }

    /// Returns the number of calls in the history.
    #[must_use]
    pub fn calls(&self) -> u64 {
        u64::try_from(self.shared.history.counts().0).unwrap_or(u64::MAX)
    }

    /// Returns the sequence number of the last event that every subscriber has received.
    #[must_use]
    pub fn events_seen(&self) -> u64 {
        self.shared.watchers.lock().iter().map(EventSubscriber::last).min().unwrap_or(0)
    }

    /// Returns whether the webhook is registered with the cluster.
    #[must_use]
    pub fn has_webhook(&self) -> bool {
        self.shared.hook.is_registered()
    }

    /// Returns whether the webhook receiver got every required invoice change up to event `newest`, and no invalid
    /// delivery.
    #[must_use]
    pub fn told(&self, newest: u64) -> bool {
        self.shared.hook.faults(&self.changes(), newest).is_empty()
    }

    /// Returns the number of duplicate webhook deliveries.
    #[must_use]
    pub fn told_again(&self) -> u64 {
        self.shared.hook.repeated()
    }

    fn changes(&self) -> InvoiceChanges {
        let watchers = self.shared.watchers.lock();
        let changes = watchers.iter().flat_map(EventSubscriber::changes);
        changes.map(|change| (change.sequence, change)).collect()
    }

    /// Returns the violations that clients detected.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        self.shared.problems.lock().clone()
    }

    /// Checks the call history, webhook deliveries and events, and returns all violations. Every subscriber must have
    /// had time to receive all events up to `newest`.
    #[must_use]
    pub fn check(&self, newest: u64) -> Vec<String> {
        let mut found = self.problems();
        let model = InvoiceModel { auto_settle: self.shared.plan.auto_settle, known: false };
        for (hash, stuck, calls) in self.shared.history.violations(&model) {
            found.push(format!("not linearizable: invoice {hash}, {stuck:?}, {calls:?}"));
        }
        let told = self.shared.hook.faults(&self.changes(), newest);
        found.extend(told.iter().map(|fault| format!("webhook: {fault}")));
        let watchers = self.shared.watchers.lock();
        let seen: Vec<_> = watchers.iter().map(|watcher| (watcher.name(), watcher.seen())).collect();
        if let Err(fault) =
            events::check_all(seen.iter().map(|(name, events)| (*name, events.as_slice())), newest)
        {
            found.push(format!("events: {fault}"));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::events::ReceivedEvent;
    use crate::check::invoice::{Action, Outcome};
    use crate::sim::swarm::RunConfig;
    use mux_raft::machine::model::InvoiceState;

    fn seen(sequences: &[u64]) -> Vec<ReceivedEvent> {
        sequences
            .iter()
            .map(|sequence| ReceivedEvent { sequence: *sequence, what: format!("event {sequence}") })
            .collect()
    }

    #[test]
    fn impossible_histories_are_reported() {
        let payments = PaymentWorkload::new(1, RunConfig::draw(1).payments);
        let (history, hash) = (&payments.shared.history, PaymentHash([1; 32]));
        let now = |action, outcome| history.answered(hash, action, history.moment(), outcome);
        now(Action::Add, Outcome::Done);
        now(Action::Lookup, Outcome::Found(InvoiceState::Expired));
        assert_eq!(payments.check(0), Vec::<String>::new());
        now(Action::Lookup, Outcome::Found(InvoiceState::Open));
        let found = payments.check(0);
        assert!(matches!(found.as_slice(), [one] if one.starts_with("not linearizable")), "{found:?}");

        payments.shared.problems.lock().push("what a client noticed".into());
        assert_eq!(payments.check(0).len(), 2);
    }

    #[tokio::test]
    async fn missed_events_are_reported() {
        let payments = PaymentWorkload::new(1, RunConfig::draw(1).payments);
        payments.shared.watchers.lock().push(EventSubscriber::with_events("one", seen(&[1, 2, 3])));
        assert_eq!(payments.check(3), Vec::<String>::new());
        payments.shared.watchers.lock().push(EventSubscriber::with_events("two", seen(&[1, 3])));
        let found = payments.check(3);
        assert!(matches!(found.as_slice(), [one] if one.starts_with("events: two")), "{found:?}");
        payments.shared.watchers.lock().pop();
        assert_eq!(payments.check(4).len(), 1, "the subscribers missed the last event");
    }
}
