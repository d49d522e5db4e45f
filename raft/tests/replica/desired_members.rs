//! Desired members join automatically, and never reuse the data of a removed replica.

use crate::a_member_slots::comes_back;
use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::invoices;
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::members::{MemberChange, MemberChanged, MemberError, RefusalKind};
use mux_raft::types::ReplicaId;
use std::time::{Duration, Instant};

/// Starts three replicas and prepares a fourth that is listed only in its own configuration, as a deployment tool
/// would.
async fn start() -> Cluster {
    let mut cluster = Cluster::prepare(4);
    for (id, config) in &mut cluster.configs {
        config.comes_back = true;
        if *id < 4 {
            config.initial_members.remove(&4);
        }
    }
    cluster.start_each(1..=3).await;
    cluster.leader().await;
    let is_known = |state: &State| {
        state.rules.desired_members && (1..=3).all(|id| state.cluster.members.store_of(id).is_some())
    };
    cluster.until_all("the cluster supports desired members and has recorded all stores", is_known).await;
    cluster
}

fn want(seats: &[ReplicaId]) -> MemberChange {
    let names = seats.iter().map(|seat| (*seat, format!("mux-{}", seat - 1))).collect();
    MemberChange::Want { names, force: false }
}

/// Requests a membership change through replica `asked`, and retries while a previous change is still completing.
pub(crate) async fn change(cluster: &Cluster, asked: ReplicaId, change: MemberChange) -> MemberChanged {
    let started = Instant::now();
    loop {
        match cluster.replica(asked).change_members(change.clone()).await {
            Ok(changed) => return changed,
            Err(MemberError::Refused(refusal))
                if refusal.kind == RefusalKind::NotYet && started.elapsed() < WAIT_TIMEOUT =>
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Returns the voters as replica `asked` sees them.
fn voters(cluster: &Cluster, asked: ReplicaId) -> Vec<ReplicaId> {
    let members = cluster.status(asked).members;
    members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id).collect()
}

/// Restarts every replica that requests a restart, until a condition holds.
async fn supervise(cluster: &mut Cluster, what: &str, come_about: impl Fn(&Cluster) -> bool) {
    let started = Instant::now();
    while !come_about(cluster) {
        let anew = cluster.running.iter().find(|(_, replica)| replica.starts_anew()).map(|(seat, _)| *seat);
        if let Some(seat) = anew {
            cluster.restart(seat).await;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT * 2, "timed out waiting until: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_desired_member_joins_even_if_no_configuration_lists_the_leaders_id() {
    let mut cluster = start().await;
    // Elect a leader whose id is not in any configuration.
    let leader = comes_back(&mut cluster, 2).await;
    while !cluster.status(2).leads {
        let _ = cluster.replica(1).transfer_leader(Some(leader)).await;
        cluster.leader().await;
    }
    cluster.start_one(4).await;
    change(&cluster, 1, want(&[1, 2, 3, 4])).await;
    eventually("the fourth votes", || voters(&cluster, 1) == [1, 3, 4, leader]).await;
    assert_eq!(cluster.replica(4).comes_back_as(), None, "nobody was there before");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_rejoins_while_the_leader_is_not_in_its_configuration() {
    let mut cluster = start().await;
    cluster.start_one(4).await;
    change(&cluster, 1, want(&[1, 2, 3, 4])).await;
    supervise(&mut cluster, "the fourth replica votes", |cluster| voters(cluster, 1).len() == 4).await;
    cluster.lead(1, cluster.status(4).id).await;
    assert!(comes_back(&mut cluster, 2).await > 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_a_removed_replica_is_quarantined_when_its_name_is_desired_again() {
    let mut cluster = start().await;
    cluster.start_one(4).await;
    change(&cluster, 1, want(&[1, 2, 3, 4])).await;
    eventually("the fourth votes", || voters(&cluster, 4) == [1, 2, 3, 4]).await;
    invoices::add(&cluster, 4, 1, 10).await.unwrap();
    change(&cluster, 1, MemberChange::Remove { id: 4, force: false }).await;
    eventually("the replica detects its removal", || cluster.status(4).removed.is_some()).await;
    cluster.stop(4).await;
    // If the replica restarts before its name is added again, it reports that it was removed.
    cluster.start_one(4).await;
    eventually("the replica detects its removal again", || cluster.status(4).removed.is_some()).await;
    assert!(!cluster.replica(4).starts_anew(), "the replica is not a desired member");
    cluster.stop(4).await;

    change(&cluster, 2, want(&[1, 2, 3, 4])).await;
    cluster.start_one(4).await;
    supervise(&mut cluster, "a new replica votes in the member slot", |cluster| {
        voters(cluster, 4).iter().any(|id| *id > 1_000)
    })
    .await;
    assert_eq!(voters(&cluster, 4).len(), 4);
    let data = &cluster.configs[&4].data_dir;
    assert!(data.join("set-aside/replica-4/log").is_dir() && data.join("log").is_dir());
    cluster.converged().await;
    let known = cluster.replica(4).state().find_invoice(&invoices::hash(1)).unwrap();
    assert!(known.is_some(), "it has what the others have");
}
