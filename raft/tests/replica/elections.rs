use crate::cluster::{Cluster, command, eventually, request_id, timing};
use mux_raft::consensus::Consensus as _;
use mux_raft::types::LogIndex;

#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_commits_and_recovers() {
    let mut cluster = Cluster::start(1).await;
    let first = cluster.commit(1).await;
    cluster.restart(1).await;
    assert_eq!(cluster.leader().await, 1);
    let second = cluster.commit(1).await;
    assert!(second.at.index > first.at.index && second.at.term > first.at.term, "{first:?} {second:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_replicas_elect_a_leader_and_commit_proposals_made_at_any_replica() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for id in 1..=3 {
        let committed = cluster.commit(id).await;
        let applied = cluster.replica(id).state().read(|state| state.applied());
        assert!(applied >= committed.at, "applied where it was proposed");
        assert_eq!(committed.at.term, cluster.status(leader).term);
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_leader_is_replaced_and_catches_up_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.commit_many(leader, 20).await;
    cluster.stop(leader).await;
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    let committed = cluster.commit(next).await;
    cluster.start_one(leader).await;
    cluster.leader().await;
    cluster.commit(leader).await;
    let (index, _) = cluster.converged().await;
    assert!(index > committed.at.index);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarting_all_replicas_recovers_the_same_state() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for number in 0..50 {
        cluster.ask_as(leader, command(), request_id(number)).await;
    }
    let (before, _) = cluster.converged().await;
    cluster.stop_all().await;
    cluster.start_all().await;
    cluster.leader().await;
    cluster.replica(1).read_barrier().await.unwrap();
    let recovered = cluster.replica(1).state().read(|state| state.applied().index);
    assert!(recovered >= before, "{recovered} < {before}");
    cluster.commit(2).await;
    cluster.converged().await;
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_replica_does_not_depose_the_leader_when_it_returns() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let term = cluster.status(leader).term;
    cluster.isolate(follower);
    eventually("the isolated follower knows that it is alone", || !cluster.status(follower).quorum).await;
    // Wait for several election timeouts. Without pre-vote, the follower's term would grow in this time.
    tokio::time::sleep(timing().election_max * 4).await;
    assert_eq!(cluster.status(follower).term, term, "pre-vote keeps the term from growing");
    cluster.partitions.heal();
    let committed = cluster.commit(follower).await;
    assert_eq!(committed.at.term, term);
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.status(leader).term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_barrier_at_a_follower_waits_for_all_earlier_commits() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    for _ in 0..50 {
        let committed = cluster.commit(leader).await;
        let index = cluster.replica(follower).read_barrier().await.unwrap();
        assert!(index >= committed.at.index);
        let applied = cluster.replica(follower).state().read(|state| state.applied().index);
        assert!(applied >= committed.at.index);
    }
}

/// Concurrent read barriers (linearizable reads) share ReadIndex requests, but a barrier must not use a request that
/// was sent before the barrier was called.
#[tokio::test(flavor = "multi_thread")]
async fn each_concurrent_read_barrier_waits_for_all_commits_that_precede_it() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let readers = (0..40).map(|_| async {
        for _ in 0..20 {
            let committed = cluster.commit(leader).await;
            let index = cluster.replica(follower).read_barrier().await.unwrap();
            assert!(index >= committed.at.index);
        }
    });
    futures::future::join_all(readers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_request_is_applied_once() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let first = cluster.ask_as(leader, command(), request_id(1)).await;
    let follower = cluster.follower().await;
    let again = cluster.ask_as(follower, command(), request_id(1)).await;
    assert_eq!(first.reply, again.reply);
    assert!(again.at > first.at);
}

/// The status of a replica must never show more entries applied than committed, even right after it becomes the leader.
#[tokio::test(flavor = "multi_thread")]
async fn the_status_never_reports_an_applied_index_above_the_commit_index() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let watch = |cluster: &Cluster, id: u64| {
        let mut statuses = cluster.replica(id).status();
        tokio::spawn(async move {
            let mut seen = LogIndex::default();
            while statuses.changed().await.is_ok() {
                let (applied, committed) = {
                    let status = statuses.borrow_and_update();
                    (status.applied, status.committed)
                };
                assert!(applied <= committed, "applied {applied}, committed {committed}");
                seen = applied;
            }
            seen
        })
    };
    let mut watches: Vec<_> = (1..=3).map(|id| watch(&cluster, id)).collect();
    cluster.commit_many(leader, 100).await;
    let before_restart = cluster.commit(leader).await.at.index;
    cluster.replica(leader).status().wait_for(|status| status.applied >= before_restart).await.unwrap();
    cluster.restart(leader).await;
    watches.push(watch(&cluster, leader));
    let next = cluster.leader().await;
    for _ in 0..12 {
        cluster.commit_many(next, 10).await;
        let index = cluster.commit(next).await.at.index;
        for id in 1..=3 {
            cluster.replica(id).status().wait_for(|status| status.applied >= index).await.unwrap();
        }
    }
    cluster.stop_all().await;
    drop(cluster);
    for watch in watches {
        assert!(watch.await.unwrap() >= before_restart, "each task must have watched the progress");
    }
}
