//! The ledger's rows, and the totals of past periods.

use super::applications::shared_cluster;
use super::*;
use mux_raft::archive::Archive as _;
use mux_raft::consensus::StateCell;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::books::ledger::{LedgerRow, RowKind, Totals};
use mux_raft::machine::cluster::clock::ClockCommand;
use mux_raft::machine::restore::Takeover;
use mux_raft::machine::sending::*;
use std::ops::Range;

const HOUR_MS: u64 = 3_600_000;
const BUDGET: u64 = 77;
const TAG: AttemptTag = AttemptTag([1; 16]);
const ALWAYS: Range<u64> = 0..u64::MAX;

pub(crate) fn totals(world: &MachineHarness, scope: Scope, period: &Range<u64>) -> Totals {
    let cell = StateCell::new(world.state.clone(), world.archive.clone());
    cell.scoped(scope).ledger().unwrap().totals(period).unwrap()
}

pub(crate) fn net_msat(world: &MachineHarness, period: &Range<u64>) -> i64 {
    totals(world, Scope::Cluster, period).0.values().map(|sums| sums.net_msat()).sum()
}

fn rows(world: &MachineHarness) -> Vec<LedgerRow> {
    let cell = StateCell::new(world.state.clone(), world.archive.clone());
    let (ledger, mut rows) = (cell.scoped(Scope::Cluster).ledger().unwrap(), Vec::new());
    while (rows.len() as u64) < ledger.row_count() {
        rows.extend(ledger.rows_from(rows.len() as u64).unwrap());
    }
    [rows, ledger.loose_rows(&ALWAYS)].concat()
}

fn with_budget(feature_level: u16) -> MachineHarness {
    let mut world = MachineHarness::auto(2).at_level(feature_level);
    (1..=2).for_each(|number| world.manage(add_application(number)));
    let max = Msat(1 << 40);
    let limits =
        BudgetLimits { payment_max_msat: max, day_max_msat: max, fee_base_msat: Msat(9), fee_ppm: 0 };
    sending(&mut world, SendingCommand::SetBudget { root_key: BUDGET, name: "payouts".into(), limits });
    world
}

fn sending(world: &mut MachineHarness, command: SendingCommand) {
    assert_eq!(world.run(Command::Sending(Box::new(command))), Reply::Done);
}

/// Starts a payment of 500 msat, and returns the command that ends it with a fee of 3 msat.
fn begin_sending(world: &mut MachineHarness, preimage: Preimage, payment_request: &str) -> SendingCommand {
    let hash = preimage.payment_hash();
    let payment = NewPayment {
        hash,
        id: TAG,
        root_key: BUDGET,
        order: PaymentOrder { payment_request: payment_request.into(), options: Vec::new() },
        amount_msat: Msat(500),
        fee_limit_msat: Msat(9),
        timeout_ms: 0,
    };
    let attempt = Ok(AttemptRequest { node: node(2), tag: TAG, expires_at_ms: 0, timeout_s: 0, fence_ms: 0 });
    sending(world, SendingCommand::Start { payment, follows: 0, attempt });
    let outcome =
        Outcome::Succeeded(Success { preimage, fee_msat: Msat(3), htlcs: Vec::new(), is_foreign: false });
    SendingCommand::EndAttempt { hash, tag: TAG, outcome, next: None }
}

/// Receives 1000 msat and a hint fee of 7 msat.
fn receive(world: &mut MachineHarness, owner: u8, number: u64) {
    let hash = mux_raft::testing::hash(number);
    let htlc = ProposedHtlc { hash, incoming_amount_msat: Msat(1007), ..whole_htlc(1, number) };
    assert_eq!(world.judge(1, owned_htlc(owner, htlc)), Verdict::Settle);
    world.end(1, number, FinalOutcome::Settled);
}

/// Receives a payment in each millisecond from `NOW` on, and sends one in every third. Some of the events are archived.
fn busy_cluster(feature_level: u16) -> MachineHarness {
    let mut world = with_budget(feature_level);
    for number in 0..1_200_u64 {
        receive(&mut world, 1 + u8::from(number % 2 == 1), number);
        if number.is_multiple_of(3) {
            let preimage = Preimage(number.to_be_bytes().repeat(4).try_into().unwrap());
            let end = begin_sending(&mut world, preimage, "lnbc2");
            sending(&mut world, end);
        }
        world.time_ms += 1;
    }
    assert!(world.state.receiving.first_event_in_memory() > 1);
    world
}

/// Lets a retention period of an hour pass three times.
fn age(world: &mut MachineHarness) {
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    for _ in 0..3 {
        world.time_ms += 3 * HOUR_MS;
        world.blocks(EXPIRY + 1);
        world.run(Command::Tick);
        while world.state.has_backlog() {
            world.run(Command::Tick);
        }
    }
    assert!(world.state.invoice_counts().is_empty());
}

fn prune(world: &mut MachineHarness) {
    age(world);
    world.archive.forget(world.state.books.archive_tip()).unwrap();
}

#[test]
fn rows_and_totals_stay_the_same_through_retention_and_the_removal_of_an_application() {
    let mut world = busy_cluster(level::SINCE.ledger);
    let (before, period) = (rows(&world), NOW + 300..NOW + 900);
    let own = totals(&world, scope_of(1), &period);
    assert_eq!(own.0.keys().collect::<Vec<_>>(), [&(Some(app(1)), Some(node(1)))]);
    assert!(own.0.values().all(|sums| (sums.received_msat, sums.hint_fee_msat) == (300_000, 2_100)));

    world.manage(ApplicationCommand::Remove { id: app(1) });
    prune(&mut world);
    assert!(rows(&world) == before);
    assert_eq!(totals(&world, scope_of(1), &period), own);
    assert_eq!(net_msat(&world, &period), 600 * 1_007 - 200 * 503);
    world.assert_snapshot_is_complete();
}

#[test]
fn an_upgrade_books_all_earlier_payments_before_retention_removes_any() {
    let mut world = busy_cluster(level::SINCE.applications);
    assert!(world.state.ledger().is_none());
    world = world.at_level(level::SINCE.ledger);
    world.run(Command::Tick);
    assert!(world.state.ledger().is_none() && world.state.has_backlog());
    world.assert_snapshot_is_complete();

    receive(&mut world, 1, 1_200);
    prune(&mut world);
    let mut expected = busy_cluster(level::SINCE.ledger);
    receive(&mut expected, 1, 1_200);
    assert!(rows(&world) == rows(&expected));
    assert_eq!(world.state.ledger().unwrap().pruned_until_ms(Scope::Cluster), None);
}

#[test]
fn a_replica_whose_archive_is_ahead_books_the_same_backlog() {
    let mut world = busy_cluster(level::SINCE.applications);
    let end = begin_sending(&mut world, preimage(1), "lnbc2");
    world = world.at_level(level::SINCE.ledger);
    let (mut behind, applied) = (world.state.clone(), world.log.len());
    world.run(Command::Tick);
    sending(&mut world, end);
    age(&mut world);
    for (at, entry) in &world.log[applied..] {
        world.archive.append(behind.apply(*at, entry.as_ref(), &*world.archive).unwrap().archived).unwrap();
    }
    assert!(behind == world.state);
}

#[test]
fn an_invoice_that_was_pruned_before_the_upgrade_keeps_its_amount_and_owner_and_is_reported() {
    let mut world = with_budget(level::SINCE.applications);
    receive(&mut world, 1, 1);
    prune(&mut world);
    world = world.at_level(level::SINCE.ledger);
    world.run(Command::Tick);
    assert_eq!(totals(&world, scope_of(1), &(NOW..NOW + 1)).0[&(Some(app(1)), None)].received_msat, 1_000);
    let ledger = world.state.ledger().unwrap();
    let scopes = [Scope::Cluster, scope_of(1), scope_of(2)];
    assert_eq!(scopes.map(|scope| ledger.pruned_until_ms(scope)), [Some(NOW), Some(NOW), None]);
}

#[test]
fn both_sides_of_a_payment_to_the_cluster_are_marked_but_those_of_a_swap_are_not() {
    for (request, is_sent_first) in [("lnbc1", true), ("lnbc1", false), ("lnbc2", true), ("lnbc2", false)] {
        let mut world = with_budget(level::SINCE.ledger);
        world.add(1, InvoiceKind::Hold, 1000);
        let end = begin_sending(&mut world, preimage(1), request);
        world.hold(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 1)));
        world.settle_with(1, None, Some(preimage(1)), false);
        if is_sent_first {
            sending(&mut world, end.clone());
        }
        world.end(1, 1, FinalOutcome::Settled);
        sending(&mut world, end);
        let marks: Vec<_> = rows(&world).iter().map(|row| row.is_internal).collect();
        assert_eq!(marks, [request == "lnbc1"; 2], "{request} {is_sent_first}");
    }
}

#[test]
fn an_invoice_that_an_outsider_pays_is_not_internal_once_the_clusters_own_payment_has_failed() {
    let mut world = with_budget(level::SINCE.ledger);
    begin_sending(&mut world, preimage(1), "lnbc1");
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    world.end(1, 1, FinalOutcome::Settled);
    let outcome = Outcome::Failed(Failure::new(FailureReason::IncorrectDetails, String::new()));
    sending(&mut world, SendingCommand::EndAttempt { hash: hash(1), tag: TAG, outcome, next: None });
    assert_eq!(Vec::from_iter(rows(&world).iter().map(|row| row.is_internal)), [false]);
}

#[test]
fn a_payment_that_a_reconciliation_ends_has_its_nodes_time_between_the_first_backup_and_the_present() {
    for (settled_ms, expected_ms) in [(NOW + 5, NOW + 5), (NOW - 5, NOW), (u64::MAX, NOW + HOUR_MS)] {
        let mut world = with_budget(level::SINCE.ledger);
        let end = begin_sending(&mut world, preimage(1), "lnbc2");
        restore(&mut world);
        world.state.begin_lineage(Takeover::default());
        restore(&mut world);
        // A second replica reports the end too.
        for settled_ms in [settled_ms, NOW + 9] {
            let command = world.state.attempt_end(end.clone(), None, Some(settled_ms));
            assert_eq!(world.run(command), Reply::Done);
        }
        assert_eq!(net_msat(&world, &(expected_ms..expected_ms + 1)), -503);
        assert_eq!(world.state.books.recovered_payment_ms(&hash(1)), Some(expected_ms));
    }
}

#[test]
fn a_payment_that_ends_after_the_reconciliation_changes_no_earlier_period() {
    let mut world = with_budget(level::SINCE.ledger);
    let end = begin_sending(&mut world, preimage(1), "lnbc2");
    restore(&mut world);
    let delayed = world.state.attempt_end(end, None, Some(NOW + 5));
    sending(&mut world, SendingCommand::Reconcile);
    assert_eq!(world.run(delayed), Reply::Done);
    assert_eq!([0..world.time_ms, ALWAYS].map(|period| net_msat(&world, &period)), [0, -503]);
}

#[test]
fn an_on_chain_claim_is_marked_and_belongs_to_the_period_in_which_it_became_final() {
    let mut world = raised(1);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    world.pass(1_000);
    world.propose(1, on_chain(whole_htlc(1, 1)));
    world.end(1, 1, FinalOutcome::Settled);
    let found: Vec<_> = rows(&world).iter().map(|row| (row.is_on_chain, row.time_ms)).collect();
    assert_eq!(found, [(true, NOW + 1_000)]);
}

#[test]
fn a_settled_part_of_a_hold_invoice_that_is_canceled_later_leaves_the_earlier_period_unchanged() {
    let mut world = shared_cluster();
    world.add_owned(1, 1, InvoiceKind::Hold);
    world.hold(1, owned_htlc(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 1))));
    world.end(1, 1, FinalOutcome::Settled);
    world.pass(1_000);
    world.cancel(1, CancelScope::Invoice);
    let found: Vec<_> = rows(&world).iter().map(|row| (row.kind, row.owner)).collect();
    assert_eq!(found, [(RowKind::Unexpected, Some(app(1)))]);
    assert_eq!([0..NOW + 1_000, ALWAYS].map(|period| net_msat(&world, &period)), [0, 1_000]);
}

#[test]
fn totals_follow_the_dates_after_a_correction_of_the_time() {
    let mut world = with_budget(level::SINCE.ledger);
    receive(&mut world, 1, 1);
    world.run(Command::Clock(ClockCommand::Confirm { date_ms: NOW - HOUR_MS }));
    (2..=3).for_each(|number| receive(&mut world, 1, number));
    assert_eq!([0..NOW, NOW..NOW + 1].map(|period| net_msat(&world, &period)), [2_014, 1_007]);
}
