use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::engine::FaultInjector;
use mux_raft::consensus::{Consensus as _, ProposeError};
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::machine::level::{FLOOR, HOLD_VARIABLE};
use mux_raft::machine::sending::{AttemptTag, SendingCommand};
use mux_raft::machine::{Command, State};
use mux_raft::members::MemberChange;
use mux_raft::types::PaymentHash;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

fn level(cluster: &Cluster, id: u64) -> u16 {
    cluster.replica(id).state().read(State::feature_level)
}

fn has_written_ahead(cluster: &Cluster, id: u64) -> bool {
    std::fs::read(cluster.configs[&id].data_dir.join("log/ahead")).unwrap().iter().any(|byte| *byte != 0)
}

fn needs_newest_level() -> Command {
    Command::Sending(Box::new(SendingCommand::Cancel { hash: PaymentHash([1; 32]), id: AttemptTag([1; 16]) }))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_reaches_the_highest_level_by_itself() {
    let cluster = Cluster::start(3).await;
    cluster.leader().await;
    eventually("the level rises", || (1..=3).all(|id| level(&cluster, id) == COMMAND_FORMAT)).await;
    eventually("all replicas know each other's versions", || {
        (1..=3).all(|id| {
            let status = cluster.status(id);
            status.feature_level == COMMAND_FORMAT
                && status.members.len() == 3
                && status.members.values().all(|member| {
                    member.program.as_ref().is_some_and(|program| {
                        program.version == env!("CARGO_PKG_VERSION")
                            && program.feature_level_max == COMMAND_FORMAT
                    })
                })
        })
    })
    .await;
    let writing = async {
        while !(1..=3).all(|id| has_written_ahead(&cluster, id)) {
            cluster.commit(1).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, writing).await.expect("a replica does not use its write-ahead file");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_old_member_keeps_the_level_down_until_it_is_upgraded() {
    let mut cluster = Cluster::prepare(3);
    cluster.levels.insert(2, FLOOR);
    cluster.start_all().await;
    let leader = cluster.leader().await;
    eventually("the level rises", || (1..=3).all(|id| level(&cluster, id) == FLOOR)).await;
    // The refusal names the outdated replica, wherever the command is proposed and whichever replica is the leader.
    let refused = async |cluster: &Cluster| {
        let mut refusal = String::new();
        for _ in 0..600 {
            refusal = match cluster.replica(2).propose(needs_newest_level(), None).await {
                Err(ProposeError::Unavailable(reason)) => reason,
                other => panic!("{other:?}"),
            };
            if refusal.contains("replica 2 runs muxd") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(
            refusal.contains("replica 2 runs muxd")
                && refusal.contains(&format!("needs feature level {COMMAND_FORMAT}")),
            "{refusal}"
        );
    };
    refused(&cluster).await;
    cluster.commit_many(leader, 3).await;
    let other = if leader == 3 { 1 } else { 3 };
    cluster.transfer(leader, Some(other)).await;
    cluster.leader().await;
    refused(&cluster).await;
    // Wait for several rounds of the leader's version polling.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!((1..=3).all(|id| level(&cluster, id) == FLOOR), "the cluster keeps working at its level");
    cluster.commit(other).await;
    // The level does not rise while the old replica is down either, because it may return with the same version.
    cluster.stop(2).await;
    cluster.leader().await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!([1, 3].iter().all(|id| level(&cluster, *id) == FLOOR));
    cluster.levels.clear();
    cluster.start_one(2).await;
    eventually("the level rises", || (1..=3).all(|id| level(&cluster, id) == COMMAND_FORMAT)).await;
    let leader = cluster.leader().await;
    cluster.replica(leader).propose(needs_newest_level(), None).await.unwrap();
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_too_old_for_the_cluster_is_not_added() {
    let mut cluster = Cluster::founded(1, 2).await;
    eventually("the level rises", || level(&cluster, 1) == COMMAND_FORMAT).await;
    let address = cluster.configs[&2].listen.to_string();
    let add = MemberChange::AddLearner { id: 2, address };
    let absent = cluster.replica(1).change_members(add.clone()).await.unwrap_err();
    assert!(absent.to_string().contains("start it before it is added"), "{absent}");
    cluster.levels.insert(2, 1);
    cluster.start_one(2).await;
    let old = cluster.replica(1).change_members(add.clone()).await.unwrap_err();
    assert!(old.to_string().contains("needs muxd 0.11.0 or later; replica 2 runs muxd"), "{old}");
    assert_eq!(cluster.status(1).members.len(), 1);
    cluster.stop(2).await;
    cluster.levels.clear();
    cluster.start_and_join(1, 2).await;
    cluster.commit(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_too_old_for_the_level_stops_and_reports_the_required_version_at_each_start() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let later = Command::RaiseFeatureLevel { level: COMMAND_FORMAT + 1, version: "7.8.9".into() };
    let outcome = cluster.replica(1).propose(later, None).await.unwrap_err();
    assert!(matches!(outcome, ProposeError::Unknown(_)), "it is in the log: {outcome}");
    let reason = tokio::time::timeout(WAIT_TIMEOUT, cluster.replica(1).stopped()).await.unwrap();
    assert!(reason.contains("needs muxd 7.8.9 or later"), "{reason}");
    eventually("the status says so", || cluster.status(1).fatal.is_some_and(|fatal| fatal == reason)).await;
    cluster.stop(1).await;
    let reason = match cluster.try_start(1).await {
        Err(error) => error.to_string(),
        Ok(replica) => tokio::time::timeout(WAIT_TIMEOUT, replica.stopped()).await.unwrap(),
    };
    assert!(reason.contains("needs muxd 7.8.9 or later"), "{reason}");
}

/// Tries to add an outdated replica to a single-replica cluster while the entry that raises the level is not yet
/// durable. Returns false if the level rose before the disk could be blocked.
async fn an_old_one_is_added_while_the_level_rises() -> bool {
    let (mut cluster, disk) = (Cluster::prepare(2), FaultInjector::default());
    cluster.configure(|config| config.initial_members.retain(|id, _| *id != 2));
    cluster.engines.insert(1, Arc::new(disk.clone()));
    cluster.levels = BTreeMap::from([(1, 1), (2, 1)]);
    cluster.start_one(1).await;
    cluster.leader_among(&[1]).await;
    cluster.commit(1).await;
    cluster.start_one(2).await;
    cluster.stop(1).await;
    cluster.levels.remove(&1);
    cluster.start_one(1).await;
    let applied = |cluster: &Cluster| cluster.replica(1).state().read(|state| state.applied().term);
    eventually("it leads again", || {
        let status = cluster.status(1);
        status.leads && applied(&cluster) == status.term
    })
    .await;
    disk.hold();
    // The leader polls the members' versions every second.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let rises = level(&cluster, 1) == 1;
    let address = cluster.configs[&2].listen.to_string();
    let adding = cluster.replica(1).change_members(MemberChange::AddLearner { id: 2, address });
    let releasing = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        disk.release();
    };
    let (added, ()) = tokio::join!(adding, releasing);
    let refusal = added.unwrap_err().to_string();
    assert!(refusal.contains("needs muxd 0.11.0 or later; replica 2 runs muxd"), "{refusal}");
    assert_eq!((level(&cluster, 1), cluster.status(1).members.len()), (COMMAND_FORMAT, 1));
    cluster.stop_all().await;
    rises
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_too_old_is_not_added_while_the_level_rises() {
    for _ in 0..10 {
        if an_old_one_is_added_while_the_level_rises().await {
            return;
        }
    }
    panic!("the level always rose before the disk was blocked");
}

/// Bootstraps a cluster of three initial members without replica 3.
async fn two_of_three(levels: &[(u64, u16)]) -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.levels.extend(levels.iter().copied());
    cluster.configure(|config| config.founding = crate::bootstrap::order(3_600));
    cluster.start_each([1, 2]).await;
    cluster.leader().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_does_not_wait_for_an_initial_member_that_never_ran() {
    let mut cluster = two_of_three(&[]).await;
    eventually("the level rises", || (1..=2).all(|id| level(&cluster, id) == COMMAND_FORMAT)).await;
    cluster.start_one(3).await;
    eventually("the late member joins", || level(&cluster, 3) == COMMAND_FORMAT).await;
    cluster.commit(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_starts_at_the_level_of_its_oldest_responding_member() {
    let cluster = two_of_three(&[(2, FLOOR)]).await;
    eventually("the level rises", || (1..=2).all(|id| cluster.status(id).feature_level > 1)).await;
    assert_eq!([level(&cluster, 1), level(&cluster, 2)], [FLOOR, FLOOR]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_command_of_a_new_cluster_waits_for_its_level() {
    let cluster = Cluster::start(3).await;
    cluster.replica(cluster.leader().await).propose(Command::WidenMargin, None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_before_the_previous_one_is_upgraded_only_by_stopping_all_replicas() {
    let mut cluster = Cluster::prepare(3);
    cluster.levels.extend((1..=3).map(|id| (id, FLOOR - 2)));
    cluster.start_all().await;
    cluster.leader().await;
    eventually("the level rises", || (1..=3).all(|id| level(&cluster, id) == FLOOR - 2)).await;
    cluster.stop(1).await;
    cluster.levels.remove(&1);
    cluster.start_one(1).await;
    let reason = tokio::time::timeout(WAIT_TIMEOUT, cluster.replica(1).stopped()).await.unwrap();
    assert!(
        reason.contains("is older than version 0.10.0") && reason.contains("Stop all replicas"),
        "{reason}"
    );
    assert!(!has_written_ahead(&cluster, 1), "the old release must be able to open the store again");

    cluster.stop_all().await;
    cluster.levels.clear();
    cluster.start_each([1, 2]).await;
    let leader = cluster.leader_among(&[1, 2]).await;
    let refusal = cluster.replica(leader).propose(Command::WidenMargin, None).await.unwrap_err().to_string();
    assert!(refusal.contains("replica 3 has not reported its version"), "{refusal}");
    cluster.replica(leader).change_members(MemberChange::Remove { id: 3, force: false }).await.unwrap();
    eventually("the level rises", || (1..=2).all(|id| level(&cluster, id) == COMMAND_FORMAT)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_does_not_start_next_to_a_peer_that_holds_the_level_below_the_floor() {
    let mut cluster = Cluster::prepare(2);
    // The peer is of the previous release, so only its hold is in the way.
    cluster.levels.insert(2, FLOOR);
    cluster.start_holding(2, FLOOR - 1).await;
    cluster.start_one(1).await;
    let reason = tokio::time::timeout(WAIT_TIMEOUT, cluster.replica(1).stopped()).await.unwrap();
    assert!(
        reason.contains("replica 2 holds the feature level below") && reason.contains(HOLD_VARIABLE),
        "{reason}"
    );
}
