//! Link sessions: which replica's reports about an HTLC count, and for how long.

use super::*;

/// Returns a state with an accepted set of one part at node 1.
fn accepted() -> MachineHarness {
    let mut world = MachineHarness::new(2);
    world.hold(1, whole_htlc(1, 0));
    assert_eq!(obstacle(&world, 1), None);
    world
}

#[test]
fn a_stream_keeps_its_session_and_a_new_stream_gets_a_new_one() {
    let mut world = MachineHarness::new(1);
    assert_eq!(world.up(1, 1, 1), Reply::Session(1));
    assert_eq!(world.up(1, 1, 50), Reply::Session(2));
    assert_eq!(world.up(1, 1, 50), Reply::Session(2));
    world.down(1);
    assert_eq!(world.up(1, 1, 50), Reply::Session(3), "after LinkDown, LND must replay the HTLCs");
}

#[test]
fn link_up_is_accepted_only_from_the_assigned_link_owner() {
    let mut world = MachineHarness::new(1);
    assert_eq!(world.up(1, 2, 50), rejected(Rejection::NotAssigned));
    assert_eq!(world.session(1), 1);
    let unknown = Command::LinkUp { node: node(9), replica: 1, stream: RequestId([0; 16]) };
    assert_eq!(world.run(unknown), rejected(Rejection::UnknownFrontNode(node(9))));
}

#[test]
fn a_late_link_up_and_htlcs_from_a_former_link_owner_change_nothing() {
    let mut world = accepted();
    world.assign(1, 2);
    assert_eq!(obstacle(&world, 1), None, "an assignment does not end the session");
    assert_eq!(world.up(1, 2, 50), Reply::Session(2));
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::NotReoffered));
    assert_eq!(world.up(1, 1, 51), rejected(Rejection::NotAssigned));
    let before = world.state.clone();
    let htlcs = vec![whole_htlc(1, 0), whole_htlc(2, 1)];
    assert_eq!(world.propose_in(1, 1, htlcs), [HtlcReply::Stale, HtlcReply::Stale]);
    let report = Command::LinkReport { node: node(1), session: 1, tip: None, inactive_channels: vec![] };
    assert_eq!(world.run(report), rejected(Rejection::StaleSession));
    assert_eq!(world.run(Command::LinkDown { node: node(1), session: 1 }), Reply::Done);
    assert_eq!(world.state.cluster.front_node(&node(1)), before.cluster.front_node(&node(1)));
    assert_eq!(world.state.receiving.htlc(&key(1, 0)), before.receiving.htlc(&key(1, 0)));
    assert_eq!(world.state.receiving.htlc(&key(1, 1)), None);
    assert_eq!(world.state.receiving.event_sequence(), before.receiving.event_sequence());
    world.hold(1, whole_htlc(1, 0));
    assert_eq!(world.settle(1), decided(1), "replayed in the current session");
}

#[test]
fn a_late_duplicate_of_an_earlier_link_up_does_not_end_the_live_session() {
    let mut world = MachineHarness::new(1);
    assert_eq!(world.up(1, 1, 50), Reply::Session(2));
    assert_eq!(world.up(1, 1, 1), rejected(Rejection::StaleSession));
    assert_eq!(world.session(1), 2);
    world.silence(4000);
    assert_eq!(world.up(1, 1, 1), Reply::Session(3), "no replica reports for session 2");
}

#[test]
fn a_new_term_makes_sessions_unconfirmed_until_the_next_link_report() {
    let mut world = accepted();
    world.next_term();
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::Unconfirmed));
    assert!(!world.state.nodes().is_link_live(&node(1)));
    assert_eq!(world.settle(1), GATE_CLOSED);
    assert_eq!(world.propose(1, whole_htlc(1, 0)), HtlcReply::Held, "the session is still current");
    assert_eq!(world.settle(1), GATE_CLOSED);
    world.report(1, HEIGHT);
    assert_eq!(world.settle(1), decided(1));
}

#[test]
fn auto_settle_waits_for_confirmation_in_the_new_term() {
    let mut world = MachineHarness::auto(2);
    world.hold(1, part(1, 0, 500, 1000));
    world.next_term();
    world.report(2, HEIGHT);
    world.hold(2, part(1, 0, 500, 1000));
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    world.report(1, HEIGHT);
    assert_eq!(world.state_of(1), InvoiceState::Settling);
}

#[test]
fn settlement_is_blocked_after_three_seconds_without_a_link_report() {
    let mut world = accepted();
    world.silence(SESSION_FRESH_MS);
    assert_eq!(obstacle(&world, 1), None);
    world.silence(1);
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::NoNews));
    assert_eq!(world.settle(1), GATE_CLOSED);
    world.report_with(1, None, true, &[]);
    assert_eq!(world.settle(1), decided(1));
}

#[test]
fn link_down_ends_only_its_own_session() {
    let mut world = accepted();
    assert_eq!(world.run(Command::LinkDown { node: node(1), session: 7 }), Reply::Done);
    assert_eq!(obstacle(&world, 1), None);
    world.down(1);
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::LinkDown));
    assert_eq!(world.propose(1, whole_htlc(1, 0)), HtlcReply::Stale);
    assert_eq!(world.settle(1), GATE_CLOSED);
}

#[test]
fn a_part_from_an_earlier_session_is_not_settled_until_lnd_replays_it() {
    let mut world = MachineHarness::auto(2);
    world.hold(1, part(1, 0, 500, 1000));
    world.up(1, 1, 50);
    world.hold(2, part(1, 0, 500, 1000));
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::NotReoffered));
    world.pass(10_000);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    assert_eq!(world.propose(1, part(1, 0, 500, 1000)), HtlcReply::Decided(Verdict::Settle));
}

#[test]
fn htlcs_from_a_stale_session_get_only_already_recorded_decisions() {
    let mut world = MachineHarness::auto(1);
    world.judge(1, whole_htlc(1, 0));
    world.up(1, 1, 50);
    let replies = world.propose_in(1, 1, vec![whole_htlc(1, 0), whole_htlc(2, 1)]);
    assert_eq!(replies, [HtlcReply::Decided(Verdict::Settle), HtlcReply::Stale]);
}

#[test]
fn a_virtual_scid_identifies_exactly_one_policy_of_one_node() {
    let mut world = MachineHarness::new(2);
    let put = |scid, fee_base_msat| Command::PutFrontNode {
        node: node(1),
        alias: "n1".into(),
        policy: FrontNodePolicy { scid, fee_base_msat, fee_ppm: 0, cltv_delta: 80 },
    };
    assert!(matches!(world.run(put(1, 5)), Reply::Rejected(Rejection::Invalid(_))));
    assert!(matches!(world.run(put(2, 0)), Reply::Rejected(Rejection::Invalid(_))), "node 2 owns scid 2");
    assert_eq!(world.run(put(100, 5)), Reply::Done);
    let front = world.state.cluster.front_node(&node(1)).unwrap();
    assert_eq!(front.policy.scid, 100);
    assert_eq!(front.policy_of(1).unwrap().fee_base_msat, 0, "the old policy stays valid");
    assert_eq!(world.run(put(1, 0)), Reply::Done);
    let front = world.state.cluster.front_node(&node(1)).unwrap();
    assert_eq!((front.policy.scid, front.former_policies.len()), (1, 1));
}

fn claim(world: &mut MachineHarness, replica: ReplicaId, stream: u8, replaces: SessionId) -> Reply {
    let stream = RequestId([stream; 16]);
    world.run(Command::ClaimLink { node: node(1), replica, stream, replaces })
}

#[test]
fn a_replica_holding_the_stream_can_claim_the_link_unless_a_newer_session_exists() {
    let mut world = MachineHarness::new(1);
    let former = world.session(1);
    assert_eq!(claim(&mut world, 2, 40, former), Reply::Session(former + 1));
    let front = world.state.cluster.front_node(&node(1)).unwrap();
    assert_eq!((front.assigned, front.session.as_ref().unwrap().owner), (Some(2), 2));
    assert_eq!(claim(&mut world, 2, 40, former), Reply::Session(former + 1), "a retry succeeds");
    assert_eq!(claim(&mut world, 3, 41, former), rejected(Rejection::StaleSession), "a late claim fails");
    assert_eq!(world.up(1, 1, 1), rejected(Rejection::NotAssigned), "the former owner");
    assert_eq!(world.state.cluster.front_node(&node(1)).unwrap().assigned, Some(2));
}

#[test]
fn a_late_claim_does_not_take_the_link_from_a_newly_assigned_owner() {
    let mut world = MachineHarness::new(1);
    let former = world.session(1);
    world.assign(1, 3);
    world.up(1, 3, 30);
    assert_eq!(claim(&mut world, 2, 40, former), rejected(Rejection::StaleSession));
    assert_eq!(world.state.cluster.front_node(&node(1)).unwrap().assigned, Some(3));
    let unknown = Command::ClaimLink { node: node(9), replica: 2, stream: RequestId([0; 16]), replaces: 0 };
    assert_eq!(world.run(unknown), rejected(Rejection::UnknownFrontNode(node(9))));
}
