//! Property tests over random histories. The invariants hold after every entry, two replicas agree, snapshots do not
//! change the state, and a naive reference model reaches the same decisions and invoice states.

#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "machine_properties/actions.rs"]
mod actions;
#[path = "machine_properties/invariants.rs"]
mod invariants;
#[path = "machine_properties/reference.rs"]
mod reference;
#[path = "machine_properties/state_view.rs"]
mod state_view;
#[path = "machine_support/mod.rs"]
mod support;

use actions::{Entry, ScenarioGenerator, ScenarioStep};
use invariants::InvariantChecker;
use mux_raft::archive::{Archive as _, InvoiceOrder};
use mux_raft::machine::command::{Command, Envelope};
use mux_raft::machine::model::{InvoiceState, Verdict};
use mux_raft::machine::{ApplyOutcome, LogPosition, State};
use mux_raft::types::CircuitKey;
use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use reference::ReferenceModel;
use state_view::StateView;
use std::collections::BTreeMap;

/// The number of histories per run. `PROPTEST_CASES` overrides it.
const CASES: u32 = 200;

/// Two replicas, the reference model and the invariant checker, which all process the same entries.
struct History {
    outside: ScenarioGenerator,
    state: StateView,
    /// A second replica with its own archive, which is restored from snapshots along the way.
    twin: StateView,
    reference: ReferenceModel,
    witness: InvariantChecker,
    /// The number of replayed HTLCs whose decision was only in the archive.
    from_archive: u64,
}

impl History {
    fn new() -> Self {
        let (outside, entries) = ScenarioGenerator::new();
        let mut history = Self {
            outside,
            state: StateView::default(),
            twin: StateView::default(),
            reference: ReferenceModel::new(),
            witness: InvariantChecker::default(),
            from_archive: 0,
        };
        entries.into_iter().for_each(|entry| history.apply(entry));
        history
    }

    fn run(&mut self, action: &ScenarioStep) {
        if matches!(action, ScenarioStep::Snapshot) {
            self.twin.state = State::decode_snapshot(&self.twin.encode_snapshot()).unwrap();
            self.twin.archive.check(self.twin.books.archive_tip()).unwrap();
        }
        for entry in self.outside.entries(action, &self.state) {
            self.apply(entry);
        }
    }

    fn apply(&mut self, entry: Entry) {
        let at = LogPosition { term: self.outside.term, index: self.state.applied().index + 1 };
        let time_ms = self.outside.time_ms;
        let envelope = entry.map(|command| {
            let format = command.level().max(self.state.feature_level());
            Envelope { format, time_ms, request_id: None, command }
        });
        let before = self.state.clone();
        self.from_archive +=
            u64::from(envelope.as_ref().is_some_and(|envelope| asks_archive(&before, envelope)));
        let applied = apply(&mut self.state, at, envelope.as_ref());
        assert_eq!(apply(&mut self.twin, at, envelope.as_ref()), applied, "replicas answer differently");
        assert_eq!(self.twin.state, self.state.state, "replicas differ");
        assert_eq!(self.state.chain_hash(), self.twin.chain_hash());
        self.witness.check(&before, &self.state);
        if at.index.is_multiple_of(4) {
            let restored = State::decode_snapshot(&self.state.encode_snapshot()).unwrap();
            assert_eq!(restored, self.state.state, "rebuilt indexes differ from those kept");
        }
        let command = envelope.as_ref().map(|envelope| (envelope.time_ms, &envelope.command));
        self.reference.apply(at.term, command);
        self.compare(envelope.as_ref());
    }

    fn compare(&self, envelope: Option<&Envelope>) {
        let after = || format!("after {envelope:?}");
        for bill in &self.reference.invoices {
            let invoice = self.state.invoice(&bill.hash).unwrap();
            // Only ticks expire archived unpaid invoices, so their expiry may lag by a few entries.
            let rests = self.state.state.receiving.invoice(&bill.hash).is_none()
                && invoice.state == InvoiceState::Open;
            let is_over = rests && invoice.terms.expires_at_ms <= self.state.time_ms();
            let state = if is_over { InvoiceState::Expired } else { invoice.state };
            let ours = (state, invoice.attempt, u128::from(invoice.received_msat.0));
            assert_eq!(ours, (bill.state, bill.attempt, bill.received), "{}", after());
        }
        let total: u64 = self.state.invoice_counts().values().sum();
        assert_eq!(total, self.reference.invoices.len() as u64);
        let ours: BTreeMap<_, _> =
            self.state.htlcs().into_iter().map(|(key, htlc)| (key, htlc.verdict)).collect();
        let theirs: BTreeMap<_, _> =
            self.reference.parts.iter().map(|part| (part.key, part.verdict)).collect();
        assert_eq!(ours, theirs, "{}", after());
        let decided = self.state.invoices(InvoiceOrder::Decided);
        let decided: Vec<_> = decided.iter().map(|invoice| invoice.hash).collect();
        assert_eq!(decided, self.reference.decisions);
    }
}

/// Returns whether the entry replays an HTLC whose decision is only in the archive.
fn asks_archive(seen: &StateView, envelope: &Envelope) -> bool {
    let Command::OfferHtlcs { node, offers: htlcs, .. } = &envelope.command else { return false };
    htlcs.iter().any(|proposed| {
        let key = CircuitKey { node: *node, chan_id: proposed.chan_id, htlc_id: proposed.htlc_id };
        seen.state.receiving.htlc(&key).is_none() && seen.htlc(&key).is_some()
    })
}

/// Applies an entry, and appends the records that it produces to the archive.
fn apply(seen: &mut StateView, at: LogPosition, envelope: Option<&Envelope>) -> ApplyOutcome {
    let applied = seen.state.apply(at, envelope, seen.archive.as_ref()).unwrap();
    seen.archive.append(applied.archived.clone()).unwrap();
    applied
}

/// Counts of outcomes over all cases, to check that the histories exercise the rules.
#[derive(Default)]
struct Coverage {
    decisions: u64,
    settled: u64,
    partial: u64,
    retried: u64,
    archived: u64,
    from_archive: u64,
    failed: BTreeMap<String, u64>,
}

impl Coverage {
    fn add(&mut self, history: &History) {
        let witness = &history.witness;
        self.decisions += witness.decisions;
        self.settled += witness.settled;
        self.partial += witness.partial;
        self.retried += u64::from(witness.attempts > 1);
        self.archived += history.state.books.archive_tip().next;
        self.from_archive += history.from_archive;
        for part in &history.reference.parts {
            if let Some(Verdict::Fail(reason)) = part.verdict {
                let name = format!("{reason:?}");
                let name = name.split("cause: ").last().unwrap_or(&name).to_owned();
                *self.failed.entry(name).or_default() += 1;
            }
        }
    }
}

/// Runs `cases` random histories. Each raises the feature level before the action that `raise_at` selects, if any.
fn run_histories(cases: u32, raise_at: impl Strategy<Value = Option<usize>>, coverage: &Mutex<Coverage>) {
    let config = Config { cases, max_shrink_iters: 4000, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&(raise_at, actions::actions()), |(raise_at, actions)| {
        let mut history = History::new();
        for (at, action) in actions.iter().enumerate() {
            if raise_at == Some(at) {
                history.apply(Some(Command::raise_feature_level()));
            }
            history.run(action);
        }
        coverage.lock().add(&history);
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
}

#[test]
fn invariants_hold_in_random_histories() {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|text| text.parse().ok()).unwrap_or(CASES);
    let coverage = Mutex::new(Coverage::default());
    // Half of the histories stay at level 1. The others raise the level, mostly after several invoices have finished.
    std::thread::scope(|scope| {
        scope.spawn(|| run_histories(cases / 2, Just(None), &coverage));
        run_histories(cases.div_ceil(2), (0..60_usize).prop_map(Some), &coverage);
    });
    let coverage = coverage.into_inner();
    println!(
        "decisions {}, settled {}, partial {}, retried {}, archived {}, replayed from the archive {}, failed {:?}",
        coverage.decisions,
        coverage.settled,
        coverage.partial,
        coverage.retried,
        coverage.archived,
        coverage.from_archive,
        coverage.failed
    );
    let enough = u64::from(cases) / 10;
    for (what, count) in [
        ("decisions", coverage.decisions),
        ("settled", coverage.settled),
        ("partial", coverage.partial),
        ("retried", coverage.retried),
        ("archived", coverage.archived),
    ] {
        assert!(count >= enough, "too few {what}: {count}");
    }
    assert!(coverage.failed.len() >= 12, "too few kinds of failure: {:?}", coverage.failed);
}
