#![expect(clippy::single_range_in_vec_init, reason = "each range is the time of one call")]

use super::*;

const PREIMAGE: Preimage = Preimage([1; 32]);
const LIMITS: BudgetLimits =
    BudgetLimits { payment_max_msat: 1_000, day_max_msat: 5_000, fee_base_msat: 20, fee_ppm: 0 };

fn report(call: Option<usize>, time_ms: RangeInclusive<u64>, answer: ReportedStatus) -> PaymentReport {
    PaymentReport { hash: PREIMAGE.payment_hash(), call, time_ms, index: 0, answer }
}

fn history(handled: &[RangeInclusive<u64>], reports: Vec<PaymentReport>) -> SendHistory {
    let hash = PREIMAGE.payment_hash();
    let call = |handled: &RangeInclusive<u64>| SendCall {
        hash,
        fee_limit_msat: 30,
        handled_ms: Some(handled.clone()),
    };
    SendHistory {
        shared: Default::default(),
        budgets: vec![LIMITS],
        withdrawals: [(hash, Withdrawal { amount_msat: 1_000, budget: 0 })].into(),
        calls: handled.iter().map(call).collect(),
        reports,
    }
}

fn payout(sent_ms: u64) -> Payout {
    Payout { node: "alice".into(), hash: PREIMAGE.payment_hash(), amount_msat: 1_000, fee_msat: 10, sent_ms }
}

#[track_caller]
fn assert_finds(history: &SendHistory, payouts: &[Payout], text: &str) {
    let problems = history.check(payouts);
    assert!(matches!(&problems[..], [only] if only.contains(text)), "{problems:?}");
}

#[test]
fn a_hash_is_paid_at_most_once() {
    let history = history(&[0..=1, 2..=3], vec![]);
    assert_eq!(history.check(&[payout(5)]), [""; 0]);
    assert_finds(&history, &[payout(5), payout(6)], "was paid twice");
}

#[test]
fn only_another_send_call_explains_a_payout_after_a_refund() {
    for refund in
        [report(Some(0), 0..=20, ReportedStatus::Failed), report(None, 10..=20, ReportedStatus::NotFound)]
    {
        assert_finds(&history(&[1..=2], vec![refund.clone()]), &[payout(30)], "without another send call");
        let sent_again = history(&[1..=2, 25..=26], vec![refund]);
        assert_eq!(sent_again.check(&[payout(30)]), [""; 0]);
        assert_finds(&sent_again, &[payout(5)], "without another send call");
    }
    let not_found = |handled| history(&[handled], vec![report(None, 10..=20, ReportedStatus::NotFound)]);
    assert_eq!(not_found(12..=15).check(&[payout(30)]), [""; 0]);
    assert_finds(&not_found(1..=15), &[payout(30)], "without another send call");
}

#[test]
fn a_success_needs_a_payout_with_its_preimage_and_fee() {
    let told = |answer| history(&[0..=1], vec![report(Some(0), 0..=9, answer)]);
    assert_eq!(told(ReportedStatus::Succeeded(Some(PREIMAGE), 10)).check(&[payout(5)]), [""; 0]);
    assert_finds(&told(ReportedStatus::Succeeded(Some(PREIMAGE), 10)), &[], "its payout is None");
    assert_finds(&told(ReportedStatus::AlreadyPaid), &[], "its payout is None");
    assert_finds(&told(ReportedStatus::Succeeded(Some(PREIMAGE), 11)), &[payout(5)], "its payout is Some");
    assert_finds(
        &told(ReportedStatus::Succeeded(Some(Preimage([2; 32])), 10)),
        &[payout(5)],
        "its payout is Some",
    );
}

#[test]
fn a_track_call_sees_every_payment_that_was_reported_before_it() {
    let started = PaymentReport { index: 3, ..report(Some(0), 0..=10, ReportedStatus::InFlight) };
    let tracked =
        |time_ms| history(&[1..=2], vec![started.clone(), report(None, time_ms, ReportedStatus::NotFound)]);
    assert_eq!(tracked(9..=20).check(&[]), [""; 0]);
    assert_finds(&tracked(10..=20), &[], "after it had been reported");
}

#[test]
fn every_limit_of_a_budget_is_checked() {
    for (limits, text) in [
        (BudgetLimits { payment_max_msat: 999, ..LIMITS }, "despite"),
        (BudgetLimits { fee_base_msat: 9, ..LIMITS }, "despite"),
        (BudgetLimits { day_max_msat: 1_009, ..LIMITS }, "1010 msat were spent"),
    ] {
        assert_finds(&SendHistory { budgets: vec![limits], ..history(&[0..=1], vec![]) }, &[payout(5)], text);
    }
}
