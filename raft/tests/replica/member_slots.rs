//! A replica configured by name rejoins automatically after it loses its disk, always under a new id.

use crate::cluster::{Cluster, eventually};
use crate::desired_members::change;
use crate::identity::stops;
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::members::MemberChange;
use mux_raft::replica::Replica;
use mux_raft::types::ReplicaId;
use std::time::Duration;

/// A delay longer than the leader waits before it lets a new replica replace an unreachable one.
const REASSIGNMENT_WAIT: Duration = Duration::from_secs(7);

async fn start(count: u64) -> Cluster {
    let cluster = Cluster::start_with(count, |config| config.comes_back = true).await;
    cluster.leader().await;
    let is_known = |state: &State| {
        state.feature_level() == COMMAND_FORMAT
            && (1..=count).all(|id| state.cluster.members.store_of(id).is_some())
    };
    cluster.until_all("all are known", is_known).await;
    cluster
}

/// Wipes a replica's disk and starts it. Waits until it exits after it is assigned a new id, and returns that id.
async fn is_given_an_id(cluster: &mut Cluster, seat: ReplicaId) -> ReplicaId {
    cluster.restart_empty(seat).await;
    let reason = stops(cluster.replica(seat)).await;
    assert!(
        cluster.running[&seat].state().read(|state| state.applied().index) == 0,
        "it took part in nothing"
    );
    cluster.replica(seat).comes_back_as().expect(&reason)
}

/// Wipes a replica's disk and restarts it as a supervisor would, until it is a voter again. Returns its new id.
pub(crate) async fn comes_back(cluster: &mut Cluster, seat: ReplicaId) -> ReplicaId {
    let former = cluster.status(seat).id;
    let id = is_given_an_id(cluster, seat).await;
    cluster.restart(seat).await;
    eventually("the replica votes in its former member slot", || {
        cluster.running.values().all(|replica| {
            let members = replica.status().borrow().members.clone();
            members.get(&id).is_some_and(|member| member.voter) && !members.contains_key(&former)
        })
    })
    .await;
    assert_eq!(cluster.status(seat).id, id);
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_replica_rejoins_under_a_new_id_after_each_disk_loss() {
    let mut cluster = start(3).await;
    let committed = cluster.commit(1).await.at.index;
    let (first, second) = (comes_back(&mut cluster, 2).await, comes_back(&mut cluster, 2).await);
    assert!(first > 1_000 && second > first, "{first}, {second}");
    // Replacing replica 3 needs the vote of the replica that has just rejoined.
    let third = comes_back(&mut cluster, 3).await;
    assert!(third > second);
    cluster.stop(1).await;
    eventually("a rejoined replica is the leader", || [2, 3].iter().any(|seat| cluster.status(*seat).leads))
        .await;
    assert!(cluster.commit(2).await.at.index > committed);
    cluster.start_one(1).await;
    cluster.leader().await;
    cluster.commit(1).await;
    cluster.converged().await;
    let retired = cluster.replica(1).state().read(|state| state.cluster.members.retired_replicas().clone());
    assert!(
        retired.contains(&2)
            && retired.contains(&first)
            && retired.contains(&3)
            && !retired.contains(&second)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_replica_rejoins_even_if_it_loses_its_disk_again_before_it_is_a_voter() {
    let mut cluster = start(3).await;
    // The disk is lost again before the replica has restarted under its new id.
    let first = is_given_an_id(&mut cluster, 2).await;
    let second = is_given_an_id(&mut cluster, 2).await;
    assert!(second > first);
    cluster.restart(2).await;
    eventually("the replica is admitted", || cluster.status(1).members.contains_key(&second)).await;
    // The disk is lost once more, usually before the replica has caught up.
    cluster.partitions.isolate(second, [1, 3]);
    let third = comes_back(&mut cluster, 2).await;
    for id in [1, 2, 3] {
        eventually("nobody else is left", || {
            cluster.status(id).members.keys().copied().eq([1, 3, third])
                && cluster.status(id).members.values().all(|member| member.voter)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejoining_replica_becomes_a_voter_even_if_its_former_id_was_already_removed() {
    let mut cluster = start(3).await;
    let id = is_given_an_id(&mut cluster, 2).await;
    cluster.stop(2).await;
    change(&cluster, 1, MemberChange::Remove { id: 2, force: true }).await;
    cluster.start_one(2).await;
    eventually("it votes", || cluster.status(2).members.get(&id).is_some_and(|member| member.voter)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_replica_with_the_same_name_is_refused_while_the_first_is_reachable() {
    let cluster = start(3).await;
    let second = cluster.twin_of(2);
    let second = Replica::start(second).await.unwrap();
    let told = "two replicas have the same name";
    eventually(told, || second.status().borrow().waits.as_ref().is_some_and(|waits| waits.contains(told)))
        .await;
    tokio::time::sleep(REASSIGNMENT_WAIT).await;
    assert!(second.comes_back_as().is_none() && second.status().borrow().fatal.is_none());
    cluster.commit(2).await;
    assert!((1..=3).all(|id| cluster.status(id).fatal.is_none()));
    second.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn after_losing_a_majority_of_disks_the_replicas_wait_for_an_operator() {
    let mut cluster = start(3).await;
    cluster.stop_all().await;
    for seat in [1, 2] {
        cluster.wipe(seat);
    }
    cluster.start_all().await;
    for seat in [1, 2] {
        eventually("it says what to do", || {
            cluster.status(seat).waits.is_some_and(|waits| waits.contains("restore a backup"))
        })
        .await;
    }
    let ended = tokio::time::timeout(REASSIGNMENT_WAIT, stops(cluster.replica(1))).await;
    assert!(ended.is_err(), "{ended:?}");
    assert!((1..=3).all(|seat| !cluster.status(seat).leads));
}
