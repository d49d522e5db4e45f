//! Tests of HTLCs that depend on their channel's inbound discount.

use super::*;

/// The scid of a policy with a fee, which the HTLCs of [`underpaid`] lack.
const FEE_SCID: u64 = SCID + 2;

fn underpaid(payment: u8, index: u64) -> HtlcRequest {
    HtlcRequest { outgoing_requested_chan_id: FEE_SCID, ..request(payment, index, AMOUNT) }
}

fn with_hint_fee(discount: Discount) -> CoreFixture {
    let mut rig = CoreFixture::new();
    let policy = FrontNodePolicy { scid: FEE_SCID, fee_base_msat: 7, fee_ppm: 0, cltv_delta: 80 };
    rig.apply(Command::PutFrontNode { node: NODE, alias: "n".into(), policy });
    rig.discount = discount;
    rig.open();
    assert!(rig.core.session().is_some());
    rig
}

#[test]
fn a_new_htlc_is_settled_only_if_its_discount_is_confirmed() {
    for (discount, answer, proposals) in
        [(Discount::Covers, "settle", 1), (Discount::TooSmall, "reject", 0), (Discount::Unknown, "fail", 0)]
    {
        let mut rig = with_hint_fee(discount);
        rig.deliver(underpaid(1, 0));
        rig.pass(1_000);
        assert_eq!((rig.htlc_proposals(), rig.sent.clone()), (proposals, vec![(htlc(0), answer)]));
    }
}

#[test]
fn a_discounted_htlc_waits_until_lnd_confirms_that_it_is_new() {
    let mut rig = with_hint_fee(Discount::Covers);
    rig.keep_look_ups = true;
    rig.deliver(underpaid(1, 0));
    assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 0));
    rig.look_up();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn a_refused_htlc_is_refused_again_after_the_discount_has_risen() {
    for (discount, is_reopened) in
        [(Discount::TooSmall, false), (Discount::TooSmall, true), (Discount::Unknown, false)]
    {
        let mut rig = with_hint_fee(discount);
        rig.deliver(underpaid(1, 0));
        rig.pass(1_000);
        (rig.discount, rig.others_pending) = (Discount::Covers, BTreeSet::from([0]));
        if is_reopened {
            rig.reopen();
        }
        rig.deliver(underpaid(1, 0));
        rig.deliver(underpaid(1, 1));
        assert_eq!(rig.sent[1..], [(htlc(0), "fail"), (htlc(1), "settle")], "the replay and the retry");
    }
}

#[test]
fn an_htlc_that_a_failover_delivers_again_gets_its_discount() {
    let mut rig = with_hint_fee(Discount::Covers);
    rig.others_pending = BTreeSet::from([0]);
    rig.reopen();
    rig.deliver(underpaid(1, 0));
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn an_accepted_htlc_is_settled_after_the_discount_was_withdrawn() {
    let mut rig = with_hint_fee(Discount::Covers);
    rig.no_auto_settle();
    rig.deliver(underpaid(1, 0));
    (rig.discount, rig.others_pending) = (Discount::TooSmall, BTreeSet::from([0]));
    rig.reopen();
    rig.deliver(underpaid(1, 0));
    rig.settle(1);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn a_part_that_a_backup_lacks_is_settled_after_the_discount_was_withdrawn() {
    let half = |index| HtlcRequest { outgoing_requested_chan_id: FEE_SCID, ..request(1, index, AMOUNT / 2) };
    let mut rig = with_hint_fee(Discount::Covers);
    rig.deliver(half(0));
    rig.close();
    rig.pass(1_000);
    rig.log.state().write(State::begin_anew);
    rig.apply(Command::AssignLink { node: NODE, replica: Some(ME) });
    (rig.discount, rig.others_pending) = (Discount::TooSmall, BTreeSet::from([0, 1, 2]));
    rig.open();
    for replayed in [half(0), half(1), underpaid(2, 2)] {
        rig.deliver(replayed);
    }
    rig.pass(1_000);
    rig.sent.sort_unstable();
    assert_eq!(rig.sent, [(htlc(0), "settle"), (htlc(1), "settle"), (htlc(2), "reject")]);
}

#[test]
fn a_replay_of_an_htlc_whose_proposal_was_lost_is_proposed_again() {
    let mut rig = with_hint_fee(Discount::Covers);
    rig.keep_proposals = true;
    rig.deliver(underpaid(1, 0));
    rig.discount = Discount::TooSmall;
    rig.deliver(underpaid(1, 0));
    rig.fail_kept(&unknown());
    rig.resume_commits();
    rig.pass(1_000);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn an_unknown_discount_fails_no_htlc_without_a_quorum() {
    let mut rig = with_hint_fee(Discount::Unknown);
    rig.set_quorum(false);
    rig.deliver(underpaid(1, 0));
    assert_eq!(rig.sent, []);
    rig.set_quorum(true);
    rig.pass(1_000);
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
}
