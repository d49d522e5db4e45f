//! Front nodes added, disabled and removed at run time.

use super::*;

/// Returns a state at the highest feature level.
fn world(nodes: u8) -> MachineHarness {
    MachineHarness::new(nodes).at_level(COMMAND_FORMAT)
}

fn policy(scid: u64) -> FrontNodePolicy {
    FrontNodePolicy { scid, fee_base_msat: 1, fee_ppm: 2, cltv_delta: 80 }
}

fn access() -> FrontNodeAccess {
    let endpoint = FrontNodeEndpoint { address: "carol:10009".into(), tls_cert: "PEM".into() };
    FrontNodeAccess { endpoints: vec![endpoint], macaroon: "carol.macaroon".into(), zone: "a".into() }
}

fn put(number: u8, alias: &str, scid: u64) -> Command {
    let node = node(number);
    Command::PutFrontNodeAccess { node, alias: alias.into(), policy: policy(scid), access: access() }
}

fn remove(number: u8, force: bool) -> Command {
    Command::RemoveFrontNode { node: node(number), force }
}

fn is_invalid(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::Invalid(_)))
}

#[test]
fn a_node_added_at_run_time_has_its_connection_details_in_the_replicated_state() {
    let mut world = world(1);
    assert_eq!(world.run(put(9, "carol", 900)), Reply::Done);
    assert_eq!(world.state.cluster.front_node_access(&node(9)), Some(&access()));
    assert_eq!(world.state.cluster.front_node(&node(9)).unwrap().policy, policy(900));
    assert_eq!(world.state.cluster.front_node_access(&node(1)), None, "node 1 is only in the config files");
    let restored = State::decode_snapshot(&world.state.encode_snapshot()).unwrap();
    assert_eq!(restored, world.state, "snapshots include the added node");
    assert!(is_invalid(&world.run(put(8, "carol", 901))), "aliases are unique");
    let long = FrontNodeEndpoint { address: "a:1".into(), tls_cert: "x".repeat(ACCESS_BYTES_MAX) };
    let access = FrontNodeAccess { endpoints: vec![long], ..access() };
    let command =
        Command::PutFrontNodeAccess { node: node(8), alias: "d".into(), policy: policy(902), access };
    assert!(is_invalid(&world.run(command)), "the entry size is limited");
    assert!(world.state.cluster.front_node(&node(8)).is_none());
}

#[test]
fn a_disabled_node_gets_no_new_invoices_and_still_receives() {
    let mut world = world(2);
    let healthy = |world: &MachineHarness| {
        world.state.nodes().healthy_front_nodes().map(|front| front.node).collect::<Vec<_>>()
    };
    assert_eq!(healthy(&world).len(), 2);
    world.run(Command::SetFrontNodeDisabled { node: node(1), disabled: true });
    assert_eq!(healthy(&world), [node(2)]);
    assert_eq!(world.state.cluster.active_front_nodes().count(), 1);
    assert!(world.state.nodes().is_link_live(&node(1)));
    world.hold(1, whole_htlc(1, 0));
    world.settle(1);
    assert_eq!(world.verdict(1, 0), Some(Verdict::Settle), "existing invoices can still be paid");
    world.run(Command::SetFrontNodeDisabled { node: node(1), disabled: false });
    assert_eq!(healthy(&world).len(), 2);
}

#[test]
fn removing_a_node_with_unresolved_htlcs_needs_force() {
    let mut world = MachineHarness::new(2).at_level(2);
    world.hold(1, whole_htlc(1, 0));
    assert!(is_invalid(&world.run(remove(1, false))));
    assert!(world.state.cluster.front_node(&node(1)).is_some());
    assert_eq!(world.run(remove(1, true)), Reply::Done);
    assert!(world.state.cluster.front_node(&node(1)).is_none());
    assert_eq!(world.state.receiving.unresolved_htlcs(&node(1)).count(), 1, "the HTLC is kept");
    // The HTLC is never replayed, so it cannot settle. It fails when the other node's height reaches its deadline.
    world.settle_with(1, None, None, true);
    assert_eq!(world.verdict(1, 0), None);
    let height = world.state.sets().settle_deadline_height(&hash(1)).unwrap();
    world.blocks(height);
    assert!(matches!(world.verdict(1, 0), Some(Verdict::Fail(_))));
    world.blocks(height + 200);
    assert_eq!(world.state.receiving.htlcs_of(&node(1)).count(), 0, "the HTLC is pruned after its expiry");
}

const REMOVED: Verdict = Verdict::Fail(FailReason::Temporary { cause: TemporaryCause::FrontNodeRemoved });

/// Accepts a set of 400 msat at node 1 and 600 msat at node 2, with a settle request that waits for node 1's link.
fn waits_for_its_gate(world: &mut MachineHarness, invoice: u8, htlc_id: u64) {
    world.hold(1, part(invoice, htlc_id, 400, 1000));
    world.hold(2, part(invoice, htlc_id, 600, 1000));
    world.down(1);
    assert_eq!(world.settle_with(invoice, None, None, true), GATE_CLOSED);
}

#[test]
fn removing_a_node_fails_only_the_undecided_sets_with_a_part_on_that_node() {
    let mut world = world(2);
    world.hold(1, part(3, 3, 400, 1000));
    world.hold(2, whole_htlc(4, 4));
    world.hold(1, part(5, 5, 400, 1000));
    world.hold(2, part(5, 5, 600, 1000));
    assert_eq!(world.settle(5), decided(1));
    waits_for_its_gate(&mut world, 1, 1);
    assert_eq!(world.run(remove(1, true)), Reply::Done);
    assert_eq!((world.verdict(1, 1), world.verdict(2, 1)), (Some(REMOVED), Some(REMOVED)));
    assert_eq!(
        (world.verdict(1, 3), world.state_of(3)),
        (Some(REMOVED), InvoiceState::Open),
        "an incomplete set fails too"
    );
    assert_eq!((world.verdict(2, 4), world.state_of(4)), (None, InvoiceState::Accepted), "unaffected");
    assert_eq!(world.state_of(1), InvoiceState::Open, "payable again");
    assert_eq!(world.settle_with(1, None, None, true), rejected(Rejection::WrongState(InvoiceState::Open)));
    world.hold(2, whole_htlc(1, 10));
    assert_eq!(
        (world.settle(1), world.verdict(1, 1)),
        (decided(2), Some(REMOVED)),
        "a decision never changes"
    );
}

#[test]
fn a_decided_htlc_of_a_removed_node_stays_unresolved_until_an_operator_resolves_it() {
    let mut world = world(2);
    world.hold(1, part(5, 5, 400, 1000));
    world.hold(2, part(5, 5, 600, 1000));
    assert_eq!(world.settle(5), decided(1));
    assert_eq!(world.run(remove(1, true)), Reply::Done);
    assert_eq!((world.verdict(1, 5), world.state_of(5)), (Some(Verdict::Settle), InvoiceState::Settling));
    assert_eq!(
        world.state.receiving.unresolved_htlcs(&node(1)).count(),
        1,
        "the HTLC is listed until an operator resolves it"
    );
    world.end(2, 5, FinalOutcome::Settled);
    world.blocks(EXPIRY + UNCONFIRMED_AFTER_BLOCKS + 1);
    let resolve = Command::ResolveHtlc { key: key(1, 5), settled: false };
    assert_eq!(world.run(resolve), Reply::Done);
    assert_eq!(world.find(5).state, InvoiceState::Partial);
}

#[test]
fn an_accepted_invoice_past_its_expiry_expires_when_a_node_removal_fails_its_set() {
    let mut world = world(2);
    world.add_waiting(1);
    world.hold(1, of_kind(InvoiceKind::Hold, part(1, 1, 400, 1000)));
    world.hold(2, of_kind(InvoiceKind::Hold, part(1, 1, 600, 1000)));
    world.pass(3_700_000);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    assert_eq!(world.run(remove(1, true)), Reply::Done);
    assert_eq!(world.find(1).state, InvoiceState::Expired);
}

#[test]
fn sets_left_by_a_removal_at_level_2_fail_when_the_level_rises() {
    let mut world = MachineHarness::new(2).at_level(2);
    waits_for_its_gate(&mut world, 1, 1);
    assert_eq!(world.run(remove(1, true)), Reply::Done);
    assert_eq!(
        (world.verdict(2, 1), world.state_of(1)),
        (None, InvoiceState::Accepted),
        "the behavior of level 2"
    );
    assert_eq!(world.run(Command::raise_feature_level()), Reply::Done);
    assert_eq!((world.verdict(2, 1), world.state_of(1)), (Some(REMOVED), InvoiceState::Open));
}

#[test]
fn commands_for_a_removed_node_are_rejected_and_its_virtual_scid_is_never_reused() {
    let mut world = world(2);
    let scid = world.state.cluster.front_node(&node(1)).unwrap().policy.scid;
    assert_eq!(world.run(remove(1, false)), Reply::Done);
    assert_eq!(world.run(remove(1, false)), rejected(Rejection::UnknownFrontNode(node(1))));
    assert_eq!(world.up(1, 1, 77), rejected(Rejection::NotAssigned));
    let assign = Command::AssignLink { node: node(1), replica: Some(1) };
    assert_eq!(world.run(assign), rejected(Rejection::UnknownFrontNode(node(1))));
    let config = Command::PutFrontNode { node: node(1), alias: "a".into(), policy: policy(scid + 1000) };
    assert!(is_invalid(&world.run(config)), "the config file does not re-add a removed node");
    assert!(is_invalid(&world.run(put(9, "carol", scid))), "the virtual scid is never reused");
    assert_eq!(world.state.cluster.front_nodes().count(), 1);
    assert_eq!(world.state.cluster.all_front_nodes().count(), 2);
}

#[test]
fn a_re_added_node_continues_its_session_numbers() {
    let mut world = world(2);
    let session = world.session(1);
    world.run(remove(1, false));
    assert_eq!(world.run(put(1, "again", 1_000)), Reply::Done);
    world.assign(1, 1);
    assert_eq!(world.up(1, 1, 78), Reply::Session(session + 1));
    assert!(
        world.state.cluster.front_node(&node(1)).unwrap().former_policies.len() == 1,
        "the old policy is kept"
    );
}
