use super::reminder::WaitMessageThrottle;
use crate::log::LogStore;
use crate::machine::{LogPosition, State};
use crate::raft_types::position;
use crate::replica::core::{LocalReplica, ReplicaCore};
use crate::replica::peer_status::{
    ANSWER_MAX, PeerStatuses, check_levels, leaders_named, peer_status_within,
};
use crate::types::ReplicaId;
use futures::stream::{FuturesUnordered, StreamExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const START_PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time after the latest response within which every other running peer is expected to respond.
const ANSWER_WAIT: Duration = Duration::from_millis(300);

/// Checks that the store is not an outdated copy before the replica participates again. With an outdated store, it
/// could elect a leader that lacks entries which were committed with its acknowledgement.
///
/// Queries all peers for the last entry that this replica acknowledged. Peers that do not respond in time are skipped,
/// but a majority must respond. This delays nothing, because no leader can be elected without a majority anyway.
///
/// # Errors
/// A peer knows of an acknowledged entry that the local log lacks.
pub(super) async fn refuse_stale_log(core: &ReplicaCore, log: &LogStore) -> io::Result<()> {
    let end = core.local.cell.read(State::applied).max(log.end().unwrap_or_default());
    // Wait until openraft's metrics show the log that it loaded from disk, which takes a moment after startup.
    while log.end().is_some() && core.local.metrics().last_log_index.is_none() {
        sleep(START_PAUSE).await;
    }
    let (known, mut others) = electorate(&core.local);
    let (mut last_answer, mut reminder) = (Instant::now(), WaitMessageThrottle::new());
    // Each peer is asked until it answers, so that a silent one delays no other, and a slow answer still counts.
    let (mut requests, mut asked, mut statuses) = (FuturesUnordered::new(), BTreeSet::new(), Vec::new());
    let request = async |id, address: String| {
        let answer = peer_status_within(&core.local, ANSWER_MAX, id, &address).await;
        if answer.is_err() {
            sleep(RETRY_PAUSE).await;
        }
        (id, answer)
    };
    loop {
        others.extend(core.local.heard.callers());
        others.remove(&core.local.id);
        let unasked = others.iter().filter(|(id, _)| asked.insert(**id));
        requests.extend(unasked.map(|(id, address)| request(*id, address.clone())));
        match timeout(RETRY_PAUSE, requests.next()).await {
            Ok(Some((id, Ok(status)))) => {
                last_answer = Instant::now();
                statuses.push((id, status));
            }
            Ok(Some((id, Err(_)))) => drop(asked.remove(&id)),
            Ok(None) | Err(_) => {}
        }
        check_levels(&core.local, &statuses)?;
        judge(core.local.id, end, &statuses)?;
        let waited = last_answer.elapsed() >= ANSWER_WAIT;
        if suffice(core.local.id, &known, &mut others, &statuses, waited) {
            tracing::debug!(
                asked = others.len(),
                answered = statuses.len(),
                ?end,
                "the peers confirmed that the local Raft log is not outdated"
            );
            return Ok(());
        }
        let silent = others.iter().filter(|(id, _)| statuses.iter().all(|(other, _)| other != *id));
        let silent: Vec<_> = silent
            .map(|(id, address)| {
                format!("replica {id} at {}", core.membership.places_text(*id, Some(address)))
            })
            .collect();
        let waits = format!(
            "waiting for a majority of the members to verify this replica's Raft log; no answer from {}: start them, or \
             correct their addresses in cluster.initial_members",
            silent.join("; ")
        );
        if reminder.is_due(&waits) {
            tracing::warn!("{waits}");
        }
        core.founding.wait_for(Some(waits));
    }
}

/// The voters of a Raft membership: the old and the new set during joint consensus, otherwise one set. A quorum needs a
/// majority of each set.
type VoterSets = Vec<Vec<ReplicaId>>;

/// A membership entry and its voters.
type VoterConfig = (LogPosition, VoterSets);

/// Returns the voters of the newest membership that any replica reports. A replica that was down may list voters that
/// were removed long ago, and would wait for them forever.
fn newest(known: &VoterConfig, statuses: &PeerStatuses) -> VoterSets {
    let mut newest = known.clone();
    for (_, status) in statuses {
        let Some(at) = &status.membership else { continue };
        let at = LogPosition { term: at.term, index: at.index };
        if at > newest.0 && !status.voters.is_empty() {
            newest = (at, status.voter_sets.iter().map(|set| set.ids.clone()).collect());
        }
    }
    newest.1
}

/// Adds the peers that the responses mention to `others`, and returns whether enough peers have responded. `waited` is
/// set once the remaining peers have had time to respond.
fn suffice(
    id: ReplicaId,
    known: &VoterConfig,
    others: &mut BTreeMap<ReplicaId, String>,
    statuses: &PeerStatuses,
    waited: bool,
) -> bool {
    let learned = learn(id, others, statuses);
    let all = statuses.len() == others.len();
    !learned
        && (all || (waited && newest(known, statuses).iter().all(|voters| are_enough(id, voters, statuses))))
}

/// Adds the leaders and voters that the responses mention to `others`, because they may have joined while this replica
/// was down. Returns whether any were new.
fn learn(id: ReplicaId, others: &mut BTreeMap<ReplicaId, String>, statuses: &PeerStatuses) -> bool {
    let before = others.len();
    let voters = statuses.iter().flat_map(|(_, status)| &status.voters);
    let voters = voters.map(|voter| (voter.id, voter.address.clone()));
    let named: Vec<_> = leaders_named(statuses).chain(voters).collect();
    for (other, address) in named.into_iter().filter(|(other, address)| *other != id && !address.is_empty()) {
        others.entry(other).or_insert(address);
    }
    others.len() > before
}

/// Returns whether the responses include a leader or, together with this replica, a majority of `voters`.
fn are_enough(id: ReplicaId, voters: &[ReplicaId], statuses: &PeerStatuses) -> bool {
    let counted = |voter: &&ReplicaId| **voter == id || statuses.iter().any(|(other, _)| other == *voter);
    // A response from the current leader is enough, because it knows every recorded acknowledgement. The voters that
    // this replica knows may have been removed long ago and never respond.
    let leader = statuses.iter().any(|(_, status)| status.leads);
    leader || voters.iter().filter(counted).count() > voters.len() / 2
}

/// Returns the voters and the peers to query, from the Raft membership or, if there is none, from the configuration.
fn electorate(local: &LocalReplica) -> (VoterConfig, BTreeMap<ReplicaId, String>) {
    let membership = local.metrics().membership_config;
    let at = membership.log_id().map(position);
    let voters: Vec<_> = membership.voter_ids().collect();
    let (voters, others) = electorate_of(local.id, voters, local.other_members(), &local.configured());
    let sets = match membership.membership().get_joint_config().as_slice() {
        [] | [_] => vec![voters],
        joint => joint.iter().map(|ids| ids.iter().copied().collect()).collect(),
    };
    ((at.unwrap_or_default(), sets), others)
}

fn electorate_of(
    id: ReplicaId,
    voters: Vec<ReplicaId>,
    members: Vec<(ReplicaId, String)>,
    initial_members: &BTreeMap<ReplicaId, String>,
) -> (Vec<ReplicaId>, BTreeMap<ReplicaId, String>) {
    let voters = if voters.is_empty() { initial_members.keys().copied().collect() } else { voters };
    // Query the configured members too: they may be the only ones that still exist.
    let mut others = initial_members.clone();
    others.extend(members);
    others.remove(&id);
    (voters, others)
}

fn judge(id: ReplicaId, end: LogPosition, statuses: &PeerStatuses) -> io::Result<()> {
    for (other, status) in statuses {
        let Some(known) = &status.confirmed else { continue };
        let known = LogPosition { term: known.term, index: known.index };
        if known > end {
            return Err(io::Error::other(format!(
                "the Raft log ends with entry {} of term {}, but replica {other} knows that replica {id} had acknowledged \
                 entry {} of term {}: the data directory is an older copy, or its disk lost what was written; replica \
                 {id} must not run with this data: remove the replica, and join under a new id with an empty data directory; \
                 if a majority of the volumes was put back, restore from a backup of replica {other} instead",
                end.index, end.term, known.index, known.term
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::peer_status::PeerStatus;
    use mux_proto::mux::raft::v1 as pb;

    #[test]
    fn a_log_that_ends_before_an_entry_it_acknowledged_is_rejected_as_stale() {
        let end = LogPosition { term: 3, index: 10 };
        let knows = |known: Option<(u64, u64)>| {
            let confirmed = known.map(|(term, index)| pb::LogId { term, index });
            vec![(2, PeerStatus { confirmed, ..Default::default() })]
        };
        for (known, sound) in [
            (None, true),
            (Some((3, 10)), true),
            (Some((2, 9)), true),
            (Some((3, 11)), false),
            // The local log is long enough, but its last entry is from an older term.
            (Some((4, 10)), false),
            (Some((4, 7)), false),
        ] {
            assert_eq!(judge(1, end, &knows(known)).is_ok(), sound, "{known:?}");
        }
    }

    fn answers(from: &[ReplicaId], leader: Option<ReplicaId>) -> PeerStatuses {
        let status = |id| PeerStatus { leads: leader == Some(id), ..Default::default() };
        from.iter().map(|id| (*id, status(*id))).collect()
    }

    #[test]
    fn the_check_needs_responses_from_a_majority_of_voters_or_from_a_current_leader() {
        let voters = [1, 2, 3, 4, 5];
        for (from, leader, enough) in [
            (vec![], None, false),
            (vec![2], None, false),
            (vec![2, 5], None, true),
            // Replicas that are not known to be voters do not count.
            (vec![6, 7, 8], None, false),
            (vec![2, 6, 7, 8], None, false),
            // The majority that this replica knows was replaced while it was down.
            (vec![6, 7, 8], Some(7), true),
        ] {
            let found = are_enough(1, &voters, &answers(&from, leader));
            assert_eq!(found, enough, "{from:?}, leader {leader:?}");
        }
        assert!(are_enough(1, &[1], &Vec::new()), "a single voter needs no responses");
    }

    fn says(id: ReplicaId, at: Option<(u64, u64)>, voters: &[ReplicaId]) -> (ReplicaId, PeerStatus) {
        let membership = at.map(|(term, index)| pb::LogId { term, index });
        let voter_sets = vec![pb::VoterSet { ids: voters.to_vec() }];
        let voters = voters.iter().map(|id| pb::Voter { id: *id, address: format!("host-{id}") }).collect();
        (id, PeerStatus { membership, voters, voter_sets, ..Default::default() })
    }

    #[test]
    fn the_voters_come_from_the_newest_membership_known_locally_or_to_a_peer() {
        let known = (LogPosition { term: 2, index: 7 }, vec![vec![1, 2, 3]]);
        for (answers, expected) in [
            (vec![], vec![1, 2, 3]),
            // A replica with an empty store has no membership.
            (vec![says(4, None, &[])], vec![1, 2, 3]),
            (vec![says(4, Some((2, 5)), &[1, 2])], vec![1, 2, 3]),
            (vec![says(4, Some((4, 9)), &[3, 4, 5])], vec![3, 4, 5]),
            (vec![says(4, Some((4, 9)), &[3, 4, 5]), says(5, Some((4, 8)), &[2, 3, 4])], vec![3, 4, 5]),
        ] {
            assert_eq!(newest(&known, &answers), [expected], "{answers:?}");
        }
        // This replica and the one that responds are a majority of the three current voters. The other voters that it
        // knew are gone.
        let answers = vec![says(4, Some((4, 9)), &[3, 4, 5])];
        assert!(are_enough(3, &newest(&known, &answers)[0], &answers));
        assert!(!are_enough(3, &known.1[0], &answers));
    }

    /// Replica 3 lost its disk, and lost it again while it was being replaced by replica 1001.
    #[test]
    fn a_majority_of_each_set_is_enough_during_joint_consensus() {
        let known = (LogPosition { term: 2, index: 7 }, vec![vec![1, 2, 3]]);
        for (answering, enough) in [(2, true), (3, false), (1001, false)] {
            let (id, status) = says(answering, Some((2, 9)), &[1, 2, 3, 1001]);
            let voter_sets = [vec![1, 2, 3], vec![1, 2, 1001]].map(|ids| pb::VoterSet { ids }).into();
            let statuses = vec![(id, PeerStatus { voter_sets, ..status })];
            let mut others = [2, 3, 1001].map(|id| (id, format!("host-{id}"))).into();
            assert_eq!(suffice(1, &known, &mut others, &statuses, true), enough, "{answering}");
        }
    }

    #[test]
    fn members_and_leaders_named_in_responses_are_queried_too() {
        let mut others = BTreeMap::from([(2, "two".to_owned())]);
        let (id, answer) = says(2, Some((4, 9)), &[1, 2, 5]);
        let answer = PeerStatus { leader: 4, leader_address: "four".into(), ..answer };
        let answers = vec![(id, answer)];
        assert!(learn(1, &mut others, &answers));
        let asked: Vec<_> = others.iter().map(|(id, address)| (*id, address.as_str())).collect();
        assert_eq!(asked, [(2, "two"), (4, "four"), (5, "host-5")]);
        assert!(!learn(1, &mut others, &answers), "the responses mention no new peers");
    }

    /// Regression test: a response from every known peer is not enough if the newest membership has other voters. A
    /// replica with an older membership on disk initially queries only the members listed there.
    #[test]
    fn responses_from_all_known_peers_are_not_enough_if_they_list_more_voters() {
        let known = (LogPosition { term: 2, index: 7 }, vec![vec![1, 2, 3]]);
        let mut others = BTreeMap::from([(2, "host-2".to_owned()), (3, "host-3".to_owned())]);
        let from = |ids: &[ReplicaId]| -> PeerStatuses {
            ids.iter().map(|id| says(*id, Some((4, 9)), &[1, 2, 4, 5, 6])).collect()
        };
        let mut enough = |ids: &[ReplicaId], waited| suffice(1, &known, &mut others, &from(ids), waited);
        for waited in [false, true] {
            assert!(!enough(&[2, 3], waited), "two of five voters are not a majority");
        }
        assert!(!enough(&[2, 3, 4], false), "the other voters may still respond");
        assert!(enough(&[2, 3, 4], true), "three of five voters are a majority");
        assert!(enough(&[2, 3, 4, 5, 6], false), "all voters have responded");
        assert_eq!(others.keys().copied().collect::<Vec<_>>(), [2, 3, 4, 5, 6]);
        // Newly discovered peers are queried first, no matter how many have already responded.
        let mut others = BTreeMap::from([(2, "host-2".to_owned()), (4, "host-4".to_owned())]);
        assert!(!suffice(1, &known, &mut others, &from(&[2, 4]), true));
        assert!(suffice(1, &known, &mut others, &from(&[2, 4]), true));
    }

    #[test]
    fn the_queried_peers_are_the_members_in_the_raft_log_plus_those_in_the_configuration() {
        let named = |ids: &[ReplicaId], host: &str| -> BTreeMap<ReplicaId, String> {
            ids.iter().map(|id| (*id, format!("{host}-{id}"))).collect()
        };
        let (voters, others) = electorate_of(
            1,
            vec![1, 2, 3],
            named(&[2, 3], "log").into_iter().collect(),
            &named(&[1, 3, 7, 8], "file"),
        );
        assert_eq!(voters, [1, 2, 3], "the voters come from the Raft log");
        let mut expected = named(&[2, 3], "log");
        expected.extend(named(&[7, 8], "file"));
        assert_eq!(others, expected, "the addresses come from the Raft log");
        let (voters, others) = electorate_of(1, Vec::new(), Vec::new(), &named(&[1, 2, 3], "file"));
        assert_eq!(
            (voters, others),
            (vec![1, 2, 3], named(&[2, 3], "file")),
            "falls back to the configuration"
        );
    }
}
