use super::comparison::{Comparison, LISTED_MAX};
use super::mismatch::mismatch;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{JournalGap, JournalStatus};
use mux_proto::mux::v1::BooksReport;
use mux_raft::consensus::Consensus as _;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::command::{ChainTip, Command, FinalOutcome, HtlcFinal, ProposedHtlc};
use mux_raft::machine::model::{FrontNodePolicy, InvoiceKind, InvoiceState, InvoiceTerms, Settings};
use mux_raft::machine::restore::receipt::{JournalRecord, Receipt};
use mux_raft::machine::{RequestId, State};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, JournalKey};

const NODE: NodePubkey = NodePubkey([2; 33]);
const START_MS: u64 = 1_700_000_000_000;
const HOUR_MS: u64 = 3_600_000;

fn key(seed: u8) -> JournalKey {
    ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])).journal().clone()
}

fn hash(id: u64) -> PaymentHash {
    PaymentHash(id.to_be_bytes().repeat(4).try_into().unwrap())
}

/// A state machine with one front node.
struct Books(LocalConsensus);

impl Books {
    fn new() -> Self {
        let books = Self(LocalConsensus::new(1, START_MS));
        let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        books.run(Command::raise_feature_level());
        books.run(Command::Configure(Settings { auto_settle: true, ..Settings::default() }));
        books.run(Command::PutFrontNode { node: NODE, alias: "alice".into(), policy });
        books.run(Command::AssignLink { node: NODE, replica: Some(1) });
        books.run(Command::LinkUp { node: NODE, replica: 1, stream: RequestId([1; 16]) });
        books.report_height(1_000);
        books
    }

    fn run(&self, command: Command) {
        self.0.commit(command, None);
    }

    fn report_height(&self, height: u32) {
        let tip = Some(ChainTip { height, hash: [1; 32], synced: true });
        self.run(Command::LinkReport { node: NODE, session: 1, tip, inactive_channels: Vec::new() });
    }

    fn decide(&self, id: u64) -> Receipt {
        let (amount_msat, expires_at_ms) = (Msat(1_000), START_MS + HOUR_MS);
        let proposed = ProposedHtlc {
            chan_id: 7,
            htlc_id: id,
            hash: hash(id),
            secret: PaymentSecret([1; 32]),
            terms: InvoiceTerms {
                kind: InvoiceKind::Stateless,
                amount_msat,
                expires_at_ms,
                min_final_cltv: 80,
                key_epoch: 0,
            },
            total_msat: amount_msat,
            outgoing_amount_msat: amount_msat,
            incoming_amount_msat: amount_msat,
            outgoing_expiry: 1_080,
            incoming_expiry: 1_160,
            auto_fail_height: 1_141,
            on_chain: false,
        };
        self.run(Command::OfferHtlcs { node: NODE, session: 1, offers: vec![proposed] });
        self.0.state().find_receipt(&hash(id)).unwrap().unwrap()
    }

    /// Returns the receipts of the decision and of the final state.
    fn pay(&self, id: u64) -> [Receipt; 2] {
        let decided = self.decide(id);
        let finals = vec![HtlcFinal { chan_id: 7, htlc_id: id, outcome: FinalOutcome::Settled }];
        self.run(Command::HtlcFinals { node: NODE, finals });
        [decided, self.0.state().find_receipt(&hash(id)).unwrap().unwrap()]
    }

    fn check(&self, receipts: &[Receipt]) -> BooksReport {
        self.check_with(receipts, &key(1), Vec::new(), 1)
    }

    fn check_with(
        &self,
        receipts: &[Receipt],
        sealer: &JournalKey,
        gaps: Vec<JournalGap>,
        from_ms: u64,
    ) -> BooksReport {
        let (cell, now_ms) = (self.0.state(), self.0.state().read(State::time_ms) + 1);
        let seal = |receipt: &Receipt| {
            sealer.seal(&NODE, &JournalRecord::Receipt(Box::new(receipt.clone())), &mut rand::rng())
        };
        let mut comparison = Comparison::new(key(1), from_ms..now_ms, now_ms);
        comparison.add_records(cell, NODE, &receipts.iter().map(seal).collect::<Vec<_>>()).unwrap();
        comparison.coverage(NODE).add_gaps(&JournalStatus { gaps, ..Default::default() }, from_ms, false);
        while comparison.add_payments(cell).unwrap() > 0 {}
        cell.read(|state| comparison.finish(state))
    }
}

/// Returns the kinds of the differences, and the number of gaps.
fn findings(report: &BooksReport) -> (Vec<&str>, usize) {
    (report.differences.iter().map(|difference| difference.kind.as_str()).collect(), report.gaps.len())
}

#[test]
fn superseded_receipts_and_payments_in_flight_are_not_reported_as_differences() {
    let books = Books::new();
    let ([decided, settled], [only_decided, _]) = (books.pay(1), books.pay(2));
    books.decide(3);
    let report = books.check(&[settled, decided, only_decided]);
    assert_eq!(findings(&report), (vec![], 0));
    assert_eq!((report.payments, report.in_flight, report.received_msat, report.receipts), (3, 1, 2_000, 3));
}

#[test]
fn a_missing_receipt_or_payment_is_reported_once_and_only_within_the_checked_period() {
    let (books, foreign) = (Books::new(), Books::new().pay(2));
    books.pay(1);
    assert_eq!(findings(&books.check(&foreign)), (vec!["missing_receipt", "missing_payment"], 0));
    books.0.advance(HOUR_MS);
    assert_eq!(findings(&books.check_with(&foreign, &key(1), Vec::new(), START_MS + 1)), (vec![], 0));
}

#[test]
fn each_changed_field_is_a_mismatch() {
    let books = Books::new();
    let [_, settled] = books.pay(1);
    let differs = |name: &str, change: fn(&mut Receipt)| {
        let mut changed = settled.clone();
        change(&mut changed);
        let report = books.check(&[changed, settled.clone()]);
        assert_eq!(findings(&report), (vec!["mismatch"], 0), "{name}");
        assert!(report.differences[0].detail.contains(name), "{report:?}");
    };
    differs("absent", |receipt| receipt.htlcs[0].key.htlc_id += 1);
    differs("1001 msat", |receipt| receipt.htlcs[0].outgoing_amount_msat.0 += 1);
    differs("number of parts", |receipt| receipt.htlcs.clear());
    differs("PARTIAL", |receipt| receipt.invoice.state = InvoiceState::Partial);
    differs("received amount", |receipt| receipt.invoice.received_msat.0 += 1);
    differs("add_index", |receipt| receipt.invoice.add_index += 1);
    differs("decision_index", |receipt| receipt.invoice.decision_index += 1);
    differs("settle_index", |receipt| receipt.invoice.settle_index += 1);
}

#[test]
fn only_a_later_restore_may_renumber_a_payment() {
    let (books, base) = (Books::new(), START_MS * 256);
    let [_, mut receipt] = books.pay(1);
    let mut found = books.0.state().find_invoice(&hash(1)).unwrap().unwrap();
    found.invoice.settle_index = 2;
    assert!(mismatch(&receipt, &found, base).is_some());
    found.invoice.settle_index = base + 1;
    assert_eq!(mismatch(&receipt, &found, base), None);
    receipt.origin.generation = base;
    assert!(mismatch(&receipt, &found, base).is_some());
}

#[test]
fn a_gap_or_an_undecryptable_record_excuses_only_missing_receipts_from_its_period() {
    let books = Books::new();
    let receipts = books.pay(1);
    assert_eq!(findings(&books.check_with(&receipts, &key(2), Vec::new(), 1)), (vec![], 1));
    for (from_ms, covered_after_ms, expected) in [
        (0, 0, (vec![], 1)),
        (0, START_MS, (vec![], 1)),
        (0, START_MS - 1, (vec!["missing_receipt"], 1)),
        (0, 1, (vec!["missing_receipt"], 0)),
        (START_MS + HOUR_MS, 0, (vec!["missing_receipt"], 0)),
    ] {
        let gap = JournalGap { kind: Kind::WriteFailed.into(), from_ms, to_ms: 0, covered_after_ms };
        assert_eq!(findings(&books.check_with(&[], &key(1), vec![gap], 1)), expected, "{gap:?}");
    }
}

#[test]
fn a_pruned_invoice_is_not_reported_as_a_difference_even_after_retention_is_disabled() {
    let books = Books::new();
    let receipts = books.pay(1);
    books.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    books.0.advance(100 * HOUR_MS);
    books.report_height(1_200);
    books.run(Command::Tick);
    for _ in 0..2 {
        let report = books.check(&receipts);
        assert_eq!((findings(&report), report.past_retention), ((vec![], 0), 2));
        books.run(Command::SetRetention { keep_finished_ms: None });
    }
}

#[test]
fn the_report_counts_every_payment_but_limits_the_differences() {
    let books = Books::new();
    (0..1_100).for_each(|id| drop(books.pay(id)));
    let report = books.check(&[]);
    assert_eq!(
        (report.payments, report.differences.len(), report.has_more_differences),
        (1_100, LISTED_MAX, true)
    );
}
