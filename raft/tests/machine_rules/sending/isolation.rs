//! One hash that several applications send.

use super::*;
use crate::applications::{add_webhook, raise_to, shared_cluster};
use mux_raft::machine::applications::ApplicationCommand;

pub(super) fn with_applications() -> MachineHarness {
    let mut world = shared_cluster();
    world.sending(budget(SHOP, "shop"));
    (1..=2).for_each(|owner| {
        world.manage(ApplicationCommand::SetBudget { id: app(owner), limits: Some(LIMITS) })
    });
    world
}

/// Returns the command with which an application would send hash 1 now.
fn prepare(world: &MachineHarness, owner: u8, tag_number: u8) -> SendingCommand {
    SendingCommand::Start {
        payment: NewPayment { root_key: app(owner).budget_key(), ..new(1, tag_number, 1_000) },
        follows: world.cell().scoped(scope_of(owner)).payment_to_follow(&hash(1)).unwrap(),
        attempt: Ok(request(1, tag_number)),
    }
}

fn send(world: &mut MachineHarness, owner: u8, tag_number: u8) {
    let command = prepare(world, owner, tag_number);
    world.sending(command);
}

/// Returns the tag of the payment that each application finds, and whether that payment has failed.
fn tracked(world: &MachineHarness) -> [Option<(u8, bool)>; 2] {
    let cell = world.cell();
    let find = |owner| cell.scoped(scope_of(owner)).find_payment(&hash(1)).unwrap();
    [1, 2].map(|owner| find(owner).map(|payment| (payment.id.0[0], payment.has_failed())))
}

#[test]
fn a_second_application_paying_the_same_hash_gets_a_failure_visible_only_to_itself() {
    let mut world = with_applications();
    world.manage(raise_to(100));
    send(&mut world, 1, 1);
    assert_eq!(tracked(&world), [Some((1, false)), None]);
    send(&mut world, 2, 2);
    world.sending(end(1, 1, paid(1), None));
    send(&mut world, 2, 3);
    send(&mut world, 1, 4);
    world.sending(start(1, 5, 1_000, 105));
    assert_eq!(tracked(&world), [Some((1, false)), Some((3, true))]);
    assert_eq!(world.payment(1).outcome(), Some(&paid(1)));

    let cell = world.cell();
    let events = [Scope::Cluster, scope_of(1), scope_of(2)].map(|scope| {
        let events = cell.scoped(scope).payment_events(1..=u64::MAX, false, 9).unwrap();
        events.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>()
    });
    assert_eq!(events, [vec![101, 104], vec![101, 104], vec![102, 103, 105, 106]]);
    assert_eq!(
        [101, 102].map(|index| cell.scoped(scope_of(2)).payment_at(index).unwrap().is_some()),
        [false, true]
    );
    let totals = [1, 2].map(|owner| world.state.scoped(scope_of(owner)).sending_totals());
    assert_eq!(
        totals,
        [
            world.state.sending.sending_totals(),
            SendingTotals { failed: 2, replaced: 1, ..Default::default() }
        ]
    );
    world.assert_snapshot_is_complete();

    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    (0..3).for_each(|_| world.jump(HOUR_MS));
    assert_eq!(tracked(&world), [Some((1, false)), None], "pruning keeps the owner of a paid hash");
    send(&mut world, 2, 6);
    assert_eq!(tracked(&world), [Some((1, false)), Some((6, true))]);
}

#[test]
fn a_refused_payment_that_retention_removes_is_missed_only_by_its_owners_webhook() {
    let mut world = with_applications();
    (1..=2).for_each(|owner| drop(world.try_manage(add_webhook(owner))));
    send(&mut world, 1, 1);
    send(&mut world, 2, 2);
    world.sending(end(1, 1, paid(1), None));
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    (0..3).for_each(|_| world.jump(HOUR_MS));
    let missed = [1, 2]
        .map(|id| world.state.applications.missed_events(id, true).map(|range| (range.first, range.last)));
    assert_eq!(missed, [None, Some((2, 3))]);
}

#[test]
fn a_delayed_duplicate_of_a_refused_start_never_pays() {
    let mut world = with_applications();
    send(&mut world, 1, 1);
    let refused = prepare(&world, 2, 2);
    world.sending(refused.clone());
    world.sending(end(1, 1, no_route(), None));
    world.sending(refused);
    assert_eq!((tracked(&world), world.state.payment_sequence()), ([Some((1, true)), Some((2, true))], 4));
    send(&mut world, 2, 3);
    assert_eq!(tracked(&world), [Some((1, true)), Some((3, false))]);
}

#[test]
fn a_payment_without_an_owner_is_visible_to_all_applications_until_it_fails() {
    let mut world = with_applications();
    let overtaken = prepare(&world, 1, 1);
    world.sending(start(1, 2, 1_000, 0));
    world.sending(overtaken.clone());
    assert_eq!(tracked(&world), [Some((2, false)); 2]);
    world.sending(end(1, 2, no_route(), None));
    assert!(world.cell().scoped(scope_of(1)).payment_at(1).unwrap().unwrap().has_failed());
    world.sending(overtaken);
    assert_eq!(tracked(&world), [Some((1, true)), None]);
    world.sending(start(1, 3, 1_000, 1));
    world.sending(end(1, 3, paid(1), None));
    assert_eq!(tracked(&world), [Some((3, false)); 2]);
}

#[test]
fn an_adopted_attempt_newer_than_the_backup_is_visible_to_all_applications() {
    for (adopted, seen_by_other) in [(1, None), (9, Some((1, false)))] {
        let mut world = with_applications();
        send(&mut world, 1, 1);
        restore(&mut world);
        let payment = NewPayment { root_key: 0, ..new(1, adopted, 1_000) };
        world.sending(SendingCommand::Adopt { payment, node: node(2) });
        world.sending(end(1, adopted, paid(1), None));
        assert_eq!(tracked(&world), [Some((1, false)), seen_by_other]);
    }
}

#[test]
fn only_application_commands_can_change_an_applications_budget_key() {
    let mut world = with_applications();
    for id in [1, 3].map(|owner| app(owner).budget_key()) {
        assert!(!world.try_sending(budget(id, "other")));
        assert!(matches!(world.run(Command::SetRootKey { id, revoked: true }), Reply::Rejected(_)));
    }
    world.manage(ApplicationCommand::SetBudget { id: app(2), limits: None });
    send(&mut world, 2, 2);
    assert_eq!(world.failure(1), Some(FailureReason::OverBudget));
    send(&mut world, 1, 1);
    world.sending(end(1, 1, paid(1), None));
    world.manage(ApplicationCommand::SetBudget { id: app(1), limits: Some(LIMITS) });
    assert_eq!(world.state.active_budget(app(1).budget_key()).unwrap().spent_msat(NOW), 1_010);
}
