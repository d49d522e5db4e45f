//! Tests each rule with a ledger that balances and with one that violates the rule.

use super::{Violation, check};
use crate::ledger::{
    ClusterView, ExpectedOutcome, FailureSource, HtlcView, InvoiceView, LndView, PartFailure, PartOutcome,
    PartRecord, PaymentOutcome, PaymentRecord, PaymentSpec, ReplicaView,
};
use mux_proto::{
    lndsim::v1::{ClientAnswer, FinalResolution, HtlcEntry},
    mux::v1::InvoiceState,
};
use mux_raft::types::{NodePubkey, PaymentHash};
use std::collections::BTreeMap;

const HASH: PaymentHash = PaymentHash([7; 32]);

/// The decision time of the payment in the balanced ledger.
const DECIDED_MS: u64 = 1_000_000;

fn node(number: u8) -> NodePubkey {
    NodePubkey([number; 33])
}

fn part(number: u8, amount_msat: u64) -> PartRecord {
    PartRecord {
        front: node(number),
        chan_id: 5,
        htlc_id: 0,
        amount_msat,
        sent_unix_ms: 1,
        ended_unix_ms: 2,
        end: Some(PartOutcome::Settled { preimage_valid: true }),
    }
}

fn answer(action: &str) -> ClientAnswer {
    ClientAnswer { action: action.into(), unix_ms: 2, ..ClientAnswer::default() }
}

fn lnd(number: u8, amount_msat: u64) -> LndView {
    LndView {
        alias: format!("lnd-{number}"),
        node: node(number),
        htlcs: vec![HtlcEntry {
            chan_id: 5,
            payment_hash: HASH.0.to_vec().into(),
            outgoing_amount_msat: amount_msat,
            answers: vec![answer("SETTLE")],
            preimage_revealed: true,
            node_paid: true,
            ..HtlcEntry::default()
        }],
        complaints: Vec::new(),
    }
}

fn replica(number: u8) -> ReplicaView {
    let htlc = |front: u8| HtlcView {
        front: node(front).0.to_vec(),
        chan_id: 5,
        htlc_id: 0,
        verdict: "settle".into(),
        final_state: "settled".into(),
    };
    let invoice = InvoiceView {
        state: InvoiceState::Settled,
        paid_msat: 300,
        received_msat: 300,
        decided_at_ms: DECIDED_MS,
        seen_decided_ms: DECIDED_MS,
        proposed_ms: DECIDED_MS,
        shows_preimage: true,
        htlcs: vec![htlc(1), htlc(2)],
    };
    ReplicaView {
        name: format!("replica-{number}"),
        state_hashes: BTreeMap::from([(10, vec![1])]),
        invoices: BTreeMap::from([(HASH, invoice)]),
        unread: BTreeMap::new(),
    }
}

/// Returns a balanced ledger: one payment in two parts through two LND nodes, with three replicas.
fn balanced() -> (Vec<PaymentRecord>, ClusterView) {
    let payment = PaymentRecord {
        order: PaymentSpec {
            label: "two parts".into(),
            hash: HASH,
            total_msat: 300,
            expect: ExpectedOutcome::Settle,
            stored: true,
            foreign: false,
            blinded: false,
        },
        parts: vec![part(1, 100), part(2, 200)],
        started_unix_ms: 1,
        ended_unix_ms: 2,
        ends: vec![PaymentOutcome::Settled],
    };
    let view = ClusterView {
        replicas: vec![replica(1), replica(2), replica(3)],
        lnds: vec![lnd(1, 100), lnd(2, 200)],
    };
    (vec![payment], view)
}

fn failure(source: FailureSource, code: u16) -> PartFailure {
    PartFailure { source, code, data: String::new() }
}

fn rules(violations: &[Violation]) -> Vec<&'static str> {
    violations.iter().map(|violation| violation.rule).collect()
}

/// Applies `breakage` to the balanced ledger and asserts that `rule` is violated.
fn assert_breaks(rule: &str, breakage: impl FnOnce(&mut PaymentRecord, &mut ClusterView)) {
    let (mut payments, mut view) = balanced();
    breakage(&mut payments[0], &mut view);
    let found = check(&payments, &view);
    assert!(rules(&found).contains(&rule), "expected {rule}, found {found:?}");
}

fn fail_second_part(payment: &mut PaymentRecord) {
    payment.parts[1].end = Some(PartOutcome::Failed(failure(FailureSource::Upstream, 0x4008)));
    payment.ends = vec![PaymentOutcome::Partial];
}

fn mark_partial(invoice: &mut InvoiceView) {
    invoice.state = InvoiceState::Partial;
    invoice.received_msat = 100;
}

fn each_replica(view: &mut ClusterView, change: impl Fn(&mut InvoiceView)) {
    for replica in &mut view.replicas {
        change(replica.invoices.get_mut(&HASH).unwrap());
    }
}

#[test]
fn balanced_books_have_no_violation() {
    let (payments, view) = balanced();
    assert_eq!(check(&payments, &view), []);
}

#[test]
fn a_virtual_node_failure_for_a_blinded_payment_is_a_violation() {
    assert_breaks("revealing_failure", |payment, _| {
        payment.order.blinded = true;
        payment.parts[1].end = Some(PartOutcome::Failed(failure(FailureSource::VirtualNode, 23)));
    });
}

#[test]
fn a_payment_without_exactly_one_final_outcome_is_a_violation() {
    assert_breaks("payment_without_end", |payment, _| payment.ends.clear());
    assert_breaks("payment_without_end", |payment, _| payment.ends = vec![PaymentOutcome::Undecided]);
    assert_breaks("payment_with_several_ends", |payment, _| payment.ends.push(PaymentOutcome::Settled));
}

#[test]
fn an_invalid_payment_that_settles_or_gets_the_wrong_failure_is_a_violation() {
    assert_breaks("bad_payment_was_settled", |payment, _| payment.order.expect = ExpectedOutcome::Fail);
    assert_breaks("wrong_failure", |payment, _| {
        payment.order.expect = ExpectedOutcome::FailWith(0x400f);
        payment.ends = vec![PaymentOutcome::Failed(failure(FailureSource::VirtualNode, 0x2002))];
    });
    let (mut payments, view) = balanced();
    payments[0].order.expect = ExpectedOutcome::FailWith(0x400f);
    payments[0].ends = vec![PaymentOutcome::Failed(failure(FailureSource::VirtualNode, 23))];
    assert!(
        !rules(&check(&payments, &view)).contains(&"wrong_failure"),
        "mpp_timeout is an acceptable failure for an invalid payment"
    );
    assert_breaks("unreadable_failure", |payment, _| {
        payment.ends = vec![PaymentOutcome::Failed(failure(FailureSource::Unreadable, 0))];
    });
}

/// Makes the virtual node reject both parts at this height, one second after they were sent.
fn refuse(payment: &mut PaymentRecord, view: &mut ClusterView, height: u32) {
    let refused = PartFailure {
        source: FailureSource::VirtualNode,
        code: 0x400f,
        data: format!("{:016x}{height:08x}", 100),
    };
    for part in &mut payment.parts {
        part.end = Some(PartOutcome::Failed(refused.clone()));
        part.ended_unix_ms = part.sent_unix_ms + 1_000;
    }
    payment.ends = vec![PaymentOutcome::Failed(refused)];
    for lnd in &mut view.lnds {
        lnd.htlcs[0] = HtlcEntry {
            chan_id: 5,
            payment_hash: HASH.0.to_vec().into(),
            outgoing_expiry: 180,
            answers: vec![answer("FAIL")],
            ..HtlcEntry::default()
        };
    }
    each_replica(view, |invoice| *invoice = InvoiceView { state: InvoiceState::Open, ..Default::default() });
}

#[test]
fn refusing_a_valid_payment_is_a_violation_unless_blocks_delays_or_a_close_explain_it() {
    assert_breaks("honest_payment_refused", |payment, view| refuse(payment, view, 103));
    for excuse in 0..6 {
        let (mut payments, mut view) = balanced();
        refuse(&mut payments[0], &mut view, if excuse == 0 { 104 } else { 103 });
        match excuse {
            1 => view.lnds[1].htlcs[0].outgoing_expiry = 170,
            2 => view.lnds[1].htlcs[0].closing_unix_ms = 1,
            3 => payments[0].order.expect = ExpectedOutcome::Any,
            4 => payments[0].parts.iter_mut().for_each(|part| part.ended_unix_ms += 1_000),
            5 => {
                let earlier = payments[0].parts[0].clone();
                refuse(&mut payments[0], &mut view, 104);
                payments[0].parts[0] = earlier;
            }
            _ => {}
        }
        assert_eq!(check(&payments, &view), [], "excuse {excuse}");
    }
}

#[test]
fn a_preimage_that_does_not_match_the_payment_hash_is_a_violation() {
    assert_breaks("invalid_preimage", |payment, _| {
        payment.parts[0].end = Some(PartOutcome::Settled { preimage_valid: false });
    });
}

#[test]
fn partial_payment_is_reported_unless_lnd_lost_the_part() {
    assert_breaks("partial_payment", |payment, view| {
        fail_second_part(payment);
        view.lnds[1].htlcs[0].node_paid = false;
        view.lnds[1].htlcs[0].answers = vec![answer("FAIL")];
    });
    let (mut payments, mut view) = balanced();
    fail_second_part(&mut payments[0]);
    lose_as_dust(&mut view);
    each_replica(&mut view, mark_partial);
    assert_eq!(check(&payments, &view), []);
    each_replica(&mut view, |invoice| invoice.state = InvoiceState::Settled);
    assert!(rules(&check(&payments, &view)).contains(&"lost_part_hidden"));
}

/// Simulates that LND accepted the second part's SETTLE, but the channel closed before the peer signed.
fn lose_as_dust(view: &mut ClusterView) {
    let htlc = &mut view.lnds[1].htlcs[0];
    htlc.node_paid = false;
    htlc.lost_as_dust = true;
    htlc.answers[0].unix_ms = DECIDED_MS + 100;
    let unix_ms = DECIDED_MS + 500;
    htlc.closing_unix_ms = unix_ms;
    htlc.r#final = Some(FinalResolution { unix_ms, ..FinalResolution::default() });
}

#[test]
fn losing_a_settled_part_is_a_violation_unless_it_is_dust_with_a_timely_settle() {
    let rejects = |rule: &str, change: fn(&mut ClusterView)| {
        assert_breaks(rule, |payment, view| {
            fail_second_part(payment);
            lose_as_dust(view);
            each_replica(view, mark_partial);
            change(view);
        });
    };
    // An HTLC with an on-chain output is replayed and can be claimed.
    rejects("part_not_settled", |view| view.lnds[1].htlcs[0].lost_as_dust = false);
    // The decision came long before the channel closed, but the SETTLE arrived too late. LND either rejected it or
    // accepted it for an HTLC that it still held.
    fn close_late(view: &mut ClusterView) {
        view.lnds[1].htlcs[0].closing_unix_ms = DECIDED_MS + 30_000;
        end_of_lost(view).unix_ms = DECIDED_MS + 30_000;
    }
    rejects("part_not_settled", |view| {
        close_late(view);
        view.lnds[1].htlcs[0].answers[0].error = "forward does not exist".into();
    });
    rejects("part_not_settled", |view| {
        close_late(view);
        view.lnds[1].htlcs[0].answers[0].unix_ms = DECIDED_MS + 40_000;
    });
}

/// Simulates that the second part's channel closed as the set was decided: no SETTLE arrived in time, and LND lost it
/// as dust.
fn lose_in_flight(payment: &mut PaymentRecord, view: &mut ClusterView) {
    fail_second_part(payment);
    let htlc = &mut view.lnds[1].htlcs[0];
    htlc.answers.clear();
    htlc.preimage_revealed = false;
    htlc.node_paid = false;
    htlc.lost_as_dust = true;
    htlc.closing_unix_ms = DECIDED_MS - 105;
    htlc.r#final = Some(FinalResolution { unix_ms: DECIDED_MS - 105, ..FinalResolution::default() });
    each_replica(view, mark_partial);
}

fn end_of_lost(view: &mut ClusterView) -> &mut FinalResolution {
    view.lnds[1].htlcs[0].r#final.as_mut().unwrap()
}

#[test]
fn losing_dust_on_chain_while_its_settle_is_in_flight_is_not_a_violation() {
    let (mut payments, mut view) = balanced();
    lose_in_flight(&mut payments[0], &mut view);
    assert_eq!(check(&payments, &view), []);

    // If the lost part is the only one, the payer never learns the preimage.
    payments[0].parts.remove(0);
    payments[0].order.total_msat = 200;
    payments[0].ends = vec![PaymentOutcome::Failed(failure(FailureSource::Upstream, 0x4008))];
    view.lnds[0].htlcs.clear();
    each_replica(&mut view, |invoice| {
        invoice.htlcs.remove(0);
        invoice.received_msat = 0;
    });
    assert_eq!(check(&payments, &view), []);
    view.lnds[1].htlcs[0].closing_unix_ms = DECIDED_MS + 8_000;
    // The closing transaction may take a long time to confirm.
    end_of_lost(&mut view).unix_ms = DECIDED_MS + 80_000;
    assert_eq!(check(&payments, &view), [], "a fault may delay the SETTLE until the channel closes");

    // The Raft log's clock stalled, so the decision's timestamp is long before LND received the HTLC.
    view.lnds[1].htlcs[0].added_unix_ms = DECIDED_MS + 31_000;
    view.lnds[1].htlcs[0].closing_unix_ms = DECIDED_MS + 33_000;
    assert_eq!(check(&payments, &view), []);
    view.lnds[1].htlcs[0].added_unix_ms = 0;

    // The Raft log's clock stalled, but the simulation recorded the real decision time in `seen_decided_ms`.
    view.lnds[1].htlcs[0].closing_unix_ms = DECIDED_MS + 40_000;
    each_replica(&mut view, |invoice| invoice.seen_decided_ms = DECIDED_MS + 38_000);
    assert_eq!(check(&payments, &view), []);
}

#[test]
fn losing_decided_dust_in_a_late_close_is_allowed_if_lnd_never_replayed_it() {
    let (mut payments, mut view) = balanced();
    lose_in_flight(&mut payments[0], &mut view);
    view.lnds[1].htlcs[0].closing_unix_ms = DECIDED_MS + 90_000;
    end_of_lost(&mut view).unix_ms = DECIDED_MS + 90_000;
    assert_ne!(check(&payments, &view), []);
    view.lnds[1].htlcs[0].never_offered_again = true;
    assert_eq!(check(&payments, &view), []);
}

#[test]
fn losing_a_decided_htlc_is_a_violation_unless_it_is_dust_with_a_settle_in_flight() {
    let rejects = |rule: &str, change: fn(&mut ClusterView)| {
        assert_breaks(rule, |payment, view| {
            lose_in_flight(payment, view);
            change(view);
        });
    };
    rejects("part_not_settled", |view| view.lnds[1].htlcs[0].r#final = None);
    rejects("part_not_settled", |view| {
        // LND failed the HTLC back off chain, although it was decided long before its expiry.
        end_of_lost(view).offchain = true;
        view.lnds[1].htlcs[0].lost_as_dust = false;
    });
    // The HTLC had an on-chain output that expired, although LND replayed it.
    rejects("part_not_settled", |view| view.lnds[1].htlcs[0].lost_as_dust = false);
    rejects("partial_payment", |view| view.lnds[1].htlcs[0].lost_as_dust = false);
    rejects("partial_without_loss", |view| view.lnds[1].htlcs[0].lost_as_dust = false);
    rejects("part_not_settled", |view| view.lnds[1].htlcs[0].answers.push(answer("FAIL")));
    // The HTLC was decided, but no SETTLE reached LND for 30 s.
    rejects("part_not_settled", |view| view.lnds[1].htlcs[0].closing_unix_ms = DECIDED_MS + 30_000);
    // The HTLC was decided after the cluster must have known that it had failed.
    rejects("part_not_settled", |view| end_of_lost(view).unix_ms = DECIDED_MS - 16_000);
    rejects("decided_when_gone", |view| end_of_lost(view).unix_ms = DECIDED_MS - 16_000);
    rejects("part_not_settled", |view| each_replica(view, |invoice| invoice.decided_at_ms = 0));
    rejects("lost_part_hidden", |view| each_replica(view, |invoice| invoice.state = InvoiceState::Settled));
}

/// Log time was a minute ahead of LND's clock, and the decision was observed before LND lost the HTLC.
#[test]
fn a_decision_is_not_reported_as_late_because_the_leaders_clock_is_ahead() {
    let (mut payments, mut view) = balanced();
    lose_in_flight(&mut payments[0], &mut view);
    end_of_lost(&mut view).unix_ms = DECIDED_MS + 100;
    each_replica(&mut view, |invoice| invoice.decided_at_ms = DECIDED_MS + 60_000);
    assert_eq!(check(&payments, &view), []);
}

/// The leader appended the decision to its Raft log and lost its quorum. LND then lost the HTLC, and the decision
/// committed when the quorum returned.
#[test]
fn a_decision_that_waited_for_a_quorum_is_checked_against_its_proposal_time() {
    let (mut payments, mut view) = balanced();
    lose_in_flight(&mut payments[0], &mut view);
    each_replica(&mut view, |invoice| invoice.seen_decided_ms = DECIDED_MS + 60_000);
    assert_eq!(check(&payments, &view), []);
    each_replica(&mut view, |invoice| invoice.proposed_ms = DECIDED_MS + 60_000);
    let broken = rules(&check(&payments, &view));
    assert!(broken.contains(&"decided_when_gone"), "{broken:?}");
}

#[test]
fn deciding_an_already_failed_htlc_is_a_violation_even_if_a_settle_was_sent() {
    assert_breaks("decided_when_gone", |payment, view| {
        lose_in_flight(payment, view);
        view.lnds[1].htlcs[0].answers = vec![answer("SETTLE")];
        end_of_lost(view).unix_ms = DECIDED_MS - 16_000;
    });
}

#[test]
fn revealing_a_preimage_without_a_decision_or_paying_twice_is_a_violation() {
    assert_breaks("revealed_without_decision", |_, view| {
        each_replica(view, |invoice| invoice.state = InvoiceState::Open);
    });
    assert_breaks("decided_without_preimage", |payment, _| {
        for part in &mut payment.parts {
            part.end = Some(PartOutcome::Failed(failure(FailureSource::FrontNode, 0x1007)));
        }
    });
    for (state, is_wrong) in [(InvoiceState::Accepted, true), (InvoiceState::Settling, false)] {
        let (payments, mut view) = balanced();
        view.replicas[1].invoices.get_mut(&HASH).unwrap().state = state;
        let wrong = rules(&check(&payments, &view));
        assert_eq!(wrong.contains(&"preimage_shown_undecided"), is_wrong, "{state:?}: {wrong:?}");
    }
    let (mut payments, view) = balanced();
    payments.push(payments[0].clone());
    assert!(rules(&check(&payments, &view)).contains(&"paid_twice"));
}

#[test]
fn amounts_that_differ_between_payers_lnd_and_the_cluster_are_violations() {
    assert_breaks("received_unpaid", |payment, _| {
        payment.parts[0].end = Some(PartOutcome::Failed(failure(FailureSource::FrontNode, 0x1007)));
    });
    assert_breaks("paid_unreceived", |_, view| {
        view.lnds[0].htlcs[0].node_paid = false;
        view.lnds[0].htlcs[0].answers.clear();
    });
    assert_breaks("paid_unknown_htlc", |_, view| view.lnds[0].htlcs.clear());
    assert_breaks("received_differs", |_, view| each_replica(view, |invoice| invoice.received_msat = 299));
    assert_breaks("sums_differ", |_, view| each_replica(view, |invoice| invoice.received_msat = 299));
    assert_breaks("received_for_unknown_invoice", |_, view| {
        view.replicas.iter_mut().for_each(|replica| replica.invoices.clear());
    });
    assert_breaks("not_final_at_the_end", |_, view| {
        each_replica(view, |invoice| invoice.state = InvoiceState::Settling);
    });
}

#[test]
fn contradictory_or_wrong_interceptor_responses_are_violations() {
    assert_breaks("failed_after_settle", |_, view| view.lnds[0].htlcs[0].answers.push(answer("FAIL")));
    assert_breaks("answered_both_ways", |_, view| view.lnds[0].htlcs[0].answers.insert(0, answer("FAIL")));
    assert_breaks("own_htlc_resumed", |_, view| view.lnds[0].htlcs[0].answers.push(answer("RESUME")));
    assert_breaks("foreign_htlc_not_resumed", |payment, _| payment.order.foreign = true);
    assert_breaks("paid_on_twice", |_, view| view.lnds[0].htlcs[0].paid_on = 2);
    let (payments, mut view) = balanced();
    view.lnds[0].htlcs[0].answers.push(ClientAnswer { ghost: true, ..answer("FAIL") });
    assert_eq!(check(&payments, &view), [], "a response to an already resolved HTLC should be ignored");
}

#[test]
fn settling_other_htlcs_than_exactly_the_decided_set_is_a_violation() {
    assert_breaks("settled_unknown_htlc", |_, view| view.lnds[0].htlcs[0].htlc_id = 9);
    assert_breaks("part_not_settled", |_, view| {
        view.lnds[0].htlcs[0].node_paid = false;
        view.lnds[0].htlcs[0].answers.clear();
    });
    assert_breaks("settled_beyond_the_set", |_, view| {
        each_replica(view, |invoice| invoice.htlcs.truncate(1));
    });
    assert_breaks("partial_without_loss", |_, view| {
        each_replica(view, |invoice| invoice.state = InvoiceState::Partial);
    });
}

#[test]
fn replicas_that_diverge_or_lose_an_acknowledged_invoice_are_reported() {
    assert_breaks("state_hashes_differ", |_, view| {
        view.replicas[1].state_hashes.insert(10, vec![2]);
    });
    assert_breaks("state_hashes_not_comparable", |_, view| {
        view.replicas[1].state_hashes = BTreeMap::from([(11, vec![2])]);
    });
    assert_breaks("acknowledged_invoice_lost", |_, view| view.replicas[1].invoices.clear());
    assert_breaks("invoice_not_readable", |_, view| {
        view.replicas[1].unread.insert(HASH, "no quorum".into());
    });
    assert_breaks("replicas_disagree", |_, view| {
        view.replicas[2].invoices.get_mut(&HASH).unwrap().paid_msat = 1;
    });
    assert_breaks("lnd_complains", |_, view| view.lnds[0].complaints.push("odd".into()));
}
