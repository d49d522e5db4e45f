//! An idempotency key starts at most one payment.

use super::isolation::with_applications;
use super::*;
use crate::extensions::stored;
use mux_raft::machine::restore::RecoveryCommand;

fn pay_details(key_number: u8) -> PayDetails {
    PayDetails {
        key: Some(PaymentKey { id: [key_number; 32], request: [9; 32] }),
        annotation: Annotation::new("refund-17".into(), [("customer".into(), "4".into())]).unwrap(),
        recipient: Some(Recipient::Name("tips@pay.example".into())),
    }
}

fn keyed_start(root_key: u64, invoice: u8, key_number: u8) -> Command {
    let payment = NewPayment { root_key, ..new(invoice, invoice, 1_000) };
    let command = SendingCommand::Start { payment, follows: 0, attempt: Ok(request(1, invoice)) };
    Command::Sending(Box::new(command)).extended(|extension| extension.pay_details = pay_details(key_number))
}

/// Proposes a payment with a key, and returns whether it got a record.
fn is_recorded(world: &mut MachineHarness, root_key: u64, invoice: u8, key_number: u8) -> bool {
    let before = world.state.payment_sequence();
    assert_eq!(world.run(keyed_start(root_key, invoice, key_number)), Reply::Done);
    world.state.payment_sequence() > before
}

fn of_key(world: &MachineHarness, key_number: u8) -> Option<OutgoingPayment> {
    world.cell().find_keyed_payment(&[key_number; 32]).unwrap()
}

#[test]
fn a_key_starts_one_payment_and_retention_keeps_only_the_key_of_a_paid_one() {
    let mut world = with_budget();
    for number in [1, 2] {
        assert!(is_recorded(&mut world, SHOP, number, number));
        assert!(!is_recorded(&mut world, SHOP, 9, number), "its payment is in flight");
    }
    world.assert_snapshot_is_complete();
    world.state = State::decode_snapshot(&world.state.encode_snapshot()).unwrap();
    assert!(!is_recorded(&mut world, SHOP, 9, 1), "the snapshot has the key");

    world.sending(end(1, 1, paid(1), None));
    world.sending(end(2, 2, no_route(), None));
    for number in [1, 2] {
        assert!(!is_recorded(&mut world, SHOP, 9, number), "its payment is archived");
        let found = of_key(&world, number).unwrap();
        assert_eq!((found.hash, found.details), (hash(number), pay_details(number)));
    }
    assert!(stored(&world).len() >= 2, "the stored bytes decode to the same records");

    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    (0..4).for_each(|_| world.jump(2 * HOUR_MS));
    let only_key = PayDetails { key: pay_details(1).key, ..Default::default() };
    assert_eq!(of_key(&world, 1).unwrap().details, only_key);
    assert!(!is_recorded(&mut world, SHOP, 9, 1), "a paid key is never forgotten");
    assert_eq!(of_key(&world, 2), None);
    assert!(is_recorded(&mut world, SHOP, 9, 2), "a failed payment's key is forgotten with it");
}

#[test]
fn a_refused_payment_uses_up_its_key_and_only_its_owner_finds_its_reference() {
    let mut world = with_applications();
    let [first, second] = [1, 2].map(|owner| app(owner).budget_key());
    assert!(is_recorded(&mut world, first, 1, 1));
    assert!(is_recorded(&mut world, second, 1, 2));
    assert!(of_key(&world, 2).unwrap().has_failed(), "the first application is paying the hash");
    assert!(!is_recorded(&mut world, second, 3, 2));

    let owners = |world: &MachineHarness| {
        let cell = world.cell();
        [Scope::Cluster, scope_of(1), scope_of(2), scope_of(3)].map(|scope| {
            let found = cell.scoped(scope).payments_with_reference("refund-17").unwrap().unwrap();
            Vec::from_iter(found.iter().map(|payment| payment.root_key))
        })
    };
    let expected = [vec![first], vec![first], vec![second], vec![]];
    assert_eq!(owners(&world), expected);
    world.sending(end(1, 1, paid(1), None));
    assert_eq!(owners(&world), expected);
}

#[test]
fn an_adopted_payment_marks_keys_as_lost_until_an_operator_accepts_that() {
    let accept = Command::Recovery(RecoveryCommand::AcceptLostKeys);
    assert_eq!([accept.level(), keyed_start(SHOP, 1, 1).level()], [15; 2]);
    let mut world = with_budget();
    assert!(is_recorded(&mut world, SHOP, 1, 1));
    restore(&mut world);
    let adopt = |invoice| SendingCommand::Adopt { payment: new(invoice, invoice, 1_000), node: node(1) };
    world.sending(adopt(1));
    assert!(!world.state.restore.may_lack_keys, "the backup has this payment and its key");
    world.sending(adopt(2));
    world.sending(SendingCommand::Reconcile);
    assert!(world.state.restore.may_lack_keys);
    world.assert_snapshot_is_complete();

    restore(&mut world);
    assert!(world.state.restore.may_lack_keys, "another restore does not bring the keys back");
    assert_eq!(world.run(accept), Reply::Done);
    assert!(!world.state.restore.may_lack_keys);
    assert_eq!(of_key(&world, 1).unwrap().hash, hash(1));
}
