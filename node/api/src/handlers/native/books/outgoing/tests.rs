use super::*;
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::{HtlcAttempt, Route};
use mux_raft::consensus::Consensus as _;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::Command;
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::machine::sending::{
    AttemptRequest, AttemptTag, BudgetLimits, Failure, FailureReason, NewPayment, Outcome, PaymentOrder,
    SendingCommand, Success,
};
use mux_raft::types::{Msat, Preimage};

const NODE: NodePubkey = NodePubkey([2; 33]);
const TAG: AttemptTag = AttemptTag([1; 16]);
const BUDGET: u64 = 77;
const START_MS: u64 = 1_700_000_000_000;
const PERIOD: Range<u64> = START_MS..START_MS + 1_000;

fn preimage(id: u64) -> Preimage {
    Preimage(id.to_be_bytes().repeat(4).try_into().unwrap())
}

/// Returns the node's record of a payment of 1,000 msat, of which this much was settled with a fee of 3 msat.
fn record(id: u64, settled_msat: i64) -> Payment {
    let htlc = HtlcAttempt {
        status: HtlcStatus::Succeeded.into(),
        route: Some(Route { total_amt_msat: settled_msat + 3, ..Route::default() }),
        resolve_time_ns: START_MS.cast_signed() * 1_000_000,
        ..HtlcAttempt::default()
    };
    Payment {
        payment_hash: preimage(id).payment_hash().to_string(),
        status: PaymentStatus::Succeeded.into(),
        value_msat: 1_000,
        fee_msat: 3,
        htlcs: vec![htlc],
        ..Payment::default()
    }
}

/// A state machine with one paying node.
struct Books(LocalConsensus);

impl Books {
    fn new() -> Self {
        let books = Self(LocalConsensus::new(1, START_MS));
        let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        books.0.commit(Command::raise_feature_level(), None);
        books.0.commit(Command::PutFrontNode { node: NODE, alias: "alice".into(), policy }, None);
        let max = Msat(1 << 40);
        let limits =
            BudgetLimits { payment_max_msat: max, day_max_msat: max, fee_base_msat: max, fee_ppm: 0 };
        books.run(SendingCommand::SetBudget { root_key: BUDGET, name: "payouts".into(), limits });
        books
    }

    fn run(&self, command: SendingCommand) {
        self.0.commit(Command::Sending(Box::new(command)), None);
    }

    fn start(&self, id: u64) -> PaymentHash {
        let hash = preimage(id).payment_hash();
        let payment = NewPayment {
            hash,
            id: TAG,
            root_key: BUDGET,
            order: PaymentOrder::default(),
            amount_msat: Msat(1_000),
            fee_limit_msat: Msat(9),
            timeout_ms: 0,
        };
        let attempt =
            Ok(AttemptRequest { node: NODE, tag: TAG, expires_at_ms: 0, timeout_s: 0, fence_ms: 0 });
        self.run(SendingCommand::Start { payment, follows: 0, attempt });
        hash
    }

    fn pay(&self, id: u64, settled_msat: u64) {
        let paid =
            Success { preimage: preimage(id), fee_msat: Msat(3), htlcs: Vec::new(), is_foreign: false };
        let outcome = Outcome::Succeeded(paid);
        let end = SendingCommand::EndAttempt { hash: self.start(id), tag: TAG, outcome, next: None };
        let end = self.0.state().read(|state| state.attempt_end(end, Some(Msat(settled_msat)), None));
        self.0.commit(end, None);
    }

    /// Returns the report for a node with these records, and the number of lookups.
    fn check(&self, records: &[Payment]) -> (BooksReport, usize) {
        let (cell, mut comparison, mut lookups) = (self.0.state(), OutgoingComparison::new(PERIOD), 0);
        comparison.add_records(cell, NODE, records).unwrap();
        while comparison.add_payments(cell).unwrap() > 0 {
            while let Some((node, payment)) = comparison.next_unconfirmed() {
                let hash = payment.hash.to_string();
                comparison.add_lookup(node, &payment, records.iter().find(|one| one.payment_hash == hash));
                lookups += 1;
            }
        }
        let mut report = BooksReport::default();
        cell.read(|state| comparison.finish(state, &mut report));
        (report, lookups)
    }
}

#[test]
fn listed_payments_of_several_batches_are_confirmed_without_lookups() {
    let books = Books::new();
    (0..600).for_each(|id| books.pay(id, 400));
    books.start(600);
    books.0.advance(1_000);
    books.pay(601, 1_000);
    let records: Vec<_> = (0..=600).map(|id| record(id, 400)).collect();
    let (report, lookups) = books.check(&records);
    assert_eq!((report.differences, report.gaps, lookups), (vec![], vec![], 0));
    let totals = OutgoingBooks { payments: 600, sent_msat: 240_000, routing_fee_msat: 1_800 };
    assert_eq!(report.outgoing, Some(totals));
}

#[test]
fn a_payment_that_the_node_dates_outside_the_period_is_confirmed_by_a_lookup() {
    let (books, mut early) = (Books::new(), record(1, 1_000));
    books.pay(1, 1_000);
    early.htlcs[0].resolve_time_ns -= 1_000_000;
    let (report, lookups) = books.check(&[early]);
    assert_eq!((report.differences, lookups), (vec![], 1));
}

#[test]
fn a_record_that_differs_from_the_ledger_is_reported_once() {
    let books = Books::new();
    books.pay(1, 1_000);
    let outcome = Outcome::Failed(Failure::new(FailureReason::Resolved, String::new()));
    books.run(SendingCommand::Resolve { hash: books.start(2), tag: TAG, outcome });
    let whole = record(1, 1_000);
    let failed = Payment { status: PaymentStatus::Failed.into(), ..whole.clone() };
    for (records, kind, detail) in [
        (
            vec![record(1, 400)],
            "outgoing_mismatch",
            "sent 400 msat and a fee of 3 msat, but the ledger has 1000",
        ),
        (vec![failed], "outgoing_mismatch", "FAILED at the front node"),
        (vec![whole.clone(), record(2, 1_000)], "missing_outgoing", "FAILED in the cluster"),
        (vec![whole, record(3, 1_000)], "missing_outgoing", "no such payment"),
    ] {
        let (report, _) = books.check(&records);
        assert!(
            matches!(&report.differences[..], [only]
                if only.kind == kind && only.alias == "alice" && only.detail.contains(detail)),
            "{kind}: {report:?}"
        );
    }
}

#[test]
fn deleted_records_are_one_gap_and_hide_no_difference() {
    let books = Books::new();
    (1..=3).for_each(|id| books.pay(id, 1_000));
    let (report, _) = books.check(&[record(2, 400)]);
    assert!(
        matches!(&report.gaps[..], [only] if only.cause.contains("no record of 2 of them")),
        "{report:?}"
    );
    assert!(matches!(&report.differences[..], [only] if only.kind == "outgoing_mismatch"), "{report:?}");
}

#[test]
fn an_unreadable_node_is_a_gap_and_gets_no_lookups() {
    let (books, mut comparison) = (Books::new(), OutgoingComparison::new(PERIOD));
    books.pay(1, 1_000);
    comparison.add_gap(Some(NODE), "it is down");
    comparison.add_payments(books.0.state()).unwrap();
    assert_eq!(comparison.next_unconfirmed(), None);
    let mut report = BooksReport::default();
    books.0.state().read(|state| comparison.finish(state, &mut report));
    let gaps: Vec<_> = report.gaps.iter().map(|gap| (gap.alias.as_str(), gap.cause.as_str())).collect();
    assert_eq!(gaps, [("alice", "outgoing payments were not compared: it is down")]);
}
