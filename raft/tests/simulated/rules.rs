use crate::cluster::{Cluster, WAIT_TIMEOUT, command, eventually, simulate, with_cluster};
use futures::future::join_all;
use mux_raft::consensus::{Consensus as _, ProposeError};
use mux_raft::members::{MemberChange, MemberError, RefusalKind};
use mux_raft::replica::{SnapshotConfig, Timing};
use mux_raft::testing::EngineCall;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The number of commands in flight at once.
const AT_ONCE: u64 = 20;

/// Commits the given number of commands, half through the leader and half through a follower.
async fn commit(cluster: &Cluster, commands: u64) {
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    for _ in 0..commands / AT_ONCE {
        let under_way = (0..AT_ONCE)
            .map(|number| cluster.commit(if number % 2 == 0 { leader } else { follower }, command()));
        join_all(under_way).await;
    }
}

/// Lists this process's threads that a replica would start in production. The operating system truncates their names.
fn threads_of_a_replica() -> Vec<String> {
    let names = std::fs::read_dir("/proc/self/task")
        .unwrap()
        .filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("comm")).ok());
    names.filter(|name| ["mux-log", "archive", "tokio"].iter().any(|own| name.contains(own))).collect()
}

#[test]
fn three_replicas_on_one_thread_commit_proposals_from_the_leader_and_a_follower() {
    let ((), took) = simulate(async {
        let mut cluster = Cluster::start(3).await;
        commit(&cluster, 1_000).await;
        let (index, _) = cluster.converged().await;
        assert!(index > 1_000);
        assert_eq!(threads_of_a_replica(), Vec::<String>::new());
        cluster.stop_all().await;
        assert!(
            cluster.disks.values().all(|disk| disk.steps().last() == Some(&EngineCall::Sync)),
            "a graceful shutdown syncs all writes"
        );
    });
    assert!(took > Duration::from_millis(300), "an election and a thousand commands take time: {took:?}");
    assert!(took < Duration::from_secs(20), "{took:?}");
}

#[test]
fn the_feature_level_rises_although_members_answer_late() {
    with_cluster(3, async |cluster| {
        for address in cluster.members.values() {
            cluster.net.slow_standings(address, Duration::from_secs(2));
        }
        assert!(
            (1..=3).all(|id| cluster.status(id).feature_level == 1),
            "the level rose too early for this test"
        );
        cluster.at_the_highest_level().await;
    });
}

/// One member responds immediately and another after seconds. In between, the first restarts with an older version, so
/// its earlier response must not count towards raising the level.
#[test]
fn the_feature_level_does_not_rise_if_a_member_is_downgraded_during_the_version_poll() {
    with_cluster(3, async |cluster| {
        let leader = cluster.leader().await;
        let others: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
        let (late, back) = (others[0], others[1]);
        cluster.net.slow_standings(&cluster.members[&late], Duration::from_secs(3));
        sleep(Duration::from_millis(1_500)).await;
        assert_eq!(cluster.status(leader).feature_level, 1, "the level rose too early for this test");
        cluster.stop(back).await;
        cluster.levels.insert(back, 1);
        cluster.start_one(back).await;
        let until = Instant::now() + Duration::from_secs(20);
        while Instant::now() < until {
            let level = cluster.status(leader).feature_level;
            assert_eq!(level, 1, "replica {back} supports only level 1");
            sleep(Duration::from_millis(50)).await;
        }
        cluster.stop(back).await;
        cluster.levels.clear();
        cluster.start_one(back).await;
        cluster.at_the_highest_level().await;
    });
}

/// If the new replica is unreachable, the caller must get a refusal before its deadline, not an unknown outcome.
#[test]
fn adding_an_unreachable_replica_is_refused_before_the_deadline_even_if_the_check_hangs() {
    with_cluster(3, async |cluster| {
        cluster.at_the_highest_level().await;
        let (leader, address) = (cluster.leader().await, "nobody:1");
        for late in [Duration::ZERO, Duration::from_millis(2_900), Duration::from_secs(60)] {
            cluster.net.slow_standings(address, late);
            let started = Instant::now();
            let change = MemberChange::AddLearner { id: 4, address: address.into() };
            let answer = cluster.running[&leader].change_members(change).await;
            let Err(MemberError::Refused(refusal)) = answer else { panic!("{late:?}: {answer:?}") };
            assert_eq!(refusal.kind, RefusalKind::NotYet, "{refusal:?}");
            assert!(
                started.elapsed() < Duration::from_millis(5_500),
                "{late:?}: after {:?}",
                started.elapsed()
            );
        }
    });
}

/// A stalled process may resume after a proposal's deadline has passed.
#[test]
fn a_proposal_past_its_deadline_is_not_appended_to_the_raft_log() {
    simulate(async {
        let mut cluster = Cluster::prepare(3);
        cluster.configure(|config| config.timing.propose = Duration::ZERO);
        cluster.start_all().await;
        // Wait for the leader's first entry, so that it is not mistaken for the proposal.
        eventually("the leader's first entry is applied", || {
            (1..=3).all(|id| cluster.status(id).applied >= 2)
        })
        .await;
        let leader = cluster.leader().await;
        let before = cluster.status(leader).last_log_index;
        let answer = cluster.running[&leader].propose(command(), None).await;
        assert!(matches!(answer, Err(ProposeError::Unavailable(_))), "{answer:?}");
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.status(leader).last_log_index, before);
        cluster.stop_all().await;
    });
}

/// Archive records must be fetched from the current members, not only from those that the snapshot lists.
#[test]
fn a_new_replica_catches_up_from_a_snapshot_that_lists_only_former_members() {
    simulate(async {
        let mut cluster = Cluster::prepare(3);
        // Each replica knows only itself and the one that it replaces.
        cluster.configure(|config| config.initial_members.retain(|id, _| [*id, id + 1].contains(&config.id)));
        let snapshot = SnapshotConfig { logs_since_last: 100, keep_logs: 1, purge_batch: 1 };
        cluster.configure(|config| config.snapshot = snapshot);
        cluster.start_one(1).await;
        cluster.leader().await;
        cluster.at_the_highest_level().await;
        cluster.archive(1, 0..60).await;
        eventually("the Raft log is purged after a snapshot", || cluster.status(1).purged > 50).await;
        for (leaving, joining) in [(1, 2), (2, 3)] {
            cluster.start_one(joining).await;
            let address = cluster.members[&joining].clone();
            for (via, change) in [
                (leaving, MemberChange::AddLearner { id: joining, address }),
                (leaving, MemberChange::Promote { id: joining }),
                (joining, MemberChange::Remove { id: leaving, force: true }),
            ] {
                let until = Instant::now() + WAIT_TIMEOUT;
                while let Err(error) = cluster.running[&via].change_members(change.clone()).await {
                    assert!(Instant::now() < until, "{change:?}: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            }
            let made = cluster.status(leaving).snapshot;
            assert_eq!(cluster.status(joining).snapshot, made, "a newer snapshot lists the current members");
            cluster.stop(leaving).await;
        }
        assert!(cluster.running[&3].archive_records_fetched() >= 20, "the archive was fetched too");
        cluster.stop_all().await;
    });
}

#[test]
fn a_restarted_replica_recovers_its_state_and_catches_up() {
    with_cluster(3, async |cluster| {
        commit(cluster, 100).await;
        cluster.converged().await;
        let restarted = cluster.follower().await;
        let before = cluster.running[&restarted].cell().read(|state| state.applied().index);
        cluster.stop(restarted).await;
        commit(cluster, 100).await;
        cluster.start_one(restarted).await;
        // The replica learns the latest commit index from the leader again, so it may start slightly behind.
        let state = cluster.running[&restarted].cell();
        assert!(state.read(|state| state.applied().index) + 20 >= before);
        cluster.leader().await;
        let (index, _) = cluster.converged().await;
        assert!(index >= before + 100);
    });
}

#[test]
fn the_cluster_commits_and_converges_after_all_replicas_restart() {
    with_cluster(3, async |cluster| {
        commit(cluster, 100).await;
        let before = cluster.converged().await;
        cluster.stop_all().await;
        cluster.start_all().await;
        // Wait until the new leader's first entry is applied. Before that, the replicas agree trivially, because they
        // have only re-applied the entries that they knew to be committed.
        eventually("the replicas apply new entries", || {
            cluster.running.keys().all(|id| cluster.status(*id).applied > before.0)
        })
        .await;
        cluster.converged().await;
    });
}

/// The leader has a quorum only intermittently, as on a bad network with one replica down. Losing the quorum must not
/// reset the time for which that replica has been unreachable.
#[test]
fn a_replica_with_an_empty_disk_rejoins_while_the_leader_has_only_an_intermittent_quorum() {
    simulate(async {
        let mut cluster = Cluster::prepare(3);
        cluster.configure(|config| config.comes_back = true);
        let (least, most) = (Duration::from_secs(3), Duration::from_millis(3_200));
        cluster.configure(|config| {
            config.timing = Timing { election_min: least, election_max: most, ..config.timing }
        });
        cluster.start_all().await;
        cluster.at_the_highest_level().await;
        let leader = cluster.leader().await;
        let known = |id: u64| {
            cluster.running[&leader].state().read(|state| state.cluster.members.store_of(id).is_some())
        };
        eventually("the Raft log has recorded all store ids", || (1..=3).all(known)).await;
        let [lost, other] = [1, 2].map(|step| (leader + step - 1) % 3 + 1);
        cluster.kill(lost).await;
        cluster.give_empty_disk(lost, 9);
        cluster.start_one(lost).await;
        let (started, address) = (Instant::now(), cluster.members[&other].clone());
        while cluster.running[&lost].comes_back_as().is_none() {
            assert!(started.elapsed() < WAIT_TIMEOUT, "{:?}", cluster.status(lost).waits);
            // Partition the leader for longer than its lease, but too briefly for an election.
            cluster.net.refuse(leader, &address, true);
            cluster.net.break_connections(leader, &address);
            sleep(most + Duration::from_secs(1)).await;
            assert!(!cluster.status(leader).leads, "the partitioned leader has no quorum");
            cluster.net.refuse(leader, &address, false);
            eventually("the leader has a quorum again", || cluster.status(leader).leads).await;
            sleep(Duration::from_secs(1)).await;
        }
        cluster.stop_all().await;
    });
}

/// Stops a replica while the others archive invoices, take snapshots and purge the entries that it needs. Then restarts
/// it and checks that it catches up completely.
pub(crate) async fn come_back_by_snapshot() {
    let mut cluster = Cluster::prepare(3);
    let snapshot = SnapshotConfig { logs_since_last: 50, keep_logs: 10, purge_batch: 1 };
    cluster.configure(|config| config.snapshot = snapshot);
    cluster.start_all().await;
    cluster.at_the_highest_level().await;
    let lagging = cluster.follower().await;
    let behind = cluster.status(lagging).applied;
    cluster.stop(lagging).await;
    let leader = cluster.leader().await;
    cluster.archive(leader, 0..100).await;
    commit(&cluster, 1_200).await;
    eventually("the leader has purged the entries that the follower needs", || {
        cluster.status(leader).purged > behind + 1_000
    })
    .await;
    cluster.start_one(lagging).await;
    cluster.converged().await;
    eventually("the replica caught up from a snapshot", || cluster.status(lagging).snapshot > behind).await;
    assert!(cluster.running[&lagging].archive_records_fetched() >= 100, "the archive was fetched too");
    let ends = [lagging, leader].map(|id| cluster.running[&id].cell().archive().end().unwrap());
    assert_eq!(ends[0], ends[1]);
    cluster.stop_all().await;
}

#[test]
fn a_replica_that_lags_behind_the_purged_log_catches_up_by_snapshot_and_archive() {
    simulate(come_back_by_snapshot());
}

#[test]
fn a_leader_that_stops_is_replaced() {
    with_cluster(3, async |cluster| {
        let leader = cluster.leader().await;
        cluster.stop(leader).await;
        assert_ne!(cluster.leader().await, leader);
        commit(cluster, 20).await;
    });
}
