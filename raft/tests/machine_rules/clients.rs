//! Application data in the Raft log: caller-supplied preimages, deleted invoices, root keys and webhooks.

use super::*;

/// Adds invoice 1 with a caller-supplied preimage. The state machine stores the preimage as given, encrypted or not.
fn with_preimage(mut world: MachineHarness) -> MachineHarness {
    assert_eq!(world.run(Command::raise_feature_level()), Reply::Done);
    let new = Box::new(new_invoice(1, InvoiceKind::Hold, 1000));
    let added = world.run(Command::AddInvoiceWithPreimage(new, preimage(1)));
    assert_eq!(added, Reply::InvoiceAdded { add_index: 1 });
    world
}

#[test]
fn an_invoice_with_a_caller_supplied_preimage_is_auto_settled() {
    let mut world = with_preimage(MachineHarness::auto(1));
    assert!(world.state.receiving.invoice(&hash(1)).is_none(), "it is archived like any unpaid invoice");
    assert_eq!(world.judge(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 0))), Verdict::Settle);
    world.end(1, 0, FinalOutcome::Settled);
    assert_eq!((world.state_of(1), world.find(1).preimage), (InvoiceState::Settled, Some(preimage(1))));
}

#[test]
fn settling_an_invoice_with_a_caller_supplied_preimage_needs_no_preimage() {
    let mut world = with_preimage(MachineHarness::new(1));
    world.hold(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 0)));
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    assert_eq!(world.settle(1), decided(1));
    assert_eq!(world.invoice(1).preimage, Some(preimage(1)));
}

#[test]
fn an_unsettled_invoice_with_a_caller_supplied_preimage_fails_back_at_the_accept_timeout() {
    let mut world = with_preimage(MachineHarness::new(1));
    world.hold(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 0)));
    world.pass(Settings::default().accept_timeout_ms);
    assert_eq!(world.fail_of(1, 0), DetailsCause::AcceptTimeout);
}

#[test]
fn a_hold_invoice_that_is_undecided_at_its_deadline_is_canceled_from_level_6() {
    for (level, end) in [(5, InvoiceState::Open), (6, InvoiceState::Canceled)] {
        let mut world = MachineHarness::auto(1).at_level(level);
        world.add(1, InvoiceKind::Hold, 1000);
        world.hold(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 0)));
        world.blocks(EXPIRY - 22 - Settings::default().margin_blocks);
        assert_eq!((world.fail_of(1, 0), world.state_of(1)), (DetailsCause::Deadline, end));
    }
}

#[test]
fn an_unpaid_invoice_can_be_deleted_only_once_finished_and_its_hash_stays_used() {
    let mut world = raised(1);
    let delete = Command::DeleteInvoice { hash: hash(1) };
    assert_eq!(world.run(delete.clone()), rejected(Rejection::UnknownInvoice(hash(1))));
    world.add(1, InvoiceKind::Stored, 1000);
    assert_eq!(world.run(delete.clone()), rejected(Rejection::WrongState(InvoiceState::Open)));
    world.cancel(1, CancelScope::Invoice);
    assert_eq!(world.run(delete.clone()), Reply::Done);
    assert_eq!(world.run(delete), Reply::Done);
    assert!(world.state.receiving.is_deleted(&hash(1)));
    assert_eq!(world.add(1, InvoiceKind::Stored, 1000), rejected(Rejection::InvoiceExists(hash(1))));
}

#[test]
fn a_snapshot_keeps_deleted_invoices_revoked_root_keys_and_webhooks() {
    let mut world = with_preimage(MachineHarness::auto(1));
    world.run(Command::SetRootKey { id: 3, revoked: true });
    world.run(Command::PutWebhook {
        id: None,
        url: "https://shop.example".into(),
        description: String::new(),
        active: true,
    });
    world.cancel(1, CancelScope::Invoice);
    world.run(Command::DeleteInvoice { hash: hash(1) });
    let read = State::decode_snapshot(&world.state.encode_snapshot()).unwrap();
    assert!(read == world.state);
    assert!(
        read.receiving.is_deleted(&hash(1))
            && read.applications.root_keys()[&3].revoked
            && read.applications.webhook(1).is_some()
    );
}
