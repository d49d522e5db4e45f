//! Property tests of invariants that hold for any sequence of inputs.

use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
enum RandomInput {
    Connect,
    Disconnect,
    Add(u8),
    Settle(usize),
    Fail(usize),
    Resume(usize),
    Mine(u32),
    Reorg,
    Flap,
    Leave,
    Crash,
    Kill,
    StageLimit(i32),
    Close(i32),
    Flags(bool),
    Reading(bool),
    Cut(u64),
    Wait(u64),
}

fn step() -> impl Strategy<Value = RandomInput> {
    prop_oneof![
        4 => Just(RandomInput::Connect),
        1 => Just(RandomInput::Disconnect),
        8 => (0_u8..6).prop_map(RandomInput::Add),
        6 => (0_usize..20).prop_map(RandomInput::Settle),
        3 => (0_usize..20).prop_map(RandomInput::Fail),
        2 => (0_usize..20).prop_map(RandomInput::Resume),
        3 => (1_u32..60).prop_map(RandomInput::Mine),
        1 => Just(RandomInput::Reorg),
        2 => Just(RandomInput::Flap),
        1 => Just(RandomInput::Leave),
        1 => Just(RandomInput::Crash),
        1 => Just(RandomInput::Kill),
        2 => (2_i32..=7).prop_map(RandomInput::StageLimit),
        1 => (1_i32..=3).prop_map(RandomInput::Close),
        1 => any::<bool>().prop_map(RandomInput::Flags),
        2 => any::<bool>().prop_map(RandomInput::Reading),
        1 => (0_u64..50).prop_map(RandomInput::Cut),
        1 => (1_u64..100).prop_map(RandomInput::Wait),
    ]
}

/// Adds an HTLC whose terms depend on `n`. With 0, it is forwarded over a real channel to a peer that knows the
/// preimage. With 5, its incoming amount is below the amount to forward.
fn add(fixture: &mut Fixture, n: u8, keys: &mut Vec<(HtlcKey, u8)>) {
    let real = n == 0;
    let request = ctl::AddHtlcRequest {
        incoming_expiry: fixture.core.db.chain.tip() + 10 + u32::from(n) * 12,
        outgoing_requested_chan_id: if real { OUT_CHAN } else { VIRTUAL },
        downstream_preimage: if real { vec![n; 32].into() } else { Default::default() },
        incoming_amount_msat: if n == 5 { 1000 } else { 1_001_000 },
        ..Fixture::request(n)
    };
    if let Ok(Reply::Added(key)) = fixture.apply(Input::Command(Box::new(Command::AddHtlc(request)))) {
        keys.push((key, n));
    }
}

fn perform(fixture: &mut Fixture, step: RandomInput, keys: &mut Vec<(HtlcKey, u8)>) {
    let stream = StreamId(fixture.streams);
    let try_command = |fixture: &mut Fixture, command| drop(fixture.apply(Input::Command(Box::new(command))));
    match step {
        RandomInput::Connect => {
            fixture.streams += 1;
            drop(fixture.apply(Input::StreamOpened(StreamId(fixture.streams))));
        }
        RandomInput::Disconnect => drop(fixture.apply(Input::StreamClosed(stream))),
        RandomInput::Add(n) => add(fixture, n, keys),
        RandomInput::Settle(at) => {
            if let Some((key, n)) = keys.get(at).copied() {
                fixture.settle(stream, key, n);
            }
        }
        RandomInput::Fail(at) => {
            if let Some((key, _)) = keys.get(at).copied() {
                fixture.fail(stream, key);
            }
        }
        RandomInput::Resume(at) => {
            if let Some((key, _)) = keys.get(at).copied() {
                fixture.resume(stream, key);
            }
        }
        RandomInput::Mine(blocks) => fixture.mine(blocks),
        RandomInput::Reorg => {
            drop(fixture.command(Command::Reorg(ctl::ReorgRequest { depth: 3, new_blocks: 1 })))
        }
        RandomInput::Flap => fixture.flap(),
        RandomInput::Leave => {
            drop(fixture.command(Command::PeerDisconnect(ctl::ChannelRef { chan_id: CHAN })))
        }
        RandomInput::Crash => fixture.crash(),
        RandomInput::Kill => fixture.kill(),
        RandomInput::StageLimit(limit) if limit != 6 => {
            let request = ctl::SetStageLimitRequest { chan_id: 0, limit, release_after_ms: 30 };
            fixture.command(Command::SetStageLimit(request));
        }
        RandomInput::StageLimit(_) => {}
        RandomInput::Close(commitment) => try_command(
            fixture,
            Command::ForceClose(ctl::ForceCloseRequest { chan_id: CHAN, commitment, wait_for_block: true }),
        ),
        RandomInput::Flags(on) => {
            fixture.flags(ctl::SetFlagsRequest { require_interceptor: Some(on), ..Default::default() });
        }
        RandomInput::Reading(on) => {
            fixture.reading = on;
            if on {
                drop(fixture.apply(Input::StreamSent(stream)));
            }
        }
        RandomInput::Cut(hold_slot_ms) => {
            try_command(
                fixture,
                Command::CutStreams(ctl::CutStreamsRequest { hold_slot_ms, ..Default::default() }),
            );
            drop(fixture.apply(Input::StreamClosed(stream)));
        }
        RandomInput::Wait(ms) => fixture.advance(ms),
    }
}

/// Checks that money is neither created nor destroyed.
fn check_money(fixture: &Fixture) {
    let db = &fixture.core.db;
    let mut expected: BTreeMap<u64, u64> =
        db.channels.values().map(|c| (c.chan_id, c.local_msat + c.remote_msat)).collect();
    for htlc in db.htlcs.values() {
        if !htlc.progress.stage.is_over() {
            *expected.get_mut(&htlc.terms.key.chan_id).unwrap() += htlc.terms.incoming_amount_msat;
        }
        for out in htlc.progress.forwards.iter().filter(|out| out.result.is_none()) {
            *expected.get_mut(&out.chan_id).unwrap() += out.amount_msat;
        }
    }
    for channel in db.channels.values() {
        assert_eq!(expected[&channel.chan_id], channel.capacity_sat * 1000);
    }
}

fn check(fixture: &Fixture) {
    check_money(fixture);
    let db = &fixture.core.db;
    let reported: BTreeSet<HtlcKey> = db.outcomes.iter().map(|outcome| outcome.key).collect();
    assert_eq!(reported.len(), db.outcomes.len(), "an HTLC has more than one outcome");
    assert!(db.outcomes.iter().enumerate().all(|(at, outcome)| outcome.seq == at as u64 + 1));
    for htlc in db.htlcs.values() {
        let entry = fixture.entry(htlc.terms.key);
        assert_eq!(db.live.contains(&htlc.terms.key), !htlc.progress.stage.is_over());
        if entry.node_paid {
            assert!(entry.preimage_revealed, "the node was paid without revealing the preimage");
        }
        if htlc.progress.stage.is_over() {
            assert!(reported.contains(&htlc.terms.key), "resolved HTLC {} has no outcome", htlc.terms.key);
        }
        assert!(
            entry.preimage_revealed == matches!(fixture.outcome(htlc.terms.key), Some(Resolution::Settle(_)))
        );
    }
}

proptest! {
    #[test]
    fn money_is_conserved_and_each_outcome_is_reported_once(
        steps in prop::collection::vec(step(), 1..120),
        miscounts in any::<bool>(),
    ) {
        let mut fixture = Fixture::new();
        fixture.flags(ctl::SetFlagsRequest { miscounts_packages: Some(miscounts), ..Default::default() });
        fixture.open(OUT_CHAN, 5_000_000);
        let mut keys = Vec::new();
        for step in steps {
            perform(&mut fixture, step, &mut keys);
            check(&fixture);
        }
        // Once the peers are back and the last expiry has passed, every HTLC must be resolved. (If a peer disappears
        // permanently between its revocation and its signature, an HTLC stays pending forever.)
        fixture.reading = true;
        drop(fixture.apply(Input::StreamClosed(StreamId(fixture.streams))));
        fixture.advance(1_000);
        let limit = ctl::SetStageLimitRequest::default();
        fixture.command(Command::SetStageLimit(limit));
        fixture.command(Command::PeerReconnect(ctl::ChannelRef { chan_id: 0 }));
        fixture.mine(400);
        check(&fixture);
        prop_assert!(fixture.core.db.live.is_empty());
        // The journal must reproduce the complete state.
        let before = fixture.core.ledger();
        fixture.kill();
        prop_assert_eq!(fixture.core.ledger(), before);
    }
}
