//! Outgoing payments and their budgets.

mod internal;
mod isolation;
mod keys;

use super::*;
use mux_raft::archive::{InvoiceOrder, InvoicePage, RecordState, Selection};
use mux_raft::consensus::StateCell;
use mux_raft::machine::sending::*;
use mux_raft::types::Scope;

const SHOP: u64 = 77;
const HOUR_MS: u64 = 3_600_000;
const LIMITS: BudgetLimits = BudgetLimits {
    payment_max_msat: Msat(5_000),
    day_max_msat: Msat(10_000),
    fee_base_msat: Msat(100),
    fee_ppm: 0,
};

fn tag(number: u8) -> AttemptTag {
    AttemptTag([number; 16])
}

fn request(node_number: u8, tag_number: u8) -> AttemptRequest {
    AttemptRequest {
        node: node(node_number),
        tag: tag(tag_number),
        expires_at_ms: NOW,
        timeout_s: 60,
        fence_ms: NOW + 80_000,
    }
}

fn new(invoice: u8, tag_number: u8, amount_msat: u64) -> NewPayment {
    NewPayment {
        hash: hash(invoice),
        id: tag(tag_number),
        root_key: SHOP,
        order: PaymentOrder { payment_request: "lnbc1".into(), options: vec![1] },
        amount_msat: Msat(amount_msat),
        fee_limit_msat: Msat(1_000),
        timeout_ms: 60_000,
    }
}

fn start(invoice: u8, tag_number: u8, amount_msat: u64, follows: u64) -> SendingCommand {
    SendingCommand::Start {
        payment: new(invoice, tag_number, amount_msat),
        follows,
        attempt: Ok(request(1, tag_number)),
    }
}

fn paid(invoice: u8) -> Outcome {
    Outcome::Succeeded(Success {
        preimage: preimage(invoice),
        fee_msat: Msat(10),
        htlcs: vec![1],
        is_foreign: false,
    })
}

fn no_route() -> Outcome {
    Outcome::Failed(Failure::new(FailureReason::NoRoute, String::new()))
}

fn end(invoice: u8, tag_number: u8, outcome: Outcome, next: Option<AttemptRequest>) -> SendingCommand {
    SendingCommand::EndAttempt { hash: hash(invoice), tag: tag(tag_number), outcome, next }
}

fn budget(root_key: u64, name: &str) -> SendingCommand {
    SendingCommand::SetBudget { root_key, name: name.into(), limits: LIMITS }
}

impl MachineHarness {
    fn try_sending(&mut self, command: SendingCommand) -> bool {
        self.run(Command::Sending(Box::new(command))) == Reply::Done
    }

    fn sending(&mut self, command: SendingCommand) {
        assert!(self.try_sending(command));
    }

    fn cell(&self) -> StateCell {
        StateCell::new(self.state.clone(), self.archive.clone())
    }

    fn payment(&self, invoice: u8) -> OutgoingPayment {
        self.cell().find_payment(&hash(invoice)).unwrap().unwrap()
    }

    fn failure(&self, invoice: u8) -> Option<FailureReason> {
        match self.payment(invoice).outcome()? {
            Outcome::Failed(failure) => Some(failure.reason),
            Outcome::Succeeded(_) => None,
        }
    }

    fn open_tag(&self, invoice: u8) -> Option<AttemptTag> {
        self.payment(invoice).open_attempt().map(|attempt| attempt.request.tag)
    }

    fn jump(&mut self, ms: u64) {
        self.time_ms += ms;
        self.run(Command::Tick);
    }
}

fn with_budget() -> MachineHarness {
    let mut world = raised(2);
    world.sending(budget(SHOP, "shop"));
    world
}

#[test]
fn a_hash_has_one_open_attempt_and_is_paid_once() {
    let mut world = with_budget();
    world.sending(start(1, 1, 1_000, 0));
    world.sending(start(1, 2, 1_000, 1));
    assert_eq!(world.open_tag(1), Some(tag(1)));
    world.sending(end(1, 1, no_route(), Some(request(2, 3))));
    world.sending(end(1, 1, no_route(), Some(request(2, 4))));
    assert_eq!(world.open_tag(1), Some(tag(3)), "only the first replica to end an attempt starts the next");
    assert!(!world.try_sending(end(1, 3, paid(2), None)), "the preimage is wrong");
    world.sending(end(1, 3, paid(1), None));
    world.sending(start(1, 5, 1_000, 1));
    assert_eq!(world.payment(1).outcome(), Some(&paid(1)));
    assert_eq!(
        world.state.sending.sending_totals(),
        SendingTotals { succeeded: 1, sent_msat: 1_000, fees_msat: 10, ..Default::default() }
    );
}

#[test]
fn a_partly_settled_payment_counts_with_its_settled_parts_from_level_13_on_and_after_retention() {
    for (feature_level, sent_msat) in [(level::SINCE.applications, 1_000), (level::SINCE.sent_amounts, 400)] {
        let mut world = MachineHarness::auto(1).at_level(feature_level);
        world.sending(budget(SHOP, "shop"));
        world.sending(start(1, 1, 1_000, 0));
        let ending = |msat| world.state.attempt_end(end(1, 1, paid(1), None), Some(Msat(msat)), Some(NOW));
        assert_eq!(ending(1_000).extension(), None, "a whole payment keeps the released encoding");
        let command = ending(400);
        assert!(command.level() <= feature_level);
        assert_eq!(world.run(command), Reply::Done);
        let totals = SendingTotals { succeeded: 1, sent_msat, fees_msat: 10, ..Default::default() };
        assert_eq!(world.state.sending.sending_totals(), totals);
        assert_eq!(world.state.sending.budgets()[&SHOP].spent_msat(world.time_ms), sent_msat + 10);

        world.run(Command::raise_feature_level());
        world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
        for _ in 0..4 {
            let payment = world.payment(1);
            assert_eq!((payment.amount_msat, payment.sent_msat()), (Msat(1_000), Msat(sent_msat)));
            world.jump(2 * HOUR_MS);
        }
        assert_eq!(world.payment(1).order.payment_request, "");
    }
}

#[test]
fn a_canceled_payment_gets_no_further_attempt_and_ends_only_with_its_open_one() {
    let cancel = |invoice, id| SendingCommand::Cancel { hash: hash(invoice), id: tag(id) };
    assert_eq!(Command::Sending(Box::new(cancel(1, 1))).level(), level::SINCE.canceled_payments);
    let mut world = with_budget();
    for number in 1..=3 {
        world.sending(start(number, number, 1_000, 0));
        world.sending(cancel(number, number));
        assert_eq!(world.open_tag(number), Some(tag(number)));
    }
    world.assert_snapshot_is_complete();
    world.sending(end(1, 1, no_route(), Some(request(2, 4))));
    assert_eq!(world.failure(1), Some(FailureReason::CanceledByCaller));
    assert_eq!(world.payment(1).attempts[0].failure.as_ref().unwrap().reason, FailureReason::NoRoute);
    world.sending(end(2, 2, paid(2), None));
    assert_eq!(world.payment(2).outcome(), Some(&paid(2)), "a success wins");
    world.sending(end(3, 3, no_route(), Some(AttemptRequest::tracking(node(2), tag(5)))));
    assert_eq!(world.open_tag(3), Some(tag(5)), "another client's payment is still tracked");

    world.sending(start(1, 6, 1_000, 1));
    world.sending(cancel(1, 1));
    world.sending(end(1, 6, no_route(), Some(request(2, 7))));
    assert_eq!(world.open_tag(1), Some(tag(7)), "a delayed cancel spares the next payment");
}

#[test]
fn a_delayed_proposal_cannot_revive_a_failed_payment() {
    let mut world = with_budget();
    world.sending(start(1, 1, 1_000, 0));
    world.sending(end(1, 1, no_route(), None));
    world.sending(start(1, 1, 1_000, 0));
    world.sending(end(1, 1, no_route(), Some(request(2, 2))));
    assert_eq!(world.failure(1), Some(FailureReason::NoRoute));
    world.sending(start(1, 3, 1_000, 1));
    assert_eq!(world.open_tag(1), Some(tag(3)), "the application may send again");
    let events = world.cell().payment_events(1..=u64::MAX, false, 9).unwrap();
    assert_eq!(
        events.iter().map(|(sequence, one)| (*sequence, one.index)).collect::<Vec<_>>(),
        [(1, 1), (2, 1), (3, 3)]
    );
}

#[test]
fn no_attempt_starts_after_the_timeout_or_a_revocation() {
    let late = |world: &mut MachineHarness| world.jump(60_000);
    let revoked =
        |world: &mut MachineHarness| drop(world.run(Command::SetRootKey { id: SHOP, revoked: true }));
    for change in [late, revoked] {
        let mut world = with_budget();
        world.sending(start(1, 1, 1_000, 0));
        change(&mut world);
        world.sending(end(1, 1, no_route(), Some(request(2, 2))));
        assert_eq!(world.failure(1), Some(FailureReason::NoRoute));
    }
}

#[test]
fn a_budget_reserves_amounts_and_fees_and_holds_in_any_24_hours() {
    let mut world = with_budget();
    world.sending(start(1, 1, 5_001, 0));
    assert_eq!(world.failure(1), Some(FailureReason::OverBudget));
    world.sending(start(2, 2, 5_000, 0));
    assert_eq!(world.payment(2).fee_limit_msat, Msat(100));
    world.sending(start(3, 3, 4_801, 0));
    assert_eq!(world.failure(3), Some(FailureReason::OverBudget));
    world.sending(end(2, 2, paid(2), None));
    world.sending(start(4, 4, 4_890, 0));
    assert_eq!(world.state.sending.reserved_msat(SHOP), 4_990, "the unused fee limit was released");
    world.sending(end(4, 4, no_route(), None));
    world.jump(24 * HOUR_MS);
    world.sending(start(5, 5, 5_000, 0));
    assert_eq!(world.failure(5), Some(FailureReason::OverBudget));
    world.jump(HOUR_MS);
    world.sending(start(6, 6, 5_000, 0));
    assert_eq!(world.open_tag(6), Some(tag(6)));
}

#[test]
fn a_budget_gets_three_quarters_of_the_payments_in_flight_that_the_others_leave() {
    use mux_raft::machine::level;
    for (level, expected) in [(level::SINCE.shares - 1, [1_501, 377]), (level::SINCE.shares, [1_500, 375])] {
        let mut world = MachineHarness::auto(1).at_level(level);
        for (root_key, sent, expected) in [(SHOP, 1_501, expected[0]), (SHOP + 1, 377, expected[1])] {
            world.sending(budget(root_key, &root_key.to_string()));
            let (amount_msat, fee_limit_msat) = (Msat(1), Msat::ZERO);
            for number in 0..sent {
                let mut hash = PaymentHash([0; 32]);
                hash.0[..8].copy_from_slice(&(root_key << 32 | number).to_be_bytes());
                let payment = NewPayment { hash, root_key, amount_msat, fee_limit_msat, ..new(1, 1, 1) };
                world.sending(SendingCommand::Start { payment, follows: 0, attempt: Ok(request(1, 1)) });
            }
            assert_eq!(world.state.sending.reserved_msat(root_key), expected);
            let refusal = world.state.payment_refusal(root_key, amount_msat, fee_limit_msat);
            assert_eq!(refusal.is_some(), level == level::SINCE.shares, "{refusal:?}");
        }
    }
}

#[test]
fn only_a_new_root_key_gets_a_budget() {
    let mut world = with_budget();
    world.run(Command::SetRootKey { id: 5, revoked: false });
    for (root_key, name) in [(0, "default"), (5, "existing"), (6, "shop"), (6, "")] {
        assert!(!world.try_sending(budget(root_key, name)), "{root_key} {name}");
    }
    world.run(Command::SetRootKey { id: SHOP, revoked: true });
    assert!(!world.try_sending(budget(SHOP, "shop")));
    world.sending(start(1, 1, 1, 0));
    assert_eq!(world.failure(1), Some(FailureReason::OverBudget));
    world.sending(budget(6, "shop"));
}

#[test]
fn a_node_with_an_open_attempt_cannot_be_removed_until_it_is_resolved_after_the_fence() {
    let mut world = with_budget();
    world.sending(start(1, 1, 1_000, 0));
    let remove = Command::RemoveFrontNode { node: node(1), force: true };
    assert!(matches!(world.run(remove.clone()), Reply::Rejected(_)));
    let resolve = SendingCommand::Resolve { hash: hash(1), tag: tag(1), outcome: no_route() };
    assert!(!world.try_sending(resolve.clone()));
    world.jump(80_000);
    world.sending(resolve);
    assert_eq!(world.run(remove), Reply::Done);
}

#[test]
fn retention_prunes_failed_payments_but_never_a_paid_hash() {
    let mut world = with_budget();
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    for (invoice, outcome) in [(1, paid(1)), (2, no_route())] {
        world.sending(start(invoice, invoice, 1_000, 0));
        world.sending(end(invoice, invoice, outcome, None));
    }
    for _ in 0..3 {
        world.jump(HOUR_MS);
        world.jump(1);
    }
    let tip = world.state.books.archive_tip();
    assert!(tip.first >= 2 && tip.next == tip.first + 1, "{tip:?}");
    assert_eq!(world.cell().find_payment(&hash(2)), Ok(None));
    world.sending(start(1, 9, 1_000, 0));
    let kept = world.payment(1);
    assert_eq!((&kept.success().unwrap().preimage, kept.order.payment_request.as_str()), (&preimage(1), ""));
    assert_eq!(world.cell().payment_events(1..=9, true, 9).unwrap(), [(2, kept.clone()), (1, kept)]);
}

#[test]
fn an_idle_cluster_moves_no_paid_hash_from_level_15_on() {
    for (level, moves) in [(level::FLOOR, true), (level::SINCE.idle_retention, false)] {
        let mut world = MachineHarness::auto(1).at_level(level);
        world.sending(budget(SHOP, "shop"));
        world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
        let pay_and_idle = |world: &mut MachineHarness, invoice: Option<u8>| {
            if let Some(invoice) = invoice {
                world.sending(start(invoice, invoice, 1_000, 0));
                world.sending(end(invoice, invoice, paid(invoice), None));
            }
            (0..3).for_each(|_| world.jump(HOUR_MS));
            world.state.books.archive_tip().next
        };
        assert_eq!(pay_and_idle(&mut world, Some(1)) != pay_and_idle(&mut world, None), moves);
        world.assert_snapshot_is_complete();
        pay_and_idle(&mut world, Some(2));
        assert_eq!([1, 2].map(|invoice| world.payment(invoice).order.payment_request), ["", ""]);
    }
}

#[test]
fn a_selection_lists_the_payments_in_flight_and_those_in_its_states() {
    let mut world = with_budget();
    for (invoice, outcome) in [(1, Some(paid(1))), (2, Some(no_route())), (3, None), (4, Some(paid(4)))] {
        world.sending(start(invoice, invoice, 1_000, 0));
        outcome.into_iter().for_each(|outcome| world.sending(end(invoice, invoice, outcome, None)));
    }
    let behind = world.clone();
    let list = |world: &MachineHarness, state, newest_first| {
        let (cell, mut listed) = (world.cell(), Vec::new());
        let mut page = InvoicePage::following(InvoiceOrder::Payments, 0, newest_first, 1);
        let selection = Selection::States(vec![state], 0..u64::MAX);
        while let [one] = &cell.scoped(Scope::Cluster).select_payments(page, &selection).unwrap()[..] {
            page = page.after(one.index);
            listed.push(one.hash);
        }
        listed
    };
    assert_eq!(list(&world, RecordState::Paid, false), [1, 3, 4].map(hash));
    assert_eq!(list(&world, RecordState::Failed, true), [3, 2].map(hash));
    world.sending(end(3, 3, no_route(), None));
    assert_eq!(
        list(&behind, RecordState::Failed, true),
        [4, 3, 2, 1].map(hash),
        "the catalog is ahead of that state"
    );
}

#[test]
fn a_restored_cluster_neither_starts_nor_fails_a_payment_until_it_is_reconciled() {
    let mut world = with_budget();
    world.sending(start(1, 1, 1_000, 0));
    let lasting = NewPayment { timeout_ms: 24 * HOUR_MS, ..new(2, 2, 1_000) };
    world.sending(SendingCommand::Start { payment: lasting, follows: 0, attempt: Ok(request(1, 2)) });
    restore(&mut world);
    assert!(!world.try_sending(start(3, 3, 1_000, 0)));
    assert!(!world.try_sending(end(1, 1, no_route(), None)));
    // The original cluster paid the first hash through node 2, and sent one that the backup lacks.
    for (invoice, tag_number) in [(1, 11), (4, 14), (4, 14)] {
        world.sending(SendingCommand::Adopt { payment: new(invoice, tag_number, 1_000), node: node(2) });
    }
    world.sending(SendingCommand::Reconcile);
    world.sending(end(1, 1, no_route(), None));
    assert_eq!((world.open_tag(1), world.payment(4).attempts.len()), (Some(tag(11)), 1));
    world.sending(end(2, 2, no_route(), Some(request(2, 5))));
    assert!(world.payment(2).has_failed(), "the original cluster may have reported the failure");
    world.sending(start(3, 3, 1_000, 0));
    assert_eq!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap(), world.state);
    restore(&mut world);
    assert!(world.state.needs_payment_reconciliation(), "each restore needs its own");
}

#[test]
fn a_node_is_exclusive_from_level_12_and_adoption_replaces_only_a_failure() {
    let declare = |is_exclusive| SendingCommand::SetExclusive { node: node(1), is_exclusive };
    let adopt = |invoice| SendingCommand::AdoptForeign { payment: new(invoice, 9, 1_000), node: node(2) };
    assert_eq!([declare(true), adopt(1)].map(|command| Command::Sending(Box::new(command)).level()), [12; 2]);
    let mut world = MachineHarness::new(2).at_level(level::SINCE.exclusive_nodes);
    world.sending(budget(SHOP, "shop"));
    (1..=3).for_each(|invoice| world.sending(start(invoice, 1, 1_000, 0)));
    world.sending(end(1, 1, no_route(), None));
    world.sending(end(2, 1, paid(2), None));
    (1..=4).for_each(|invoice| world.sending(adopt(invoice)));
    assert_eq!(
        [1, 2, 3, 4].map(|invoice| world.open_tag(invoice)),
        [Some(tag(9)), None, Some(tag(1)), Some(tag(9))]
    );

    assert!(!world.try_sending(SendingCommand::SetExclusive { node: node(7), is_exclusive: true }));
    world.sending(declare(true));
    assert!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap().sending.is_exclusive(&node(1)));
    world.sending(declare(false));
    assert!(!world.state.sending.is_exclusive(&node(1)));
    world.sending(declare(true));
    world.run(Command::RemoveFrontNode { node: node(1), force: true });
    assert!(world.state.cluster.front_node(&node(1)).is_some(), "it has a payment in flight");
    world.sending(end(3, 1, no_route(), None));
    world.run(Command::RemoveFrontNode { node: node(1), force: true });
    assert!(!world.state.sending.is_exclusive(&node(1)));
}

#[test]
fn a_budget_remembers_its_latest_declined_sends_and_no_other_hash() {
    let mut world = with_budget();
    let note = |root_key, hashes: &[PaymentHash]| SendingCommand::NoteDeclined {
        root_key,
        hashes: hashes.iter().map(HashPrefix::from).collect(),
    };
    world.sending(note(SHOP, &[hash(1)]));
    world.sending(note(SHOP + 2, &[hash(1)]));
    assert!(world.state.sending.was_declined(SHOP + 2, &hash(1)), "a macaroon can outlast its budget");
    world.jump(100 * HOUR_MS);
    assert!(!world.state.sending.was_declined(SHOP + 1, &hash(1)));

    let numbered = |number: usize| PaymentHash([number.to_le_bytes(); 4].concat().try_into().unwrap());
    world.sending(note(SHOP, &(1..DECLINED_MAX).map(numbered).collect::<Vec<_>>()));
    assert!(world.state.sending.was_declined(SHOP, &hash(1)));
    world.sending(note(SHOP, &[hash(2)]));
    for (hash, expected) in [(hash(1), false), (numbered(1), true), (hash(2), true), (hash(3), false)] {
        assert_eq!(world.state.sending.was_declined(SHOP, &hash), expected, "{hash}");
    }
}

#[test]
fn an_attempt_that_tracks_a_report_follows_even_after_the_timeout_but_not_for_ever() {
    let mut world = with_budget();
    world.sending(start(1, 1, 1_000, 0));
    world.jump(61_000);
    for ended in 1..=32 {
        world.sending(end(1, ended, no_route(), Some(AttemptRequest::tracking(node(1), tag(ended + 1)))));
        assert_eq!(world.open_tag(1), (ended < 32).then(|| tag(ended + 1)));
    }
}
