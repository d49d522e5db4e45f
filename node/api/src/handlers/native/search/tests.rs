//! Searches among invoices on disk.

use super::*;
use mux_raft::archive::{DiskArchives, OpenArchive as _};
use mux_raft::consensus::StateCell;
use mux_raft::machine::cluster::clock::Calendar;
use mux_raft::machine::command::{
    COMMAND_FORMAT, ChainTip, FinalOutcome, HtlcFinal, NewInvoice, ProposedHtlc,
};
use mux_raft::machine::model::{FrontNodePolicy, InvoiceKind, InvoiceTerms};
use mux_raft::machine::{Command, Envelope, LogPosition, RequestId, State};
use mux_raft::replica::FatalErrorLatch;
use mux_raft::testing::part;
use mux_raft::types::{Msat, NodePubkey, Scope};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const NODE: NodePubkey = NodePubkey([4; 33]);
const START_MS: u64 = 1_700_000_000_000;
const DAY_MS: u64 = 86_400_000;

/// Each invoice is paid when this many later ones exist.
const LAG: u64 = 3;

fn preimage(number: u64) -> Preimage {
    let mut bytes = [0xa4; 32];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    Preimage(bytes)
}

/// Returns the HTLC that pays an invoice. The amounts repeat after 1,000 invoices.
fn htlc(number: u64) -> ProposedHtlc {
    let (msat, model) = (Msat((number % 1_000 + 1) * 1_000), part(number));
    ProposedHtlc {
        hash: preimage(number).payment_hash(),
        terms: InvoiceTerms { kind: InvoiceKind::Stored, amount_msat: msat, ..model.terms },
        total_msat: msat,
        outgoing_amount_msat: msat,
        incoming_amount_msat: msat,
        ..model
    }
}

/// Creates and pays invoices at regular intervals, and reopens the archive. An invoice's number is its add index.
fn history(dir: &TempDir, per_day: u64, days: u64) -> StateCell {
    let open = || DiskArchives.open(dir.path(), &[7; 32], FatalErrorLatch::new()).unwrap();
    let (mut state, archive) = (State::default(), open());
    let mut run = |time_ms: u64, command: Command| {
        archive.wait_for_room().unwrap();
        let at = LogPosition { term: 1, index: state.applied().index + 1 };
        let entry = Envelope { format: COMMAND_FORMAT, time_ms, request_id: None, command };
        archive.append(state.apply(at, Some(&entry), &*archive).unwrap().archived).unwrap();
    };
    let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    run(START_MS, Command::raise_feature_level());
    run(START_MS, Command::PutFrontNode { node: NODE, alias: "a".into(), policy });
    run(START_MS, Command::AssignLink { node: NODE, replica: Some(1) });
    run(START_MS, Command::LinkUp { node: NODE, replica: 1, stream: RequestId([1; 16]) });
    for number in 1..=per_day * days {
        let time_ms = START_MS + (number - 1) * DAY_MS / per_day;
        let ProposedHtlc { hash, secret, terms, .. } = htlc(number);
        let (payment_request, description) = ("x".repeat(400), format!("Order {number}."));
        let invoice =
            NewInvoice { hash, secret, terms, payment_request, description, description_hash: None };
        run(time_ms, Command::AddInvoice(Box::new(invoice)));
        if number > LAG {
            let tip = Some(ChainTip { height: 1_000, hash: [0; 32], synced: true });
            let settled = HtlcFinal { chan_id: 7, htlc_id: number - LAG, outcome: FinalOutcome::Settled };
            run(time_ms, Command::LinkReport { node: NODE, session: 1, tip, inactive_channels: Vec::new() });
            run(time_ms, Command::OfferHtlcs { node: NODE, session: 1, offers: vec![htlc(number - LAG)] });
            run(time_ms, Command::HtlcFinals { node: NODE, finals: vec![settled] });
        }
    }
    archive.sync(state.books.archive_tip().next).unwrap();
    drop(archive);
    StateCell::new(state, open())
}

/// Returns the numbers of the invoices on all pages of a search.
fn search(cell: &StateCell, text: &str, amount_msat: u64, period: (u64, u64), limit: usize) -> Vec<u64> {
    let cell = cell.scoped(Scope::Cluster);
    let found = find_named(text, |hash| cell.find_invoice(hash)).unwrap().unwrap_or_else(|| {
        let filter = Filter::new(text, amount_msat, period.0, period.1, Calendar::default()).unwrap();
        let (mut found, mut cursor) = (Vec::new(), Some(Cursor::default()));
        while let Some(Cursor { index, .. }) = cursor {
            let (page, next) = scan_invoices(cell, filter.clone(), index, limit).unwrap();
            found.extend(page);
            cursor = next;
        }
        found
    });
    found.iter().map(|found| found.invoice.add_index).collect()
}

fn day(number: u64) -> (u64, u64) {
    (START_MS + number * DAY_MS, START_MS + (number + 1) * DAY_MS)
}

#[test]
fn a_period_has_the_invoices_that_were_created_or_paid_in_it_once() {
    let dir = TempDir::new().unwrap();
    let cell = history(&dir, 5, 4);
    for limit in [1, 2, 100] {
        assert_eq!(search(&cell, "", 0, day(0), limit), [5, 4, 3, 2, 1]);
        assert_eq!(search(&cell, "", 0, day(2), limit), [15, 14, 13, 12, 11, 10, 9, 8]);
        assert_eq!(search(&cell, "", 0, (0, day(0).1), limit), [5, 4, 3, 2, 1]);
        assert_eq!(search(&cell, "order 1", 0, (day(3).0, 0), limit), [19, 18, 17, 16, 15, 14, 13]);
    }
    assert!(search(&cell, "", 0, (0, START_MS), 9).is_empty() && search(&cell, "", 0, day(9), 9).is_empty());
    assert_eq!(search(&cell, "", 10_000, day(2), 9), [9]);
    assert!(
        search(&cell, "", 10_001, day(2), 9).is_empty() && search(&cell, "", 10_000, day(3), 9).is_empty()
    );
    assert_eq!(search(&cell, &hex::encode(preimage(2).0), 7, day(3), 9), [2]);
}

#[test]
fn only_an_unmistakable_identifier_ends_the_search_without_a_match() {
    let is_final = |text: &str| find_named(text, |_| Ok(None::<()>)).unwrap().is_some();
    let letters = "A".repeat(43);
    assert!(is_final(&"ab".repeat(32)) && is_final(&format!("{letters}=")) && !is_final(&letters));
}

#[test]
#[ignore = "a measurement, which docs/internals-benchmarks.md describes"]
fn a_search_among_a_million_invoices_takes_at_most_two_seconds() {
    const PER_DAY: u64 = 10_000;
    let dir = TempDir::new().unwrap();
    let cell = history(&dir, PER_DAY, 100);
    let measure = |name: &str, text: &str, amount_msat, period, matches| {
        let began = Instant::now();
        assert_eq!(search(&cell, text, amount_msat, period, 25).len(), matches, "{name}");
        let took = began.elapsed();
        println!("{name}: {took:?}");
        assert!(took <= Duration::from_secs(2), "{name}");
    };
    measure("a hash", &preimage(7).payment_hash().to_string(), 0, (0, 0), 1);
    measure("a preimage", &hex::encode(preimage(500_000).0), 0, (0, 0), 1);
    measure("an unknown hash", &"ab".repeat(32), 0, (0, 0), 0);
    for number in [0, 50, 99] {
        measure(&format!("an amount on day {number}"), "", 500_000, day(number), 10);
    }
}
