//! The setting that assigns `settle_index` at the decision.

use super::*;

fn pay(world: &mut MachineHarness, invoice: u8) {
    world.add(invoice, InvoiceKind::Stored, 1000);
    assert_eq!(
        world.judge(1, of_kind(InvoiceKind::Stored, whole_htlc(invoice, invoice.into()))),
        Verdict::Settle
    );
}

#[test]
fn each_invoice_gets_one_settle_index_across_changes_of_settled_at_decision() {
    let mut world = raised(1);
    pay(&mut world, 1);
    pay(&mut world, 2);
    world.end(1, 2, FinalOutcome::Failed);
    world.run(Command::SetSettledAtDecision { enabled: true });
    pay(&mut world, 3);
    world.run(Command::SetSettledAtDecision { enabled: false });
    pay(&mut world, 4);
    assert_eq!([1, 2, 3, 4].map(|invoice| world.find(invoice).settle_index), [2, 1, 3, 0]);
    assert_eq!(State::decode_snapshot(&world.state.for_snapshot().encode_snapshot()).unwrap(), world.state);

    for htlc in [4, 3, 1] {
        world.end(1, htlc, FinalOutcome::Settled);
    }
    let indexes = [1, 2, 3, 4].map(|invoice| {
        let invoice = world.find(invoice);
        (invoice.settle_index, world.state.receiving.settled_early_at_ms(&invoice).is_some())
    });
    assert_eq!(indexes, [(2, true), (1, false), (3, true), (4, false)]);
}
