//! Concurrent proposals on the leader.

use crate::cluster::{command, with_cluster};
use futures::future::join_all;
use mux_raft::consensus::{Consensus as _, ProposeError};
use mux_raft::machine::{Command, Reply};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

#[test]
fn each_concurrent_proposal_gets_the_reply_to_its_own_entry() {
    with_cluster(3, async |cluster| {
        let leader = cluster.leader().await;
        // The state machine rejects `command()`, because its front node is unknown.
        let commands = (0..300).map(|number| if number % 7 == 0 { Command::Tick } else { command() });
        let committed = join_all(commands.map(|command| cluster.commit(leader, command))).await;
        for (number, entry) in committed.iter().enumerate() {
            assert_eq!(entry.reply == Reply::Done, number % 7 == 0, "proposal {number}");
        }
        assert_eq!(committed.iter().map(|entry| entry.at.index).collect::<BTreeSet<_>>().len(), 300);
    });
}

#[test]
fn proposals_wait_for_uncommitted_entries_but_only_for_a_limited_time() {
    with_cluster(3, async |cluster| {
        cluster.at_the_highest_level().await;
        let leader = cluster.leader().await;
        cluster.commit(leader, command()).await;
        cluster.net.silence(leader, &cluster.members[&leader]);
        let (end, syncs) = (cluster.status(leader).last_log_index, cluster.disks[&leader].syncs());
        for _ in 0..50 {
            let replica = Arc::clone(&cluster.running[&leader]);
            tokio::spawn(async move { replica.propose(command(), None).await });
            sleep(Duration::from_millis(3)).await;
        }
        sleep(Duration::from_millis(200)).await;
        assert!(cluster.status(leader).last_log_index >= end + 50);
        let syncs = cluster.disks[&leader].syncs() - syncs;
        assert!(syncs <= 10, "{syncs} syncs");
        cluster.kill(leader).await;
    });
}

#[test]
fn an_uncommitted_entry_delays_no_append_at_low_load_and_its_outcome_is_unknown_after_a_shutdown() {
    with_cluster(3, async |cluster| {
        cluster.at_the_highest_level().await;
        let leader = cluster.leader().await;
        cluster.commit(leader, command()).await;
        cluster.net.silence(leader, &cluster.members[&leader]);
        let (began, mut proposals) = (Instant::now(), Vec::new());
        for _ in 0..2 {
            let (replica, before) = (Arc::clone(&cluster.running[&leader]), cluster.disks[&leader].syncs());
            proposals.push(tokio::spawn(async move { replica.propose(command(), None).await }));
            sleep(Duration::from_millis(4)).await;
            assert!(cluster.disks[&leader].syncs() > before);
        }
        cluster.kill(leader).await;
        for outcome in join_all(proposals).await {
            assert!(matches!(outcome, Ok(Err(ProposeError::Unknown(_)))), "{outcome:?}");
        }
        assert!(
            began.elapsed() < cluster.configs[&leader].timing.propose,
            "the callers waited for their deadline"
        );
    });
}
