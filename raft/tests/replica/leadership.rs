use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::engine::FaultInjector;
use mux_raft::consensus::{Consensus as _, ProposeError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An advance of log time that only a clock jump can cause. The tests shift clocks by at least five hours.
const JUMP_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_leadership_transfer_makes_the_requested_voter_the_leader() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.working_leader().await;
    let target = cluster.follower().await;
    let moved = cluster.transfer(leader, Some(target)).await;
    assert_eq!(moved, target);
    eventually("all know it", || (1..=3).all(|id| cluster.status(id).leader == Some(target))).await;
    cluster.commit(leader).await;
    let anybody = cluster.transfer(target, None).await;
    assert_ne!(anybody, target);
    eventually("all know it", || (1..=3).all(|id| cluster.status(id).leader == Some(anybody))).await;
    let bystander = (1..=3).find(|id| *id != anybody).unwrap();
    let next = cluster.transfer(bystander, Some(bystander)).await;
    assert_eq!(next, bystander, "any replica forwards the transfer request");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leadership_transfer_to_the_leader_a_non_voter_or_an_unreachable_voter_is_refused() {
    // Lengthen the time for which the leader still considers an unreachable replica to be responsive.
    let mut cluster =
        Cluster::start_with(3, |config| config.timing.election_max = Duration::from_secs(4)).await;
    let leader = cluster.working_leader().await;
    let gone = cluster.follower().await;
    cluster.converged().await;
    cluster.isolate(gone);
    let refused = async |target| match cluster.replica(leader).transfer_leader(Some(target)).await {
        Err(ProposeError::Unavailable(reason)) => reason,
        other => panic!("{target}: {other:?}"),
    };
    // If the leader has just appended a tick, the refusal says "not caught up" instead.
    let is_gone = |reason: &str| {
        reason.contains("does not answer") || reason.contains("is not caught up with the leader's log")
    };
    let reason = refused(gone).await;
    assert!(is_gone(&reason), "{reason}");
    let reason = refused(leader).await;
    assert!(reason.contains("is already the leader"), "{reason}");
    let reason = refused(9).await;
    assert!(reason.contains("is not a voter"), "{reason}");
    cluster.stop(gone).await;
    let reason = cluster.replica(leader).transfer_leader(Some(gone)).await.unwrap_err().to_string();
    assert!(is_gone(&reason), "{reason}");
    assert_eq!(cluster.leader().await, leader, "and nothing has happened");
    cluster.commit(leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_stalled_disk_is_unreachable_until_the_disk_recovers() {
    let mut cluster = Cluster::prepare(3);
    let faults: BTreeMap<u64, FaultInjector> = (1..=3).map(|id| (id, FaultInjector::default())).collect();
    cluster.engines = faults.iter().map(|(id, one)| (*id, Arc::new(one.clone()) as _)).collect();
    cluster.start_all().await;
    cluster.working_leader().await;
    let stalled = cluster.follower().await;
    eventually("the follower has a quorum", || cluster.status(stalled).quorum).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != stalled).collect();
    faults[&stalled].hold();
    eventually("the follower has no quorum", || !cluster.status(stalled).quorum).await;
    let leader = cluster.leader_among(&others).await;
    cluster.commit(leader).await;
    let members = cluster.replica(leader).members().await.unwrap();
    assert!(members.iter().any(|member| member.id == stalled && !member.reachable), "{members:?}");
    faults[&stalled].release();
    eventually("the follower has a quorum again", || cluster.status(stalled).quorum).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_to_a_voter_with_a_stalled_disk_fails_and_the_cluster_still_has_a_leader() {
    let mut cluster = Cluster::prepare(3);
    let faults: BTreeMap<u64, FaultInjector> = (1..=3).map(|id| (id, FaultInjector::default())).collect();
    cluster.engines = faults.iter().map(|(id, one)| (*id, Arc::new(one.clone()) as _)).collect();
    cluster.start_all().await;
    cluster.working_leader().await;
    let target = cluster.follower().await;
    let started = Instant::now();
    let message = loop {
        assert!(started.elapsed() < WAIT_TIMEOUT);
        let leader = cluster.leader_among(&[1, 2, 3]).await;
        assert_ne!(leader, target);
        cluster.converged().await;
        // The target responds and has all entries, but cannot persist its own vote.
        faults[&target].hold();
        let moved = cluster.replica(leader).transfer_leader(Some(target)).await;
        let Err(ProposeError::Unavailable(message)) = moved else { panic!("{moved:?}") };
        // If an entry was appended in between, the transfer was not attempted, so retry.
        if !message.contains("caught up with the leader's log") {
            break message;
        }
        faults[&target].release();
    };
    let others: Vec<u64> = (1..=3).filter(|id| *id != target).collect();
    let now = cluster.leader_among(&others).await;
    cluster.commit(now).await;
    assert!(
        message.contains(&format!("replica {target} did not take over; replica {now} is now the leader")),
        "{message}"
    );
    faults[&target].release();
    cluster.leader().await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_clock_five_hours_ahead_loses_leadership_without_moving_log_time() {
    shift_the_leaders_clock(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_clock_hours_behind_loses_leadership_without_decreasing_log_time() {
    shift_the_leaders_clock(-7).await;
}

async fn shift_the_leaders_clock(hours: i64) {
    let cluster = Cluster::start(3).await;
    let leader = cluster.working_leader().await;
    let log_time = || cluster.replica(1).state().read(|state| state.time_ms());
    let before = log_time();
    assert!(before > 1_700_000_000_000, "log time is wall time: {before}");
    cluster.clocks[&leader].set_offset_ms(hours * 3_600_000);
    let mut last = before;
    tokio::time::timeout(WAIT_TIMEOUT, async {
        while cluster.status(leader).leader.is_none_or(|now| now == leader) {
            let _ = cluster.propose(leader).await;
            let now = log_time();
            assert!(now >= last && now - before < JUMP_MS, "from {last} to {now}, {before} at first");
            last = now;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("the leader transfers leadership");
    cluster.commit(leader).await;
    assert!(log_time() >= last && log_time() - before < JUMP_MS);
}

#[tokio::test(start_paused = true)]
async fn a_follower_clock_jump_of_hours_affects_neither_log_time_nor_leadership() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.working_leader().await;
    let log_time = || cluster.replica(leader).state().read(|state| state.time_ms());
    let (before, term) = (log_time(), cluster.status(leader).term);
    let follower = cluster.follower().await;
    for hours in [9, -9, 0] {
        cluster.clocks[&follower].set_offset_ms(hours * 3_600_000);
        let from = log_time();
        // Clocks are compared once a second, so wait for two seconds of log time.
        eventually("log time goes on", || log_time() >= from + 2_000).await;
        assert!(log_time() - before < JUMP_MS, "{hours}");
        cluster.commit(follower).await;
    }
    assert_eq!((cluster.status(leader).term, cluster.leader().await), (term, leader));
}

#[tokio::test(start_paused = true)]
async fn with_front_nodes_log_time_steps_only_on_their_report_or_an_operators_confirmation() {
    use mux_raft::clock::{Clock as _, OutsideTime};
    use mux_raft::machine::{Command, cluster::clock::ClockCommand, model::FrontNodePolicy};
    const HOUR_MS: u64 = 3_600_000;
    let cluster = Cluster::start(3).await;
    let leader = cluster.replica(cluster.working_leader().await);
    eventually("the newest level", || leader.state().read(|state| state.feature_level()) >= 13).await;
    let policy = FrontNodePolicy {
        scid: 9_000_000 << 40,
        fee_base_msat: Default::default(),
        fee_ppm: 0,
        cltv_delta: 80,
    };
    let node = mux_raft::types::NodePubkey([2; 33]);
    leader.propose(Command::PutFrontNode { node, alias: "alice".into(), policy }, None).await.unwrap();
    leader.report_outside_time(OutsideTime::UNKNOWN);
    let log_time = || leader.state().read(|state| state.time_ms());
    let before = log_time();

    cluster.clocks.values().for_each(|clock| clock.set_offset_ms(8 * HOUR_MS.cast_signed()));
    eventually("log time goes on", || log_time() >= before + 5_000).await;
    assert!(log_time() < before + JUMP_MS);
    leader.report_outside_time(OutsideTime::exactly(before + HOUR_MS));
    eventually("a step to the outside time", || log_time() >= before + HOUR_MS).await;
    assert!(log_time() < before + HOUR_MS + JUMP_MS);

    let confirm = |date_ms| leader.propose(Command::Clock(ClockCommand::Confirm { date_ms }), None);
    let refused = confirm(before + 24 * HOUR_MS).await.unwrap_err().to_string();
    assert!(refused.contains("no majority of the replicas' clocks"), "{refused}");
    confirm(cluster.clocks[&1].wall_ms()).await.unwrap();
    assert!(log_time() >= before + 8 * HOUR_MS);
}

#[tokio::test(start_paused = true)]
async fn log_time_advances_without_proposals() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.working_leader().await;
    let log_time = || cluster.replica(leader).state().read(|state| state.time_ms());
    let before = log_time();
    eventually("ticks", || log_time() >= before + 2_000).await;
}
