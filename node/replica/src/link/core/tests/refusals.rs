//! Tests of HTLCs that the link gives up without proposing them, and of their replays.

use super::*;
use mux_raft::machine::books::disk_space::{DiskSpaceCommand, Headroom};
use mux_raft::machine::level;
use muxd_front_node::NodeKind;

fn measured(bytes: u64) -> Command {
    Command::DiskSpace(DiskSpaceCommand::Measured(Headroom { bytes, reserve_bytes: 9_000 }))
}

/// Returns a link that is about to fail HTLC 0, half of payment 1, because the disk is full.
fn without_space() -> CoreFixture {
    let mut rig = CoreFixture::up();
    rig.apply(measured(0));
    rig.deliver(request(1, 0, AMOUNT / 2));
    rig
}

/// Returns a link that has failed that HTLC, and has space again.
fn failed_without_space() -> CoreFixture {
    let mut rig = without_space();
    rig.pass(5_000);
    rig.apply(measured(1_000_000));
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
    rig
}

/// Returns a link that has failed the same HTLC because LND did not list its channels in time.
fn failed_without_listing() -> CoreFixture {
    let mut rig = CoreFixture::up();
    rig.keep_look_ups = true;
    rig.deliver(request(1, 0, AMOUNT / 2));
    rig.pass(60_000);
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
    rig
}

#[test]
fn a_replay_of_an_htlc_that_another_process_failed_back_completes_no_payment() {
    for former in [failed_without_space(), failed_without_listing()] {
        let mut rig = CoreFixture::with(former.log, false);
        rig.open();
        rig.deliver(request(1, 0, AMOUNT / 2));
        rig.deliver(request(1, 1, AMOUNT / 2));
        assert_eq!(rig.sent, [(htlc(0), "fail")]);
        rig.deliver(request(1, 2, AMOUNT / 2));
        assert_eq!(rig.sent[1..], [(htlc(2), "settle"), (htlc(1), "settle")], "the payer's retry");
    }
}

#[test]
fn an_htlc_is_held_until_its_refusal_is_committed() {
    let mut rig = without_space();
    rig.keep_proposals = true;
    for _ in 0..20 {
        rig.pass(5_000);
        rig.fail_kept(&unknown());
    }
    assert_eq!(rig.sent, []);
    rig.resume_commits();
    rig.pass(1_000);
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
}

#[test]
fn a_flood_of_refused_htlcs_adds_no_entry_to_the_link_reports() {
    let mut rig = without_space();
    let before = rig.proposed.len();
    (1..200).for_each(|index| rig.deliver(request(1, index, AMOUNT / 2)));
    rig.pass(5_000);
    rig.pass(1_000);
    assert_eq!((rig.sent.len(), rig.proposed.len()), (200, before + 2));
}

#[test]
fn no_refusal_is_awaited_on_cln() {
    let mut rig = CoreFixture::new();
    rig.core.backend = NodeKind::Cln.properties();
    rig.open();
    (rig.keep_look_ups, rig.keep_proposals) = (true, true);
    rig.deliver(request(1, 0, AMOUNT));
    rig.pass(60_000);
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
    assert!(rig.proposed.iter().all(|command| command.extension().is_none()));
}

#[test]
fn below_the_floor_a_new_htlc_is_neither_proposed_nor_failed() {
    for (waited_ms, answer) in [(5_000, "settle"), (120_000, "fail")] {
        let mut rig = CoreFixture::at_level(LocalConsensus::new(ME, TIME), false, level::FLOOR - 1);
        rig.open();
        rig.deliver(request(1, 0, AMOUNT));
        rig.pass(waited_ms);
        assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 0));
        rig.apply(Command::raise_feature_level());
        (0..10).for_each(|_| rig.pass(500));
        assert_eq!(rig.sent, [(htlc(0), answer)]);
    }
}
