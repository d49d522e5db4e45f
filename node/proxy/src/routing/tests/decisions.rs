//! The settles that the proxy finishes by itself, and its own failures.

use super::*;
use mux_proto::mux::proxy::v1::Decision;

const REPLICA: ClientRole = ClientRole::Replica { claim: 0 };
const CLOSE_HEIGHT: u32 = EXPIRY - 38;
const GRACE: Duration = Duration::from_secs(10);

fn decision(htlc_id: u64) -> Decision {
    let preimage = preimage(htlc_id).to_vec().into();
    Decision { chan_id: CHANNEL, htlc_id, preimage, expiry: EXPIRY, close_height: CLOSE_HEIGHT }
}

impl RouterFixture {
    /// Returns a router that has just started with these decisions in its journal.
    fn restarted(decisions: impl IntoIterator<Item = Decision>) -> Self {
        let mut rig = Self::new();
        rig.router.enable_decisions();
        decisions.into_iter().for_each(|decision| assert!(rig.router.keep(rig.now, decision, true)));
        rig
    }

    fn own_responses(&mut self) -> Vec<(u64, ActionKind)> {
        self.router
            .take_durable_responses()
            .iter()
            .map(|(_, response)| (response.id.htlc_id, kind(response)))
            .collect()
    }

    fn closes(&mut self) -> Vec<u64> {
        self.router.begin_closes(self.now).into_values().flatten().map(|(htlc_id, _)| htlc_id).collect()
    }
}

#[test]
fn without_a_replica_a_pending_replay_is_settled_and_a_stale_one_is_left_alone() {
    let mut rig = RouterFixture::restarted([decision(1), decision(2)]);
    for htlc in [ours(1), ours(2), ours(3)] {
        assert_eq!(rig.deliver(htlc), []);
    }
    assert_eq!(rig.own_responses(), []);
    rig.list(&[1, 3], &[]);
    assert_eq!(rig.own_responses(), [(1, Settle)]);
    assert!(rig.router.kept_decisions().all(|kept| kept.htlc_id != 2));
}

#[test]
fn a_decision_beats_a_replicas_fail_and_the_fail_back_but_not_another_hash() {
    let mut rig = RouterFixture::restarted([decision(1), Decision { htlc_id: 2, ..decision(9) }]);
    let replica = rig.connect(REPLICA);
    for id in [1, 2] {
        assert_eq!(rig.deliver(ours(id)), [Deliver(replica, id)]);
    }
    assert_eq!((rig.answer(replica, fail(1)), rig.answer(replica, fail(2))), (vec![], vec![Lnd(2, Fail)]));
    rig.list(&[1, 2], &[]);
    assert_eq!(rig.own_responses(), [(1, Settle)]);
    assert_eq!(rig.answer(replica, settle(1)), [], "a late response is no error");
}

#[test]
fn a_channel_is_closed_in_time_until_the_htlc_is_settled_on_chain() {
    let mut rig = RouterFixture::restarted([decision(1), Decision { close_height: 0, ..decision(2) }]);
    rig.router.block(CLOSE_HEIGHT);
    assert!(rig.closes().is_empty(), "the peer may be about to reconnect");
    rig.now += GRACE;
    assert_eq!((rig.closes(), rig.closes()), (vec![1], vec![]));
    rig.router.end_close(rig.now, CHANNEL, &Default::default());
    rig.router.block(CLOSE_HEIGHT + 1);
    assert_eq!(rig.closes(), [1]);
    rig.router.end_close(rig.now, CHANNEL, &Default::default());
    // After a restart, LND may not know the channel's id.
    rig.deliver(HtlcRequest { id: Some(HtlcId { chan_id: 0, htlc_id: 1 }), ..on_chain(ours(1)) });
    assert_eq!(rig.own_responses(), [(1, Settle)]);
    rig.now += GRACE;
    assert!(rig.closes().is_empty() && rig.router.is_settled_on_chain(key(1)));
    rig.router.block(EXPIRY + 144);
    assert_eq!(rig.router.kept_decisions().count(), 0);
}

#[test]
fn the_attempts_to_close_end_when_the_channel_is_closed_although_lnd_does_not_deliver_the_htlc() {
    let mut rig = RouterFixture::restarted([decision(1)]);
    rig.router.block(CLOSE_HEIGHT);
    rig.now += GRACE;
    assert_eq!(rig.closes(), [1]);
    let found = muxd_front_node::rescue::CloseFindings { is_on_chain: true, ..Default::default() };
    rig.router.end_close(rig.now, CHANNEL, &found);
    rig.router.block(CLOSE_HEIGHT + 1);
    assert!(rig.closes().is_empty() && rig.router.is_settled_on_chain(key(1)));
    // LND still delivers it if the settle never reached the channel's link.
    rig.deliver(on_chain(ours(1)));
    assert_eq!(rig.own_responses(), [(1, Settle)]);
}

#[test]
fn on_cln_a_replay_is_settled_at_once_and_no_channel_is_closed() {
    let mut rig = RouterFixture::restarted([decision(1)]);
    rig.router.set_backend(NodeKind::Cln.properties());
    rig.deliver(ours(1));
    assert_eq!(rig.own_responses(), [(1, Settle)]);
    rig.router.block(EXPIRY - 1);
    assert!(rig.closes().is_empty());
}

#[test]
fn the_proxys_own_failure_is_journaled_first_and_marks_a_replay_until_a_decision_replaces_it() {
    let mut rig = RouterFixture::up();
    rig.router.enable_decisions();
    rig.deliver(ours(1));
    assert_eq!(rig.pass(FAIL_BACK_AFTER), []);
    let [(Some(record), response)] = &rig.router.take_durable_responses()[..] else { panic!("no response") };
    assert_eq!(*response, fail(1));

    let mut rig = RouterFixture::restarted([record.clone()]);
    rig.connect(REPLICA);
    rig.router.take_outputs();
    rig.router.intercepted(rig.now, Arc::new(ours(1)));
    assert!(
        matches!(&rig.router.take_outputs()[..], [RouterOutput::Deliver(_, request)] if request.was_failed_back)
    );
    assert!(rig.router.keep(rig.now, decision(1), true) && !rig.router.keep(rig.now, record.clone(), true));
    rig.list(&[1], &[]);
    assert_eq!(rig.own_responses(), [(1, Settle)]);
}

#[test]
fn a_replay_that_arrives_while_the_journal_is_read_waits_for_its_mark_but_not_for_a_sick_disk() {
    for is_read in [true, false] {
        let mut rig = RouterFixture::restarted([]);
        rig.router.await_journal();
        rig.connect(REPLICA);
        rig.router.take_outputs();
        assert_eq!(rig.deliver(ours(1)), []);
        if is_read {
            rig.router.loaded(rig.now, vec![Decision { preimage: Default::default(), ..decision(1) }]);
        } else {
            rig.router.tick(rig.now + Duration::from_secs(2));
        }
        let outputs = rig.router.take_outputs();
        assert!(
            matches!(&outputs[..], [RouterOutput::Deliver(_, shown)] if shown.was_failed_back == is_read)
        );
    }
}
