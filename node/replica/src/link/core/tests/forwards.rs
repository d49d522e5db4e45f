//! Only the first delivery of a new forward gets a plain RESUME.

use super::finals::{event, forward_fail};
use super::*;
use muxd_lightning::htlc::HtlcEventKind;

#[test]
fn a_replay_is_guarded_whether_or_not_its_resolution_was_reported() {
    for event in [None, Some(event(0, HtlcEventKind::Other)), Some(forward_fail(0))] {
        let mut rig = CoreFixture::up();
        rig.deliver(foreign(0));
        if let Some(event) = &event {
            rig.tell(|core, state, now| core.htlc_event(event, state, now));
        }
        rig.deliver(foreign(0));
        rig.deliver(foreign(1));
        assert_eq!(rig.sent, [(htlc(0), "resume"), (htlc(0), "guard"), (htlc(1), "resume")], "{event:?}");
    }
}

#[test]
fn a_forward_that_predates_the_stream_is_guarded() {
    for outgoing_requested_chan_id in [FOREIGN_SCID, UNANNOUNCED_SCID] {
        let mut rig = CoreFixture::new();
        rig.others_pending.insert(0);
        rig.open();
        for index in [0, 1] {
            rig.deliver(HtlcRequest { outgoing_requested_chan_id, ..foreign(index) });
        }
        assert_eq!(rig.sent, [(htlc(0), "guard"), (htlc(1), "resume")]);
    }
}

#[test]
fn a_forward_is_guarded_when_lnd_does_not_list_its_channels_in_time() {
    let mut rig = CoreFixture::up();
    rig.keep_look_ups = true;
    rig.deliver(foreign(0));
    rig.pass(9_999);
    assert_eq!(rig.sent, []);
    rig.pass(1);
    assert_eq!(rig.sent, [(htlc(0), "guard")]);
    rig.look_up();
    assert_eq!(rig.sent.len(), 1, "answered once");
}
