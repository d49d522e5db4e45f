use super::*;
use mux_raft::machine::sending::PaymentEnd;
use mux_raft::types::{Msat, Preimage};

const OWN: AttemptTag = AttemptTag([1; 16]);
const EARLIER: AttemptTag = AttemptTag([2; 16]);
const PREIMAGE: Preimage = Preimage([7; 32]);

pub(in crate::sending) fn payment(root_key: u64, outcome: Option<Outcome>) -> OutgoingPayment {
    OutgoingPayment {
        partial_msat: None,
        details: Default::default(),
        hash: PREIMAGE.payment_hash(),
        id: OWN,
        index: 1,
        root_key,
        order: Default::default(),
        amount_msat: Msat(1_000),
        fee_limit_msat: Msat::ZERO,
        created_at_ms: 0,
        retry_until_ms: 0,
        attempts: Vec::new(),
        end: outcome.map(|outcome| PaymentEnd { sequence: 2, time_ms: 0, archived_at_ms: 0, outcome }),
    }
}

fn verdict(
    is_seen: bool,
    fate: &RequestDelivery,
    record: Option<(Option<AttemptTag>, RecordStatus)>,
) -> Verdict {
    judge(
        &PREIMAGE.payment_hash(),
        OWN,
        is_seen,
        matches!(record, Some((Some(OWN | EARLIER), _))),
        fate,
        record.map(|(tag, status)| PaymentRecord { tag, status }),
    )
}

fn reason(verdict: Verdict) -> Option<FailureReason> {
    match verdict {
        Verdict::Ended(Outcome::Failed(failure)) => Some(failure.reason),
        _ => None,
    }
}

fn no_route() -> RecordStatus {
    RecordStatus::Failed(failure(FailureReason::NoRoute, ""))
}

fn paid(preimage: Preimage) -> RecordStatus {
    RecordStatus::Succeeded(Success { preimage, fee_msat: Msat(5), htlcs: Vec::new(), is_foreign: false })
}

fn fates() -> [RequestDelivery; 3] {
    [
        RequestDelivery::Pending,
        RequestDelivery::Refused(failure(FailureReason::Refused, "no")),
        RequestDelivery::CutOff,
    ]
}

#[test]
fn a_missing_or_older_record_fails_an_attempt_only_after_a_refusal_or_the_cutoff() {
    for record in [None, Some((Some(EARLIER), no_route())), Some((None, no_route()))] {
        let [pending, refused, cut_off] = fates().map(|fate| verdict(false, &fate, record.clone()));
        assert_eq!(pending, Verdict::NeedsCutoff);
        assert_eq!(reason(refused), Some(FailureReason::Refused));
        assert_eq!(reason(cut_off), Some(FailureReason::Fenced));
        for fate in fates() {
            assert!(
                matches!(verdict(true, &fate, record.clone()), Verdict::Unclear(_)),
                "it may have been deleted"
            );
        }
    }
}

#[test]
fn a_failed_record_with_the_attempts_own_tag_fails_the_attempt_without_a_cutoff() {
    let failed = verdict(true, &RequestDelivery::Pending, Some((Some(OWN), no_route())));
    assert_eq!(reason(failed), Some(FailureReason::NoRoute));
}

#[test]
fn a_record_in_flight_keeps_the_attempt_open_whatever_its_tag() {
    for (fate, tag) in fates().iter().flat_map(|fate| [Some(OWN), Some(EARLIER), None].map(|tag| (fate, tag)))
    {
        for has_htlc in [false, true] {
            let verdict = verdict(false, fate, Some((tag, RecordStatus::InFlight { has_htlc })));
            assert!(matches!(verdict, Verdict::Confirmed | Verdict::Unclear(_)), "{verdict:?}");
        }
    }
}

#[test]
fn a_success_needs_the_preimage_and_is_foreign_without_a_tag_of_the_payment() {
    let is_foreign =
        |tag, preimage| match verdict(false, &RequestDelivery::Pending, Some((tag, paid(preimage)))) {
            Verdict::Ended(Outcome::Succeeded(success)) => Some(success.is_foreign),
            _ => None,
        };
    assert_eq!(is_foreign(Some(OWN), PREIMAGE), Some(false));
    assert_eq!([None, Some(AttemptTag([3; 16]))].map(|tag| is_foreign(tag, PREIMAGE)), [Some(true); 2]);
    assert_eq!(is_foreign(Some(OWN), Preimage([8; 32])), None);
}

#[test]
fn the_cutoff_follows_the_latest_deadline_that_lnd_can_compute() {
    for left_ms in [0, 1, 30_000, 60_001, u64::MAX] {
        let request = plan(NodePubkey([2; 33]), OWN, 1_000_000, left_ms);
        let deadline_ms = u64::try_from(deadline(&request).as_millis()).unwrap();
        assert_eq!(request.fence_ms, request.expires_at_ms + deadline_ms + MARGIN_MS);
        assert!(request.timeout_s >= 1, "LND reads 0 as 60");
        assert!(request.fence_ms <= 1_000_000 + CUTOFF_MS_MAX);
    }
}

#[test]
fn a_retry_after_a_final_failure_or_with_the_same_tag_breaks_an_invariant() {
    let is_valid = |reason, tag| {
        let attempt =
            |tag, failure| Attempt { request: plan(NodePubkey([2; 33]), tag, 0, 0), is_seen: false, failure };
        let attempts = vec![attempt(EARLIER, Some(failure(reason, ""))), attempt(tag, None)];
        let payment = OutgoingPayment { attempts, ..payment(1, None) };
        std::panic::catch_unwind(|| check_invariants(&payment)).is_ok()
    };
    assert!(is_valid(FailureReason::NoRoute, OWN));
    assert!(!is_valid(FailureReason::NoRoute, EARLIER));
    assert!(!is_valid(FailureReason::Fenced, OWN) && !is_valid(FailureReason::IncorrectDetails, OWN));
}
