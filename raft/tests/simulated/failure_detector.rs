//! Detection of replicas whose process has exited.

use crate::cluster::{CONNECT_TIME, Cluster, eventually, simulate, with_cluster};
use mux_raft::consensus::Consensus as _;
use mux_raft::replica::{BootstrapMarker, BootstrapPolicy};
use mux_raft::types::ReplicaId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn gone(cluster: &Cluster, id: ReplicaId) -> Vec<ReplicaId> {
    cluster.running[&id].gone().borrow().iter().copied().collect()
}

#[test]
fn a_killed_replica_is_immediately_detected_as_down_and_as_up_after_a_restart() {
    with_cluster(3, async |cluster| {
        sleep(CONNECT_TIME).await;
        let mut missed: Vec<_> = [1, 2].map(|id| cluster.running[&id].gone()).into();
        let dies = Instant::now();
        let ended = cluster.kill(3);
        for missed in &mut missed {
            missed.wait_for(|gone| *gone == BTreeSet::from([3])).await.unwrap();
        }
        assert!(dies.elapsed() <= Duration::from_millis(1), "{:?}", dies.elapsed());
        ended.await;
        sleep(CONNECT_TIME).await;
        assert_eq!([gone(cluster, 1), gone(cluster, 2)], [[3], [3]], "as long as the replica is down");
        cluster.start_one(3).await;
        eventually("replica 3 is up again", || [1, 2].iter().all(|id| gone(cluster, *id).is_empty())).await;
        cluster.stop(3).await;
        eventually("a replica that shuts down gracefully is detected as down", || gone(cluster, 1) == [3])
            .await;
    });
}

#[test]
fn a_broken_connection_is_reestablished_immediately_without_affecting_other_replicas() {
    with_cluster(3, async |cluster| {
        sleep(CONNECT_TIME).await;
        let (mut here, elsewhere) = (cluster.running[&1].gone(), cluster.running[&2].gone());
        let breaks = Instant::now();
        cluster.net.break_connections(1, &cluster.members[&3]);
        here.wait_for(|gone| gone.contains(&3)).await.unwrap();
        here.wait_for(BTreeSet::is_empty).await.unwrap();
        assert!(breaks.elapsed() <= Duration::from_millis(10), "{:?}", breaks.elapsed());
        assert!(!elsewhere.has_changed().unwrap());
    });
}

#[test]
fn a_replica_that_never_started_is_not_reported_down() {
    simulate(async {
        let mut cluster = Cluster::prepare(3);
        let founding = BootstrapPolicy::Ordered(BootstrapMarker { id: [1; 16], valid_until_ms: u64::MAX });
        cluster.configure(|config| config.founding = founding.clone());
        for id in [1, 2] {
            cluster.start_one(id).await;
        }
        cluster.leader().await;
        sleep(CONNECT_TIME).await;
        assert_eq!(gone(&cluster, 1), [0_u64; 0], "replica 3 never started");
        cluster.start_one(3).await;
        sleep(CONNECT_TIME).await;
        cluster.kill(3).await;
        assert_eq!(gone(&cluster, 1), [3]);
        cluster.stop_all().await;
    });
}
