//! Leader election after the leader has died or stopped responding.

use crate::cluster::{CONNECT_TIME, Cluster, eventually, simulate};
use mux_raft::consensus::{Consensus as _, ProposeError};
use mux_raft::types::ReplicaId;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Starts a cluster and waits until all replicas are connected. Returns it with the ids of the leader and the
/// followers.
async fn start_connected(count: u64) -> (Cluster, ReplicaId, Vec<ReplicaId>) {
    let cluster = Cluster::start(count).await;
    sleep(CONNECT_TIME).await;
    let leader = cluster.leader().await;
    let others = (1..=count).filter(|id| *id != leader).collect();
    (cluster, leader, others)
}

#[test]
fn a_leader_whose_process_dies_is_replaced_long_before_its_lease_is_over() {
    for count in [3, 5] {
        simulate(async {
            let (mut cluster, leader, others) = start_connected(count).await;
            let term = cluster.status(leader).term;
            let dies = Instant::now();
            let ended = cluster.kill(leader);
            let next = cluster.leader().await;
            assert!(dies.elapsed() < Duration::from_millis(100), "{count} replicas:  {:?}", dies.elapsed());
            assert_eq!((next, cluster.status(next).term), (others[0], term + 1), "no vote was split");
            ended.await;
            cluster.start_one(leader).await;
            sleep(CONNECT_TIME).await;
            assert_eq!(cluster.leader().await, next);
            cluster.stop_all().await;
        });
    }
}

#[test]
fn a_silent_leader_is_replaced_and_calls_stop_waiting_for_it() {
    for count in [3, 5] {
        simulate(async {
            let (mut cluster, leader, others) = start_connected(count).await;
            cluster.net.silence(leader, &cluster.members[&leader]);
            let follower = &cluster.running[&others[1]];
            let (written, read) =
                tokio::join!(follower.propose(crate::cluster::command(), None), follower.read_barrier());
            assert!(matches!(written, Err(ProposeError::Unknown(_))) && read.is_ok(), "{written:?} {read:?}");
            let next = cluster.status(others[1]).leader.unwrap();
            assert_eq!(
                cluster.status(next).silent,
                [leader].into(),
                "the links of the former leader must move"
            );
            cluster.kill(leader).await;
            cluster.stop_all().await;
        });
    }
}

#[test]
fn followers_that_wait_for_their_turn_do_not_split_the_vote_after_a_silent_leader() {
    simulate(async {
        let mut cluster = Cluster::prepare(5);
        // Every election timeout that openraft can draw is shorter than the 350 ms that it takes to detect the silence.
        cluster.configure(|config| config.timing.election_max = Duration::from_millis(340));
        cluster.start_all().await;
        sleep(CONNECT_TIME).await;
        let leader = cluster.leader().await;
        let (term, follower) = (cluster.status(leader).term, leader % 5 + 1);
        cluster.net.silence(leader, &cluster.members[&leader]);
        eventually("another replica leads", || {
            cluster.status(follower).leader.is_some_and(|id| id != leader)
        })
        .await;
        assert_eq!(cluster.status(follower).term, term + 1, "the first election must succeed");
        cluster.kill(leader).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_silent_follower_is_reported_within_half_a_second_and_causes_no_election() {
    simulate(async {
        let (mut cluster, leader, others) = start_connected(3).await;
        let term = cluster.status(leader).term;
        cluster.net.silence(others[0], &cluster.members[&others[0]]);
        sleep(Duration::from_millis(450)).await;
        assert_eq!(cluster.status(leader).silent, [others[0]].into());
        sleep(Duration::from_secs(10)).await;
        assert_eq!((cluster.status(others[0]).term, cluster.status(leader).term), (term, term));
        cluster.kill(others[0]).await;
        cluster.stop_all().await;
    });
}

/// A replica that counts as unresponsive for 600 ms also loses its links without a proxy, which fails payments.
#[test]
fn a_slow_follower_counts_as_responsive_as_soon_as_it_answers_a_heartbeat() {
    simulate(async {
        let (mut cluster, leader, others) = start_connected(3).await;
        let address = cluster.members[&others[0]].clone();
        cluster.net.delay_messages(&address, Duration::from_millis(150));
        eventually("the follower misses a probe", || !cluster.status(leader).silent.is_empty()).await;
        // Heartbeats now succeed, but so late that the leader keeps probing.
        cluster.net.delay_messages(&address, Duration::from_millis(80));
        let began = Instant::now();
        eventually("the follower is responsive", || cluster.status(leader).silent.is_empty()).await;
        assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
        cluster.stop_all().await;
    });
}

#[test]
fn a_single_follower_that_loses_its_connection_to_the_leader_starts_no_election() {
    simulate(async {
        let (mut cluster, leader, others) = start_connected(3).await;
        let (term, address) = (cluster.status(leader).term, cluster.members[&leader].clone());
        cluster.net.refuse(others[0], &address, true);
        cluster.net.break_connections(others[0], &address);
        sleep(Duration::from_secs(10)).await;
        assert_eq!((cluster.leader().await, cluster.status(leader).term), (leader, term));
        cluster.net.refuse(others[0], &address, false);
        cluster.stop_all().await;
    });
}

#[test]
fn a_leader_keeps_leadership_if_all_its_connections_break_and_are_reestablished() {
    simulate(async {
        let (mut cluster, leader, others) = start_connected(3).await;
        let term = cluster.status(leader).term;
        for other in others {
            cluster.net.break_connections(other, &cluster.members[&leader]);
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!((cluster.leader().await, cluster.status(leader).term), (leader, term));
        cluster.stop_all().await;
    });
}

/// The follower with the longest log must become the leader, even if another has a lower id.
#[test]
fn failover_elects_the_follower_with_the_longest_log_over_one_with_a_lower_id() {
    simulate(async {
        let (mut cluster, leader, others) = start_connected(3).await;
        let (behind, ahead) = (others[0], others[1]);
        // Block the leader's messages to one follower.
        let address = cluster.members[&behind].clone();
        cluster.net.refuse(leader, &address, true);
        cluster.net.break_connections(leader, &address);
        let last = || cluster.status(ahead).last_log_index;
        let before = last();
        cluster.commit(leader, crate::cluster::command()).await;
        eventually("one follower has the new entry", || last() > before).await;
        let dies = Instant::now();
        let ended = cluster.kill(leader);
        assert_eq!(cluster.leader().await, ahead);
        assert!(dies.elapsed() < Duration::from_millis(100), "{:?}", dies.elapsed());
        ended.await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_leader_whose_sync_hangs_hands_over_to_a_voter_that_is_not_stalled() {
    simulate(async {
        let (mut cluster, leader, others) = start_connected(5).await;
        let (hangs, hang) = (Instant::now(), Duration::from_secs(60));
        cluster.sync_times.lock().extend([(leader, hang), (others[0], hang)]);
        let successor = || cluster.status(others[1]).leader.filter(|id| *id != leader);
        eventually("a new leader", || successor().is_some()).await;
        let next = successor().unwrap();
        assert!(
            hangs.elapsed() < Duration::from_secs(5) && next != others[0],
            "{next} {:?}",
            hangs.elapsed()
        );
        assert!(cluster.running[&leader].is_log_stalled());
        cluster.commit(next, crate::cluster::command()).await;
        cluster.sync_times.lock().clear();
        sleep(hang).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_stalled_leader_without_a_successor_does_not_count_as_reachable() {
    simulate(async {
        let (mut cluster, leader, _) = start_connected(3).await;
        cluster.sync_times.lock().extend((1..=3).map(|id| (id, Duration::from_secs(20))));
        sleep(Duration::from_secs(4)).await;
        let members = cluster.running[&leader].members().await.unwrap_or_default();
        assert!(members.iter().all(|member| !member.reachable), "{members:?}");
        cluster.sync_times.lock().clear();
        sleep(Duration::from_secs(30)).await;
        cluster.commit(cluster.leader().await, crate::cluster::command()).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_distant_cluster_recovers_from_a_passing_delay() {
    simulate(async {
        let (mut cluster, leader, _) = start_connected(3).await;
        // Opening a stream takes one more round trip.
        cluster.net.delay_responses("/mux.raft.v1.RaftTransport/StreamAppend", Duration::from_millis(100));
        for (one_way_ms, lasts_ms) in [(50, 2_000), (110, 300), (50, 2_000)] {
            cluster
                .members
                .values()
                .for_each(|at| cluster.net.delay_messages(at, Duration::from_millis(one_way_ms)));
            sleep(Duration::from_millis(lasts_ms)).await;
        }
        assert!((1..=3).all(|id| cluster.status(id).quorum));
        let members = cluster.running[&leader].members().await.unwrap();
        assert!(members.iter().all(|member| member.reachable), "{members:?}");
        cluster.stop_all().await;
    });
}
