//! An application's takeover of a front node's invoices.

use super::applications::{raise_to, shared_cluster};
use super::*;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::takeovers::*;

/// The node's last `settle_index` at the scan.
const LAST: u64 = 40;

fn begin(owner: u8, id: u64) -> ApplicationCommand {
    let scan =
        NodeScan { id, node: node(1), add_index: 70, settle_index: LAST, payment_index: 0, final_until: 0 };
    ApplicationCommand::Takeover(app(owner), TakeoverCommand::Begin(scan))
}

fn list(owner: u8, scan: u64, hashes: Vec<PaymentHash>, is_last: bool) -> ApplicationCommand {
    ApplicationCommand::Takeover(app(owner), TakeoverCommand::List { scan, hashes, is_last })
}

fn resolve(hash: PaymentHash, node_index: Option<u64>) -> ApplicationCommand {
    let settlement = node_index.map(|node_index| NodeSettlement { node_index, invoice: vec![1] });
    ApplicationCommand::Takeover(app(1), TakeoverCommand::Resolve { hash, settlement })
}

/// Returns a cluster in which application 1 has taken over these invoices of node 1.
fn taken_over(invoices: &[u8]) -> MachineHarness {
    let mut world = shared_cluster();
    world.manage(begin(1, 7));
    world.manage(list(1, 7, invoices.iter().copied().map(hash).collect(), true));
    world
}

fn takeover(world: &MachineHarness) -> Option<&Takeover> {
    world.state.applications.takeovers.of(app(1))
}

fn refused(why: Reason) -> Reply {
    rejected(Rejection::Invalid(why))
}

#[test]
fn a_takeover_counts_only_with_the_whole_list_of_one_scan() {
    let mut world = shared_cluster();
    world.manage(begin(1, 7));
    world.manage(list(1, 7, vec![hash(1)], false));
    assert_eq!(takeover(&world), None);
    world.manage(begin(1, 8));
    assert_eq!(world.try_manage(list(1, 7, Vec::new(), true)), refused(Reason::ChangedMeanwhile));
    world.manage(list(1, 8, vec![hash(2)], true));
    assert_eq!(takeover(&world).unwrap().open, [hash(2)].into());
    assert_eq!(world.state.receiving.last_indexes(), (70, LAST));
    assert_eq!(world.try_manage(begin(1, 9)), refused(Reason::HasTakenOver(node(1))));
    assert_eq!(world.try_manage(begin(2, 9)), refused(Reason::NodeIsTakenOver(app(1))));
}

#[test]
fn an_application_with_invoices_in_the_cluster_cannot_take_over() {
    let mut world = shared_cluster();
    world.manage(begin(1, 7));
    world.add_owned(1, 1, InvoiceKind::Stored);
    for command in [list(1, 7, Vec::new(), true), begin(1, 8)] {
        assert_eq!(world.try_manage(command), refused(Reason::HasOwnInvoices));
    }
}

#[test]
fn only_a_settlement_after_the_scan_gets_an_index_and_only_once() {
    let mut world = taken_over(&[1, 2, 3]);
    for (invoice, node_index) in [(1, Some(LAST)), (2, None), (3, Some(99)), (3, Some(99)), (4, Some(100))] {
        world.manage(resolve(hash(invoice), node_index));
    }
    let ended = takeover(&world).unwrap();
    assert!(!ended.is_running());
    assert_eq!(
        Vec::from_iter(ended.settled.iter().map(|(index, one)| (*index, one.hash))),
        [(LAST + 1, hash(3))]
    );
    assert_eq!(world.state.receiving.last_indexes().1, LAST + 1);
    assert_eq!(world.state.receiving.unraised_settle_index(LAST + 1), 0, "a restore expects no receipt");
    world.assert_snapshot_is_complete();
}

#[test]
fn the_settlements_of_a_takeover_do_not_use_up_the_raises() {
    let mut world = shared_cluster();
    let hashes = Vec::from_iter((0..1_000_u16).map(|number| {
        let mut bytes = [0; 32];
        bytes[..2].copy_from_slice(&number.to_be_bytes());
        PaymentHash(bytes)
    }));
    world.manage(begin(1, 7));
    hashes.chunks(TAKEOVER_BATCH_MAX).for_each(|batch| world.manage(list(1, 7, batch.to_vec(), false)));
    world.manage(list(1, 7, Vec::new(), true));
    hashes.into_iter().for_each(|one| world.manage(resolve(one, Some(LAST + 1))));
    world.manage(raise_to(5_000));
    assert_eq!(world.state.receiving.unraised_settle_index(5_000), 0);
}

#[test]
fn an_ended_takeover_reaches_its_node_for_the_grace_period_and_is_then_forgotten() {
    let mut world = taken_over(&[1]);
    let wait = |world: &mut MachineHarness, ms| {
        world.time_ms += ms;
        world.run(Command::Tick);
        (world.state.relayed_takeover(app(1)).is_some(), takeover(world).is_some())
    };
    assert_eq!(wait(&mut world, TAKEOVER_KEPT_MS), (true, true), "an open invoice keeps it running");
    world.manage(resolve(hash(1), None));
    assert_eq!(wait(&mut world, TAKEOVER_GRACE_MS / 2), (true, true));
    assert_eq!(wait(&mut world, TAKEOVER_GRACE_MS), (false, true));
    assert_eq!(wait(&mut world, TAKEOVER_KEPT_MS), (false, false));
}

#[test]
fn only_a_forced_removal_of_its_node_gives_up_a_running_takeover() {
    let mut world = taken_over(&[1]);
    let remove = ApplicationCommand::Remove { id: app(1) };
    let running = refused(Reason::TakeoverRuns(1, node(1)));
    assert_eq!(world.try_manage(remove.clone()), running);
    assert_eq!(world.run(Command::RemoveFrontNode { node: node(1), force: false }), running);
    assert_eq!(world.run(Command::RemoveFrontNode { node: node(1), force: true }), Reply::Done);
    assert_eq!(world.state.relayed_takeover(app(1)), None);
    world.manage(remove);
    assert_eq!(takeover(&world), None);
}

#[test]
fn a_node_whose_payments_an_application_may_track_is_removed_only_after_the_cluster_has_adopted_them() {
    let mut world = shared_cluster();
    let scan =
        NodeScan { id: 7, node: node(1), add_index: 0, settle_index: 0, payment_index: 1, final_until: 0 };
    world.manage(ApplicationCommand::Takeover(app(1), TakeoverCommand::Begin(scan)));
    world.manage(list(1, 7, Vec::new(), true));
    let remove = Command::RemoveFrontNode { node: node(1), force: false };
    assert_eq!(world.run(remove.clone()), refused(Reason::NodeHasEarlierPayments(node(1))));
    let exclusive =
        mux_raft::machine::sending::SendingCommand::SetExclusive { node: node(1), is_exclusive: true };
    assert_eq!(world.run(Command::Sending(Box::new(exclusive))), Reply::Done);
    assert_eq!(world.run(remove), Reply::Done);
}
