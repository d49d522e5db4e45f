use super::*;

fn members() -> BTreeMap<ReplicaId, String> {
    (1..=3).map(|id| (id, format!("host-{id}:1"))).collect()
}

fn named(members: &BTreeMap<ReplicaId, String>) -> Vec<pb::Voter> {
    members.iter().map(|(id, address)| pb::Voter { id: *id, address: address.clone() }).collect()
}

fn blank() -> PeerStatus {
    PeerStatus { pristine: true, first_members: named(&members()), ..Default::default() }
}

fn ready() -> PeerStatus {
    PeerStatus { would_found: true, ..blank() }
}

fn wrote(last_log_index: u64) -> PeerStatus {
    PeerStatus { pristine: false, initialized: true, last_log_index, ..blank() }
}

fn judge(marker: BootstrapMarkerState, ready: bool, others: &[PeerStatus]) -> BootstrapStep {
    let first_members = &members();
    let statuses: PeerStatuses = (2..).zip(others.iter().cloned()).collect();
    BootstrapRules { id: 1, first_members, marker, ready }.judge(&statuses)
}

const NOW: BootstrapMarkerState = BootstrapMarkerState::Given { waited: true };
const SOON: BootstrapMarkerState = BootstrapMarkerState::Given { waited: false };

#[test]
fn bootstrap_needs_a_valid_marker_and_a_majority_or_no_marker_and_all_initial_members() {
    let missing = |ids: &[ReplicaId]| BootstrapStep::Wait(BootstrapWaitReason::Missing(ids.to_vec()));
    for (marker, others, expected) in [
        (BootstrapMarkerState::None, vec![], missing(&[2, 3])),
        (BootstrapMarkerState::None, vec![blank()], missing(&[3])),
        (BootstrapMarkerState::None, vec![blank(), blank()], BootstrapStep::Ready),
        (NOW, vec![], missing(&[2, 3])),
        (NOW, vec![blank()], BootstrapStep::Ready),
        // The third member may still be starting.
        (SOON, vec![blank()], missing(&[3])),
        (SOON, vec![blank(), blank()], BootstrapStep::Ready),
        // Without a valid marker, all members may simply have lost their disks.
        (BootstrapMarkerState::Ended, vec![blank()], BootstrapStep::Wait(BootstrapWaitReason::NoOrder)),
        (
            BootstrapMarkerState::Ended,
            vec![blank(), blank()],
            BootstrapStep::Wait(BootstrapWaitReason::NoOrder),
        ),
        (BootstrapMarkerState::Ended, vec![], missing(&[2, 3])),
    ] {
        assert_eq!(judge(marker, false, &others), expected, "{marker:?} {others:?}");
    }
}

#[test]
fn bootstrap_waits_if_a_peer_already_has_a_cluster() {
    for marker in [BootstrapMarkerState::None, NOW, BootstrapMarkerState::Ended] {
        for (others, who) in [(vec![wrote(9)], 2), (vec![blank(), wrote(9)], 3), (vec![wrote(0)], 2)] {
            assert_eq!(
                judge(marker, false, &others),
                BootstrapStep::Wait(BootstrapWaitReason::HasWritten(who)),
                "{marker:?} {others:?}"
            );
        }
        // All members respond, and none has more than the entry that initializes the cluster.
        assert_eq!(judge(marker, false, &[wrote(0), blank()]), BootstrapStep::Begin);
    }
}

#[test]
fn a_ready_replica_begins_the_bootstrap_once_a_majority_is_ready() {
    assert_eq!(judge(NOW, true, &[blank(), blank()]), BootstrapStep::Ready);
    assert_eq!(judge(NOW, true, &[ready()]), BootstrapStep::Begin);
    assert_eq!(judge(NOW, true, &[wrote(0)]), BootstrapStep::Begin, "a peer has already begun");
    assert_eq!(
        judge(BootstrapMarkerState::Ended, true, &[ready()]),
        BootstrapStep::Begin,
        "the bootstrap marker expired after this replica was ready"
    );
    assert_eq!(judge(NOW, true, &[]), BootstrapStep::Ready);
    let late = judge(NOW, true, &[ready(), wrote(9)]);
    assert_eq!(
        late,
        BootstrapStep::Wait(BootstrapWaitReason::HasWritten(3)),
        "a peer with existing data stops the bootstrap even if it responds late"
    );
}

#[test]
fn bootstrap_waits_if_a_peer_lists_different_initial_members() {
    let mut other = members();
    other.insert(3, "elsewhere:1".into());
    let other = PeerStatus { first_members: named(&other), ..ready() };
    for ready in [false, true] {
        assert_eq!(
            judge(NOW, ready, std::slice::from_ref(&other)),
            BootstrapStep::Wait(BootstrapWaitReason::OtherList(2))
        );
    }
}

#[test]
fn every_bootstrap_wait_message_names_an_action_for_the_operator() {
    let first_members = &members();
    for marker in [BootstrapMarkerState::None, NOW, SOON, BootstrapMarkerState::Ended] {
        let rules = BootstrapRules { id: 1, first_members, marker, ready: false };
        for why in [
            BootstrapWaitReason::OtherList(2),
            BootstrapWaitReason::HasWritten(2),
            BootstrapWaitReason::Missing(vec![2, 3]),
            BootstrapWaitReason::NoOrder,
        ] {
            let text = rules.explain(&why);
            assert!(["start", "write", "bootstrap it"].iter().any(|verb| text.contains(verb)), "{text}");
        }
    }
}
