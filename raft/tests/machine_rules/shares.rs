//! One application cannot use up what the others need.

use super::applications::shared_cluster;
use super::*;
use mux_raft::machine::RequestId;
use mux_raft::machine::model::archive::ArchiveLookup as _;

fn numbered<const LEN: usize>(number: u64) -> [u8; LEN] {
    let mut bytes = [0xee; LEN];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    bytes
}

fn add(owner: u8, invoice: u8, kind: InvoiceKind) -> Command {
    Command::AddInvoice(Box::new(owned_invoice(owner, invoice, kind)))
}

fn cancel_unseen(owner: u8, hash: PaymentHash) -> Command {
    let NewInvoice { terms, secret, .. } = owned_invoice(owner, 0, InvoiceKind::Stateless);
    Command::CancelInvoice { hash, scope: CancelScope::Unseen { terms, secret } }
}

#[test]
fn a_flood_of_requests_does_not_push_out_the_idempotency_keys_of_others() {
    let mut world = shared_cluster();
    let keys = [1, 2].map(|number| Some(RequestId([number; 16])));
    let unowned = |invoice| Command::AddInvoice(Box::new(new_invoice(invoice, InvoiceKind::Stored, 1000)));
    let first = [world.run_as(keys[0], add(1, 1, InvoiceKind::Stored)), world.run_as(keys[1], unowned(2))];
    world.add_owned(2, 3, InvoiceKind::Hold);
    world.time_ms += 1;
    let flood =
        [Command::CancelInvoice { hash: hash(3), scope: CancelScope::Invoice }, add(2, 3, InvoiceKind::Hold)];
    for (number, command) in (0..66_000).zip(flood.iter().cycle()) {
        world.run_as(Some(RequestId(numbered(number))), command.clone());
    }
    world.assert_snapshot_is_complete();
    assert_eq!(
        [world.run_as(keys[0], add(1, 4, InvoiceKind::Stored)), world.run_as(keys[1], unowned(5))],
        first
    );
    let is_remembered =
        |number| world.state.reply_without_effect(&Command::Tick, Some(RequestId(numbered(number))), None);
    assert_eq!((0..66_000).filter_map(is_remembered).count(), 65_536 - 2);
}

#[test]
fn tombstones_leave_memory_for_other_applications() {
    let mut world = shared_cluster();
    let is_refused =
        |number: &u64| world.run(cancel_unseen(1, PaymentHash(numbered(*number)))) != Reply::Done;
    assert_eq!((0..80_000).find(is_refused), Some(75_000));
    let refusal = world.state.reply_without_effect(&cancel_unseen(1, hash(1)), None, None);
    assert!(matches!(refusal, Some(Reply::Rejected(Rejection::LimitReached(_)))), "{refusal:?}");
    assert_eq!(world.run(cancel_unseen(2, hash(2))), Reply::Done);
    world.hold(1, owned_htlc(1, part(3, 3, 400, 1000)));
    assert_eq!(
        world.run(cancel_unseen(1, hash(3))),
        Reply::Done,
        "an invoice with a payment is always canceled"
    );
}

#[test]
fn a_deleted_tombstone_needs_no_more_entries_and_is_released_when_it_expires() {
    let mut world = shared_cluster();
    world.run(cancel_unseen(1, hash(1)));
    assert_eq!(world.run(Command::DeleteInvoice { hash: hash(1) }), Reply::Done);
    let repeated = world.state.reply_without_effect(&cancel_unseen(1, hash(1)), None, None);
    assert_eq!(repeated, Some(rejected(Rejection::UnknownInvoice(hash(1)))));
    world.time_ms += 7_200_000;
    world.pass(1_000);
    assert!(!world.state.receiving.is_deleted(&hash(1)));
}

#[test]
fn a_pending_settle_request_is_not_repeated() {
    let mut world = shared_cluster();
    world.run(Command::Configure(Settings { auto_settle: false, ..Settings::default() }));
    world.hold(1, owned_htlc(1, whole_htlc(1, 1)));
    world.down(1);
    let settle = Command::SettleInvoice { hash: hash(1), set_id: None, preimage: None, keep_intent: true };
    let predicted =
        |world: &MachineHarness| world.state.reply_without_effect(&settle, None, Some(world.invoice(1)));
    assert_eq!(predicted(&world), None);
    assert_eq!(world.run(settle.clone()), GATE_CLOSED);
    assert_eq!(predicted(&world), Some(GATE_CLOSED));
}

#[test]
fn held_payments_leave_slots_for_other_applications() {
    let mut world = shared_cluster();
    world.run(Command::Configure(Settings { held_per_channel_max: 8, ..Settings::default() }));
    world.run(Command::VerifyChannels { node: node(1), chan_ids: vec![7] });
    let pay_hold = |world: &mut MachineHarness, owner, invoice: u8| {
        world.add_owned(owner, invoice, InvoiceKind::Hold);
        world.propose(1, owned_htlc(owner, of_kind(InvoiceKind::Hold, whole_htlc(invoice, invoice.into()))))
    };
    let held = (1..=8).filter(|invoice| pay_hold(&mut world, 1, *invoice) == HtlcReply::Held).count();
    assert_eq!(held, 6);
    assert_eq!(temporary(world.verdict(1, 8).unwrap()), TemporaryCause::ChannelFull);
    assert_eq!(world.judge(1, owned_htlc(1, whole_htlc(9, 9))), Verdict::Settle);
    assert_eq!(
        temporary(world.judge(1, owned_htlc(1, part(11, 11, 400, 1000)))),
        TemporaryCause::ChannelFull
    );
    assert_eq!(pay_hold(&mut world, 2, 10), HtlcReply::Held);
}

#[test]
fn reply_without_effect_predicts_the_applied_reply_for_exactly_the_no_op_commands() {
    let mut world = shared_cluster();
    world.run(Command::VerifyChannels { node: node(1), chan_ids: vec![7] });
    (1..=5).for_each(|invoice| drop(world.add_owned(1, invoice, InvoiceKind::Hold)));
    for invoice in 2..=4 {
        world.hold(1, owned_htlc(1, of_kind(InvoiceKind::Hold, whole_htlc(invoice, invoice.into()))));
    }
    (3..=4).for_each(|invoice| drop(world.settle_with(invoice, None, Some(preimage(invoice)), true)));
    world.end(1, 4, FinalOutcome::Settled);
    world.cancel(5, CancelScope::Invoice);
    for invoice in 1..=5 {
        let hash = hash(invoice);
        let settle = |set_id, preimage| Command::SettleInvoice { hash, set_id, preimage, keep_intent: true };
        let cancel = |scope| Command::CancelInvoice { hash, scope };
        for command in [
            add(1, invoice, InvoiceKind::Hold),
            settle(None, None),
            settle(None, Some(preimage(invoice))),
            settle(None, Some(preimage(99))),
            settle(Some(SetId([1; 32])), Some(preimage(invoice))),
            cancel(CancelScope::Invoice),
            cancel(CancelScope::Set(None)),
            cancel(CancelScope::Set(Some(SetId([1; 32])))),
            cancel_unseen(2, hash),
            Command::DeleteInvoice { hash },
        ] {
            let predicted = world.state.reply_without_effect(&command, None, Some(&world.find(invoice)));
            let mut state = world.state.clone();
            let at = LogPosition { index: state.applied().index + 1, ..state.applied() };
            let entry =
                Envelope { format: COMMAND_FORMAT, time_ms: world.time_ms, request_id: None, command };
            let outcome = state.apply(at, Some(&entry), world.archive.as_ref()).unwrap();
            let has_effect = outcome.events || state.receiving.is_deleted(&hash);
            assert_eq!(
                predicted,
                outcome.reply.filter(|_| !has_effect),
                "invoice {invoice}: {:?}",
                entry.command
            );
        }
    }
    assert!(world.archive.invoice(world.state.books.archive_tip(), &hash(4)).unwrap().is_some());
}

#[test]
fn the_cluster_is_shared_while_another_owner_is_active() {
    let mut world = shared_cluster();
    let shared =
        |world: &MachineHarness| [1, 2].map(|owner| world.state.is_used_by_others(app(owner), 60_000));
    world.add_owned(1, 1, InvoiceKind::Stored);
    assert_eq!(shared(&world), [false, true]);
    world.time_ms += 3_600_000;
    world.pass(1_000);
    assert_eq!((world.state_of(1), shared(&world)), (InvoiceState::Expired, [false; 2]));
    let mut unowned = new_invoice(2, InvoiceKind::Stored, 1000);
    unowned.terms.expires_at_ms += 3_600_000;
    world.run(Command::AddInvoice(Box::new(unowned)));
    assert_eq!(shared(&world), [true; 2]);
}
