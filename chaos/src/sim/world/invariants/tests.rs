use super::*;
use mux_raft::consensus::Member;

/// Creates the status of a follower in term 4 whose log has entries 11 to 40.
fn status() -> RaftStatus {
    RaftStatus {
        term: 4,
        last_log_index: 40,
        committed: 30,
        snapshot: 20,
        purged: 10,
        members: BTreeMap::from([(1, Member::default())]),
        ..RaftStatus::default()
    }
}

fn watch() -> InvariantChecker {
    InvariantChecker::new(3, Duration::from_secs(1), Violations::default())
}

/// Returns the violations after a replica has reported these statuses in order.
fn reported(statuses: &[RaftStatus]) -> Vec<String> {
    let (mut watch, mut known) = (watch(), ObservedStatus::default());
    for status in statuses {
        watch.check_status(SimTime::ZERO, 0, 1, status, &mut known);
    }
    watch.violations.to_vec()
}

#[test]
fn status_regressions_and_misordered_indices_are_reported() {
    let nothing: [String; 0] = [];
    assert_eq!(reported(&[status(), RaftStatus { committed: 40, ..status() }]), nothing);
    assert_eq!(
        reported(&[status(), RaftStatus::default()]),
        nothing,
        "the empty status after a start is ignored"
    );
    for (next, wrong) in [
        (RaftStatus { term: 3, ..status() }, "replica 1 regressed from term 4 to 3"),
        (RaftStatus { committed: 29, ..status() }, "replica 1 regressed from committed index 30 to 29"),
        (RaftStatus { snapshot: 19, ..status() }, "replica 1 regressed from snapshot index 20 to 19"),
        (RaftStatus { purged: 9, ..status() }, "replica 1 regressed from purged index 10 to 9"),
        (RaftStatus { snapshot: 31, ..status() }, "snapshot 31, committed 30"),
        (RaftStatus { purged: 21, ..status() }, "purged 21, snapshot 20"),
    ] {
        let reported = reported(&[status(), next]);
        assert!(reported.len() == 1 && reported[0].contains(wrong), "{wrong}: {reported:?}");
    }
}

#[test]
fn a_term_has_one_leader() {
    let leads = |term| RaftStatus { term, leads: true, ..status() };
    let mut watch = watch();
    // These leaders have no durable votes, which is reported as a separate violation.
    watch.check_status(SimTime::ZERO, 0, 1, &leads(4), &mut ObservedStatus::default());
    watch.check_status(SimTime::ZERO, 1, 2, &leads(5), &mut ObservedStatus::default());
    let both = |watch: &InvariantChecker| {
        watch.violations.to_vec().iter().filter(|text| text.contains("both leader in term 4")).count()
    };
    assert_eq!(both(&watch), 0);
    watch.check_status(SimTime::ZERO, 2, 3, &leads(4), &mut ObservedStatus::default());
    assert_eq!(both(&watch), 1, "{:?}", watch.violations);
}

#[test]
fn state_divergence_and_applied_index_regression_are_reported() {
    let (mut watch, mut first, mut second) = (watch(), ObservedStatus::default(), ObservedStatus::default());
    watch.check_applied(SimTime::ZERO, 1, 7, [7; 32], &mut first);
    watch.check_applied(SimTime::ZERO, 2, 7, [7; 32], &mut second);
    watch.check_applied(SimTime::ZERO, 1, 8, [8; 32], &mut first);
    assert!(watch.violations.is_empty());
    watch.check_applied(SimTime::ZERO, 2, 8, [9; 32], &mut second);
    watch.check_applied(SimTime::ZERO, 1, 7, [7; 32], &mut first);
    assert_eq!(
        watch.violations.to_vec(),
        [
            "at 0.000: the states of replicas 1 and 2 diverged after entry 8",
            "at 0.000: replica 1 regressed from applied index 8 to 7"
        ]
    );
}
