//! Tests of replays of HTLCs that the link failed back without a decision in the Raft log.

use super::finals::final_event;
use super::*;
use mux_raft::machine::disk_space::{DiskSpaceCommand, Headroom};

/// Returns a link that has failed HTLC 0, half of payment 1, because the disk was full. It has space again.
fn failed_without_space() -> CoreFixture {
    let measured =
        |bytes| Command::DiskSpace(DiskSpaceCommand::Measured(Headroom { bytes, reserve_bytes: 9_000 }));
    let mut rig = CoreFixture::up();
    rig.apply(measured(0));
    rig.deliver(request(1, 0, AMOUNT / 2));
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
    rig.keep_look_ups = false;
    rig.look_up();
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
    rig
}

#[test]
fn a_replay_of_an_htlc_that_was_failed_back_completes_no_payment() {
    for is_reopened in [false, true] {
        for mut rig in [failed_without_space(), failed_without_listing()] {
            if is_reopened {
                rig.reopen();
            }
            rig.deliver(request(1, 0, AMOUNT / 2));
            rig.deliver(request(1, 1, AMOUNT / 2));
            rig.pass(100);
            assert_eq!(rig.sent, [(htlc(0), "fail"); 2]);
            rig.deliver(request(1, 2, AMOUNT / 2));
            assert_eq!((rig.verdict(0), rig.verdict(2)), (None, Some(Verdict::Settle)), "the payer's retry");
        }
    }
}

#[test]
fn a_failed_htlc_that_another_replica_has_recorded_since_gets_the_recorded_decision() {
    let settled = CoreFixture::delivered(AMOUNT);
    let mut rig = CoreFixture::with(settled.log, false);
    rig.core.unrecorded_failures.insert(htlc(0), EXPIRY);
    rig.open();
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn an_unrecorded_failure_is_forgotten_when_its_htlc_is_final_or_has_expired() {
    let mut rig = failed_without_space();
    rig.tell(|core, state, now| core.htlc_event(&final_event(0, false), state, now));
    assert!(rig.core.unrecorded_failures.is_empty());

    let mut rig = failed_without_space();
    for (height, remembered) in [(EXPIRY - 1, 1), (EXPIRY, 0)] {
        rig.tell(|core, state, now| core.tip(Some(tip(height)), state, now));
        assert_eq!(rig.core.unrecorded_failures.len(), remembered);
    }
}
