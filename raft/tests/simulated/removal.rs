//! How a replica learns that it was removed.

use crate::cluster::{eventually, with_cluster};
use mux_raft::consensus::Consensus as _;
use mux_raft::members::MemberChange;
use mux_raft::store::{Change, Engine as _, Mark};
use mux_raft::testing::MemoryEngine;

/// Copies one replica's entries and commit index to another, as if it had replicated them.
fn copy_log(from: &MemoryEngine, mut to: MemoryEngine) {
    let log = from.contents();
    let (mark, committed) = log.marks.into_iter().find(|(mark, _)| *mark == Mark::Committed).unwrap();
    let changes = log.records.into_iter().map(Change::Put).chain([Change::Mark(mark, committed)]);
    to.write(&changes.collect::<Vec<_>>()).unwrap();
}

#[test]
fn a_replica_that_receives_the_membership_without_itself_notices_its_removal() {
    with_cluster(4, async |cluster| {
        cluster.at_the_highest_level().await;
        let (leader, id) = (cluster.leader().await, cluster.follower().await);
        cluster.running[&leader].change_members(MemberChange::Remove { id, force: false }).await.unwrap();
        cluster.stop(id).await;
        // An append stream that opens only after the removal carries the whole log.
        copy_log(&cluster.disks[&leader], cluster.disks[&id].clone());
        cluster.start_one(id).await;
        eventually("it notices its removal", || cluster.status(id).removed.is_some()).await;
        assert_eq!(cluster.status(id).members.len(), 3);
    });
}
