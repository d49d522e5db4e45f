//! What LND offers after a start, by its own count (htlcswitch/link.go, `processRemoteAdds`).

use super::*;

fn miscounting(on: bool) -> Bench {
    let mut bench = Bench::new();
    bench.flags(ctl::SetFlagsRequest {
        miscounts_packages: Some(on),
        ordered_replay: Some(true),
        ..Default::default()
    });
    bench
}

/// In one commitment.
fn add_together(bench: &mut Bench, htlcs: Vec<ctl::AddHtlcRequest>) -> Vec<HtlcKey> {
    match bench.command(Command::AddHtlcs(ctl::AddHtlcsRequest { htlcs })) {
        Reply::AddedTogether(keys) => keys,
        other => panic!("{other:?}"),
    }
}

/// To an invoice of the node itself.
fn own(n: u8) -> ctl::AddHtlcRequest {
    ctl::AddHtlcRequest { own_preimage: vec![n; 32].into(), ..Bench::request(n) }
}

fn restart(bench: &mut Bench) -> (StreamId, Vec<HtlcKey>) {
    bench.take_offers();
    bench.crash();
    let stream = bench.connect();
    (stream, bench.take_offers())
}

#[test]
fn htlcs_that_ended_are_offered_again_at_every_start() {
    let mut bench = miscounting(true);
    let stream = bench.connect();
    let keys = add_together(&mut bench, (0..4).map(Bench::request).collect());
    (0..2).for_each(|n| bench.settle(stream, keys[usize::from(n)], n));
    let (stream, offered) = restart(&mut bench);
    assert_eq!(offered, keys[2..]);
    bench.settle(stream, keys[2], 2);
    bench.fail(stream, keys[3]);
    assert_eq!((bench.truth(keys[2]), bench.truth(keys[3])), (Some((true, true)), Some((false, true))));
    let finals = bench.final_events(keys[2]).len();
    for starts in 1..3 {
        let (stream, ghosts) = restart(&mut bench);
        assert_eq!(ghosts, keys[2..]);
        assert_eq!(bench.offers.len(), 0);
        // The other way round, and nobody minds.
        bench.fail(stream, keys[2]);
        bench.settle(stream, keys[3], 3);
        assert!(bench.closed.is_empty() && bench.core.state().complaints.is_empty());
        let entry = bench.entry(keys[3]);
        assert!(!entry.preimage_revealed && entry.ghost_offers == starts);
        assert!(entry.answers.last().unwrap().ghost && !entry.answers[0].ghost);
    }
    assert_eq!((bench.truth(keys[2]), bench.truth(keys[3])), (Some((true, true)), Some((false, true))));
    assert_eq!(bench.final_events(keys[2]).len(), finals);
    bench.take_offers();
    bench.flap();
    assert_eq!(bench.take_offers(), keys[2..], "a reconnect of the peer is a start of the link too");
}

#[test]
fn a_ghost_has_all_that_an_offer_has_until_its_last_blocks() {
    let mut bench = miscounting(true);
    let stream = bench.connect();
    let keys = add_together(&mut bench, (0..2).map(Bench::request).collect());
    let first = bench.offers[1].clone();
    bench.settle(stream, keys[0], 0);
    let (stream, _) = restart(&mut bench);
    bench.settle(stream, keys[1], 1);
    bench.crash();
    bench.connect();
    assert_eq!(bench.offers, [first]);
    bench.mine_to(EXPIRY - 21);
    assert!(restart(&mut bench).1.is_empty());
}

#[test]
fn pending_htlcs_behind_the_nodes_own_payments_are_never_offered_again() {
    let mut bench = miscounting(true);
    bench.connect();
    let keys = add_together(&mut bench, vec![own(0), Bench::request(1), own(2), Bench::request(3)]);
    assert_eq!(bench.take_offers(), [keys[1], keys[3]], "the node's own are not offered");
    assert_eq!((bench.truth(keys[0]), bench.truth(keys[2])), (Some((true, true)), Some((true, true))));
    assert!(!bench.entry(keys[1]).never_offered_again);
    for _ in 0..2 {
        let (_, offered) = restart(&mut bench);
        assert_eq!(offered, [keys[3]], "taken for the first held one");
        assert!(bench.entry(keys[1]).never_offered_again && !bench.entry(keys[3]).never_offered_again);
        assert_eq!(bench.pending().len(), 2);
    }
    bench.mine_to(EXPIRY - 19);
    assert!(bench.failed_with(keys[3]).is_some());
    assert_eq!(bench.outcome(keys[1]), None, "and LND does not fail it either");
}

#[test]
fn an_answer_can_cost_a_neighbour_its_next_offer() {
    let mut bench = miscounting(true);
    let stream = bench.connect();
    let keys = add_together(&mut bench, (0..3).map(Bench::request).collect());
    bench.settle(stream, keys[0], 0);
    let (stream, offered) = restart(&mut bench);
    assert_eq!(offered, keys[1..]);
    bench.settle(stream, keys[2], 2);
    assert_eq!(restart(&mut bench).1, [keys[2]], "the ghost instead of the one that is pending");
    assert!(bench.entry(keys[1]).never_offered_again);
}

/// An HTLC for others that is acknowledged under a wrong number: one that came with it was settled, and the node was restarted.
fn with_foreign_ghost() -> (Bench, StreamId, HtlcKey) {
    let mut bench = miscounting(true);
    bench.open(OUT_CHAN, 5_000_000);
    let stream = bench.connect();
    let foreign = ctl::AddHtlcRequest {
        outgoing_requested_chan_id: OUT_CHAN,
        downstream_preimage: vec![1; 32].into(),
        ..Bench::request(1)
    };
    let keys = add_together(&mut bench, vec![Bench::request(0), foreign]);
    bench.settle(stream, keys[0], 0);
    let (stream, _) = restart(&mut bench);
    (bench, stream, keys[1])
}

/// htlcswitch/circuit_map.go, `CommitCircuits`.
#[test]
fn a_foreign_ghost_that_is_resumed_is_paid_on_a_second_time() {
    let (mut bench, stream, foreign) = with_foreign_ghost();
    bench.resume(stream, foreign);
    assert_eq!((bench.entry(foreign).paid_on, bench.entry(foreign).node_paid), (1, true));
    let (stream, ghosts) = restart(&mut bench);
    assert_eq!(ghosts, [foreign]);
    let before = bench.core.db.channels[&OUT_CHAN].local_msat;
    bench.resume(stream, foreign);
    assert_eq!((bench.entry(foreign).paid_on, bench.entry(foreign).node_paid), (2, true));
    assert_eq!(bench.core.db.channels[&OUT_CHAN].local_msat, before - 1_000_000);
}

#[test]
fn counted_right_only_what_is_pending_is_offered_again() {
    let mut bench = miscounting(false);
    let stream = bench.connect();
    let mut htlcs = vec![own(0)];
    htlcs.extend((1..4).map(Bench::request));
    let keys = add_together(&mut bench, htlcs);
    bench.settle(stream, keys[1], 1);
    let (stream, offered) = restart(&mut bench);
    assert_eq!(offered, keys[2..]);
    bench.settle(stream, keys[3], 3);
    assert_eq!(restart(&mut bench).1, [keys[2]]);
    assert!(!bench.entry(keys[2]).never_offered_again);
}

#[test]
fn htlcs_that_come_soon_after_one_another_share_a_commitment() {
    let mut bench = miscounting(true);
    let stream = bench.connect();
    let first = bench.add(0);
    bench.now_ms += 49;
    let second = bench.add(1);
    bench.now_ms += 1;
    let third = bench.add(2);
    bench.settle(stream, first, 0);
    let (stream, _) = restart(&mut bench);
    bench.settle(stream, second, 1);
    bench.settle(stream, third, 2);
    assert_eq!(restart(&mut bench).1, [second], "the third was alone");
}

#[test]
fn a_killed_process_remembers_its_packages() {
    let mut bench = miscounting(true);
    let stream = bench.connect();
    let keys = add_together(&mut bench, (0..2).map(Bench::request).collect());
    bench.settle(stream, keys[0], 0);
    let (stream, _) = restart(&mut bench);
    bench.settle(stream, keys[1], 1);
    bench.kill();
    bench.connect();
    bench.take_offers().into_iter().for_each(|key| assert_eq!(key, keys[1]));
    assert_eq!(bench.entry(keys[1]).ghost_offers, 1);
    bench.records = bench.core.dump();
    bench.kill();
    bench.connect();
    assert_eq!(bench.entry(keys[1]).ghost_offers, 2, "also when the journal was compacted");
}

/// `DeleteCircuits` follows the node's signature, `pending_htlcs` the peer's.
#[test]
fn a_foreign_ghost_is_listed_and_paid_on_a_second_time_while_its_peer_has_not_signed() {
    for (limit, locked_in) in [(ctl::Stage::Signed, true), (ctl::Stage::Revoked, false)] {
        let (mut bench, stream, foreign) = with_foreign_ghost();
        bench.limit(limit);
        bench.resume(stream, foreign);
        assert_eq!((bench.entry(foreign).paid_on, bench.stage(foreign)), (1, limit));
        bench.take_offers();
        bench.flap();
        assert_eq!(bench.take_offers(), [foreign], "offered again");
        let listed = bench.pending();
        assert_eq!((listed.len(), listed[0].locked_in, listed[0].forwarding_channel), (1, locked_in, 0));
        assert!(bench.lookup(foreign).is_err(), "no record yet");
        bench.resume(stream, foreign);
        assert_eq!(bench.entry(foreign).paid_on, 2);
        assert!(bench.core.state().complaints[0].contains("second outgoing HTLC"));
    }
}

/// htlcswitch/link.go, `CheckHtlcForward`.
#[test]
fn a_lowered_incoming_amount_prevents_a_forward_and_keeps_an_earlier_settle() {
    for limit in [None, Some(ctl::Stage::Signed), Some(ctl::Stage::Final)] {
        let (mut bench, stream, foreign) = with_foreign_ghost();
        if let Some(limit) = limit {
            bench.limit(limit);
            bench.resume(stream, foreign);
            bench.flap();
        }
        bench.answer(stream, foreign, |response| {
            response.set_action(ResolveHoldForwardAction::ResumeModified);
            response.in_amount_msat = 1;
        });
        bench.limit(ctl::Stage::Final);
        let (entry, is_paid) = (bench.entry(foreign), limit.is_some());
        assert_eq!(
            (entry.stage(), entry.paid_on, entry.node_paid),
            (ctl::Stage::Final, is_paid.into(), is_paid)
        );
    }
}
