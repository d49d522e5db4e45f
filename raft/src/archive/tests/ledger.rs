//! Statements from the ledger's pages on disk.

use crate::archive::{Archive as _, DiskArchive};
use crate::consensus::StateCell;
use crate::latch::FatalErrorLatch;
use crate::machine::applications::ApplicationCommand;
use crate::machine::command::{COMMAND_FORMAT, ChainTip, FinalOutcome, HtlcFinal, ProposedHtlc};
use crate::machine::model::{FrontNodePolicy, InvoiceTerms};
use crate::machine::{Command, Envelope, LogPosition, RequestId, State};
use crate::testing::{hash, part};
use crate::types::{ApplicationId, Msat, NodePubkey, Scope};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const NODE: NodePubkey = NodePubkey([4; 33]);
const START_MS: u64 = 1_700_000_000_000;
const MONTH_MS: u64 = 30 * 86_400_000;
const APPLICATIONS: u32 = 20;

/// Each payment has this many parts, and therefore rows. It needs all of them to reach 1000 msat.
const PARTS: u64 = 16;
const PART_MSAT: u64 = 63;

fn open(dir: &TempDir) -> DiskArchive {
    DiskArchive::open(dir.path(), &[7; 32], FatalErrorLatch::new()).unwrap()
}

fn set_up() -> Vec<Command> {
    let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    let mut commands = vec![
        Command::raise_feature_level(),
        Command::PutFrontNode { node: NODE, alias: "a".into(), policy },
        Command::AssignLink { node: NODE, replica: Some(1) },
        Command::LinkUp { node: NODE, replica: 1, stream: RequestId([1; 16]) },
    ];
    for id in (1..=APPLICATIONS).filter_map(ApplicationId::new) {
        let add =
            ApplicationCommand::Add { id, name: format!("app{}", id.get()), settings: Default::default() };
        commands.push(Command::Application(Box::new(add)));
    }
    commands
}

fn payment(number: u64) -> Vec<Command> {
    let owner = u32::try_from(number).unwrap() % APPLICATIONS + 1;
    let proposed = |htlc_id| {
        let msat = Msat(PART_MSAT);
        let mut htlc = ProposedHtlc {
            hash: hash(number),
            outgoing_amount_msat: msat,
            incoming_amount_msat: msat,
            ..part(htlc_id)
        };
        htlc.terms.key_epoch = InvoiceTerms::OWNED;
        htlc.secret.0[InvoiceTerms::OWNER_BYTES].copy_from_slice(&owner.to_be_bytes());
        htlc
    };
    let settled = |htlc_id| HtlcFinal { chan_id: 7, htlc_id, outcome: FinalOutcome::Settled };
    let (ids, tip) =
        (number * PARTS..(number + 1) * PARTS, ChainTip { height: 1_000, hash: [0; 32], synced: true });
    vec![
        Command::LinkReport { node: NODE, session: 1, tip: Some(tip), inactive_channels: Vec::new() },
        Command::OfferHtlcs { node: NODE, session: 1, offers: ids.clone().map(proposed).collect() },
        Command::HtlcFinals { node: NODE, finals: ids.map(settled).collect() },
    ]
}

/// Fills twelve months, and returns how long the slowest month's statement takes after a restart.
fn slowest_statement(payments_per_month: u64) -> Duration {
    let dir = TempDir::new().unwrap();
    let (mut state, archive) = (State::default(), open(&dir));
    let mut run = |time_ms: u64, commands: Vec<Command>| {
        archive.wait_for_room().unwrap();
        for command in commands {
            let at = LogPosition { term: 1, index: state.applied().index + 1 };
            let entry = Envelope { format: COMMAND_FORMAT, time_ms, request_id: None, command };
            archive.append(state.apply(at, Some(&entry), &archive).unwrap().archived).unwrap();
        }
    };
    run(START_MS, set_up());
    for number in 0..12 * payments_per_month {
        run(START_MS + number * MONTH_MS / payments_per_month, payment(number));
    }
    archive.sync(state.books.archive_tip().next).unwrap();
    drop(archive);

    let cell = StateCell::new(state, Arc::new(open(&dir)));
    let statement = |month: u64| {
        let (began, start_ms) = (Instant::now(), START_MS + month * MONTH_MS);
        let ledger = cell.scoped(Scope::Cluster).ledger().unwrap();
        let received = |period: Range<u64>| -> u64 {
            ledger.totals(&period).unwrap().0.values().map(|sums| sums.received_msat).sum()
        };
        let monthly_msat = payments_per_month * PARTS * PART_MSAT;
        assert_eq!(received(0..start_ms), month * monthly_msat, "before month {month}");
        assert_eq!(received(start_ms..start_ms + MONTH_MS), monthly_msat, "in month {month}");
        began.elapsed()
    };
    (0..12).rev().map(statement).max().unwrap()
}

#[test]
fn each_months_totals_are_read_from_disk_after_a_restart() {
    slowest_statement(7);
}

#[test]
#[ignore = "a measurement, which docs/internals-benchmarks.md describes"]
fn a_months_statement_among_a_million_rows_takes_at_most_two_seconds() {
    let payments_per_month = 1_000_000_u64.div_ceil(12 * PARTS);
    let slowest = slowest_statement(payments_per_month);
    println!("{} rows: the slowest month took {slowest:?}", 12 * PARTS * payments_per_month);
    assert!(slowest <= Duration::from_secs(2));
}
