//! Applications, their root keys, addresses and webhooks, and raised indexes.

use super::*;
use mux_raft::machine::applications::spent_tokens::{SPENT_TOKENS_MAX, SpentToken};
use mux_raft::machine::applications::*;
use mux_raft::machine::sending::BudgetLimits;
use mux_raft::machine::{DeadLetter, DeliveryCursor};

impl MachineHarness {
    pub(crate) fn try_manage(&mut self, command: ApplicationCommand) -> Reply {
        self.run(Command::Application(Box::new(command)))
    }

    pub(crate) fn manage(&mut self, command: ApplicationCommand) {
        assert_eq!(self.try_manage(command), Reply::Done);
    }

    pub(crate) fn add_owned(&mut self, owner: u8, invoice: u8, kind: InvoiceKind) -> Reply {
        self.run(Command::AddInvoice(Box::new(owned_invoice(owner, invoice, kind))))
    }

    pub(crate) fn assert_snapshot_is_complete(&self) {
        assert!(State::decode_snapshot(&self.state.for_snapshot().encode_snapshot()).unwrap() == self.state);
    }
}

/// Returns a cluster with two front nodes and the applications 1 and 2.
pub(crate) fn shared_cluster() -> MachineHarness {
    let mut world = raised(2);
    (1..=2).for_each(|number| world.manage(add_application(number)));
    world
}

pub(crate) fn raise_to(index: u64) -> ApplicationCommand {
    ApplicationCommand::RaiseIndexes { add_index: index, settle_index: index, payment_index: index }
}

fn put_key(owner: u8, id: u64, revoke_others: bool) -> ApplicationCommand {
    ApplicationCommand::PutRootKey(NewRootKey {
        id,
        application: Some(app(owner)),
        revoke_others,
        ..Default::default()
    })
}

fn put_address(owner: u8, name: &str) -> ApplicationCommand {
    ApplicationCommand::PutAddress(LightningAddress {
        name: name.into(),
        owner: Some(app(owner)),
        ..Default::default()
    })
}

pub(crate) fn add_webhook(owner: u8) -> ApplicationCommand {
    let (owner, url) = (Some(app(owner)), "https://shop.example".into());
    ApplicationCommand::AddWebhook(NewWebhook {
        owner,
        url,
        description: String::new(),
        active: true,
        payments: true,
    })
}

fn keys(world: &MachineHarness, owner: u8) -> Vec<u64> {
    world.state.applications.application_keys(app(owner)).collect()
}

#[test]
fn names_and_ids_are_unique_and_adding_is_idempotent() {
    let mut world = shared_cluster();
    world.manage(add_application(1));
    let add = |number, name: &str| ApplicationCommand::Add {
        id: app(number),
        name: name.into(),
        settings: Default::default(),
    };
    for command in [add(1, "other"), add(3, "app1"), add(2, "app1")] {
        assert!(matches!(world.try_manage(command), Reply::Rejected(Rejection::InUse(_))));
    }
    for name in ["", "Shop", "a b", "x".repeat(65).as_str()] {
        assert!(matches!(world.try_manage(add(3, name)), Reply::Rejected(Rejection::Invalid(_))));
    }
    assert_eq!(world.state.applications.applications().count(), 2);
    assert_eq!(Command::Application(Box::new(add_application(1))).level(), 12);
}

#[test]
fn a_rotation_revokes_the_other_keys_once_and_no_key_changes_its_owner() {
    let mut world = shared_cluster();
    for command in [put_key(1, 10, false), put_key(2, 20, false), put_key(1, 11, true), put_key(1, 12, false)]
    {
        world.manage(command);
    }
    world.manage(put_key(1, 11, true));
    assert_eq!((keys(&world, 1), keys(&world, 2)), (vec![11, 12], vec![20]));
    assert!(world.state.applications.root_keys()[&10].revoked);
    world.run(Command::SetRootKey { id: 11, revoked: true });
    world.run(Command::SetRootKey { id: 5, revoked: false });
    for id in [0, 5, 10, 20, app(1).budget_key()] {
        assert!(matches!(world.try_manage(put_key(1, id, true)), Reply::Rejected(_)), "{id}");
    }
    assert_eq!(keys(&world, 1), [12]);
}

#[test]
fn an_application_is_removed_only_without_an_accepted_invoice_and_is_not_paid_afterwards() {
    let mut world = MachineHarness::new(1).at_level(COMMAND_FORMAT);
    world.manage(add_application(1));
    let remove = || ApplicationCommand::Remove { id: app(1) };
    (1..=3).for_each(|invoice| drop(world.add_owned(1, invoice, InvoiceKind::Stored)));
    world.hold(1, owned_htlc(1, whole_htlc(1, 1)));
    world.hold(1, owned_htlc(1, part(2, 2, 400, 1_000)));
    assert!(
        matches!(world.try_manage(remove()), Reply::Rejected(Rejection::Invalid(why)) if why.to_string().contains("1 accepted"))
    );
    world.settle(1);
    world.manage(remove());
    assert_eq!(world.state_of(2), InvoiceState::Canceled);
    assert!(matches!(world.judge(1, owned_htlc(1, whole_htlc(3, 3))), Verdict::Fail(_)));
}

#[test]
fn an_application_that_has_used_up_its_keys_can_still_be_rotated() {
    let mut world = shared_cluster();
    (1..=KEYS_PER_APPLICATION_MAX as u64).for_each(|id| world.manage(put_key(1, id, false)));
    assert!(matches!(world.try_manage(put_key(1, 999, false)), Reply::Rejected(Rejection::LimitReached(_))));
    world.manage(put_key(1, 999, true));
    assert_eq!(keys(&world, 1), [999]);
}

#[test]
fn a_root_key_note_accumulates_permissions_and_is_truncated_at_its_limit() {
    let mut world = raised(1);
    for (name, permission) in
        [("ops", "a".to_owned()), ("", "b".to_owned()), ("", "c".repeat(PERMISSION_BYTES_MAX))]
    {
        let key = NewRootKey { name: name.into(), permissions: [permission].into(), ..Default::default() };
        world.manage(ApplicationCommand::PutRootKey(key));
    }
    let note = world.state.applications.root_key_note(0).unwrap();
    assert_eq!((note.name.as_str(), note.permissions.len(), note.is_truncated), ("ops", 2, true));
    assert!(world.state.applications.root_keys().is_empty(), "the default key is not registered");
}

#[test]
fn removing_an_application_disables_its_keys_addresses_budget_and_webhooks_but_keeps_invoices() {
    let mut world = shared_cluster();
    for (owner, name) in [(1, "shop"), (2, "desk")] {
        world.manage(put_key(owner, owner.into(), false));
        world.manage(put_address(owner, name));
        world.manage(ApplicationCommand::SetBudget { id: app(owner), limits: Some(BudgetLimits::default()) });
        assert_eq!(world.try_manage(add_webhook(owner)), Reply::Webhook { id: owner.into() });
    }
    world.add_owned(1, 1, InvoiceKind::Stored);
    (0..2).for_each(|_| world.manage(ApplicationCommand::Remove { id: app(1) }));
    let unknown = rejected(Rejection::UnknownApplication(app(1)));
    assert_eq!(world.add_owned(1, 2, InvoiceKind::Stored), unknown);
    for command in [put_key(1, 9, false), put_address(1, "shop"), add_webhook(1)] {
        assert_eq!(world.try_manage(command), unknown);
    }
    world.manage(add_application(1));
    for (owner, name) in [(1, "shop"), (2, "desk")] {
        let (state, id) = (&world.state, u64::from(owner));
        let kept = [
            state.applications.is_application_key(app(owner), id),
            state.applications.addresses().contains_key(name),
            state.active_budget(app(owner).budget_key()).is_some(),
            state.applications.webhook(id).is_some(),
        ];
        assert_eq!(kept, [owner == 2; 4]);
    }
    assert_eq!(world.state.open_stored_invoices(app(1)), 1);
    world.assert_snapshot_is_complete();
}

#[test]
fn an_address_changes_its_owner_only_after_its_removal_and_its_name_is_remembered() {
    let mut world = shared_cluster();
    let remove = ApplicationCommand::RemoveAddress { name: "shop".into() };
    assert_eq!(world.try_manage(remove.clone()), rejected(Rejection::UnknownAddress("shop".into())));
    world.manage(put_address(1, "shop"));
    assert!(matches!(world.try_manage(put_address(2, "shop")), Reply::Rejected(Rejection::InUse(_))));
    let revision = world.state.applications.address_revision();
    world.manage(remove);
    assert!(
        world.state.applications.addresses().is_empty()
            && world.state.applications.address_names().contains("shop")
    );
    assert!(world.state.applications.address_revision() > revision);
    world.manage(put_address(2, "shop"));
}

#[test]
fn a_webhook_has_an_owner_and_a_separate_cursor_for_payments() {
    let mut world = shared_cluster();
    world.manage(raise_to(10));
    (0..WEBHOOKS_PER_APPLICATION_MAX).for_each(|_| drop(world.try_manage(add_webhook(1))));
    assert!(matches!(world.try_manage(add_webhook(1)), Reply::Rejected(Rejection::LimitReached(_))));
    let counts = [1, 2].map(|owner| world.state.scoped(scope_of(owner)).webhooks().count());
    assert_eq!(counts, [WEBHOOKS_PER_APPLICATION_MAX, 0]);

    world.manage(raise_to(20));
    let letter =
        |sequence| DeadLetter { sequence, hash: hash(1), attempts: 1, error: String::new(), time_ms: 0 };
    for _ in 0..2 {
        world.manage(ApplicationCommand::SetWebhookPayments { id: 1, enabled: true });
        let (told, dead) = (DeliveryCursor::all_until(99), [10, 11, 12].map(letter).into());
        world.manage(ApplicationCommand::NotePaymentDeliveries { id: 1, told, dead });
    }
    world.manage(ApplicationCommand::RemovePaymentDeadLetter { id: 1, sequence: 11 });
    let expected =
        PaymentDeliveries { told: DeliveryCursor::all_until(20), dead: [letter(12)].into(), dead_total: 2 };
    assert_eq!(world.state.applications.payment_deliveries(1), Some(&expected));
    assert_eq!(world.state.applications.webhook(1).unwrap().told.until, 0);
    world.run(Command::RemoveWebhook { id: 1 });
    assert_eq!(
        (world.state.applications.webhook_owner(1), world.state.applications.payment_deliveries(1)),
        (None, None)
    );
}

#[test]
fn raising_the_indexes_never_lowers_them_and_earlier_invoices_stay_payable() {
    let mut world = raised(1);
    world.add(1, InvoiceKind::Stored, 1000);
    world.run(Command::SetSettledAtDecision { enabled: true });
    for index in [500, 500, 7] {
        world.manage(raise_to(index));
    }
    assert!(matches!(world.try_manage(raise_to(RAISED_INDEX_MAX + 1)), Reply::Rejected(_)));
    assert_eq!(world.add(2, InvoiceKind::Stored, 1000), Reply::InvoiceAdded { add_index: 501 });
    world.assert_snapshot_is_complete();
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    let paid = world.find(1);
    assert_eq!((paid.add_index, paid.settle_index), (1, 501));
    assert_eq!(world.state.receiving.settled_early_at_ms(&paid), Some(NOW));
    assert_eq!((world.state.payment_sequence(), world.state.sending.has_used_sending()), (500, false));
}

#[test]
fn the_spent_tokens_of_one_owner_do_not_keep_another_from_logging_out() {
    let token = |owner, number: usize| {
        let mut id = [0; 12];
        id[..8].copy_from_slice(&number.to_be_bytes());
        SpentToken { owner, id, keep_ms: 60_000 }
    };
    let spend = |owner, number| ApplicationCommand::SpendToken(token(owner, number));
    let mut world = shared_cluster();
    (0..SPENT_TOKENS_MAX).for_each(|number| world.manage(spend(Some(7), number)));
    assert_ne!(world.try_manage(spend(Some(7), SPENT_TOKENS_MAX)), Reply::Done);
    world.manage(spend(None, 0));
    assert_ne!(world.try_manage(spend(None, 0)), Reply::Done);
    assert_eq!(
        [None, Some(8)].map(|owner| world.state.applications.is_token_spent(&token(owner, 0))),
        [true, false]
    );
    world.time_ms += 60_000;
    world.manage(spend(Some(7), SPENT_TOKENS_MAX));
}
