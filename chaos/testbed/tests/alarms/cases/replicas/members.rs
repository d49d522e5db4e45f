//! The quorum and the members.

use super::steps::{AFTER_RESTORE, add_replica, replace_third_replica, wait_doctor};
use crate::case::Case;
use crate::support::{SOON, TestCluster};
use mux_raft::archive::DiskArchives;
use mux_raft::backup::{RestorePlan, RestoredMember, VerifiedBackup, restore_members};
use mux_raft::store::SledEngine;
use muxd_lightning::keys::ClusterKeys;
use muxd_setup::config::Config;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) fn two_killed_replicas_of_three_raise_no_quorum() -> Case {
    Case::new("MuxNoQuorum")
        .options(|options| options.replicas = 3)
        .cause(async |world| world.kill_replicas(&[1, 2]).await)
        .also(&["MuxReplicaMissing", "MuxNoStream"])
        .check(async |world| {
            let status = world.cli(0, &["status"]).await;
            let alice = status.lines().find(|line| line.starts_with("alice")).unwrap();
            assert!(!alice.split_whitespace().any(|word| word == "yes"), "alice seems healthy:\n{status}");
        })
        .remedy(async |world| world.start_replicas(&[1, 2]))
}

pub(super) fn a_killed_replica_raises_replica_missing() -> Case {
    Case::new("MuxReplicaMissing")
        .options(|options| options.replicas = 3)
        .cause(async |world| world.kill_replicas(&[2]).await)
        .check(async |world| {
            wait_doctor(world, 0, "WARNING MuxReplicaMissing: The cluster cannot rely on replica 3").await;
        })
        .remedy(async |world| world.start_replicas(&[2]))
}

pub(super) fn a_restore_of_three_replicas_into_one_raises_no_fault_tolerance() -> Case {
    Case::new("MuxNoFaultTolerance")
        .options(|options| (options.replicas, options.lnd_proxies) = (3, false))
        .standing(AFTER_RESTORE)
        .cause(async |world| {
            let backup = world.cluster.save_backup("backup").await.unwrap();
            world.cluster.lose_replicas().await.unwrap();
            Box::pin(world.restore_and_wait(&backup, &[])).await;
        })
        .check(async |world| {
            wait_doctor(world, 0, "WARNING MuxNoFaultTolerance: The loss of a single replica would stop")
                .await;
        })
        .remedy(async |world| {
            for id in [4, 5] {
                Box::pin(add_replica(world, id)).await;
            }
        })
}

pub(super) fn a_corrupted_state_raises_state_differs() -> Case {
    Case::new("MuxStateDiffers")
        .options(|options| (options.replicas, options.lnd_proxies) = (3, false))
        .standing(AFTER_RESTORE)
        .cause(async |world| {
            let backup = world.cluster.save_backup("backup").await.unwrap();
            world.kill_replicas(&[0, 1, 2]).await;
            restore_with_another_state_on_the_third_replica(world, &backup);
            // A leader that has diverged would stop itself.
            world.start_replicas(&[0, 1]);
            world.cluster.wait_ready(SOON).await.unwrap();
            world.start_replicas(&[2]);
        })
        .also(&["MuxReplicaMissing"])
        .remedy(async |world| Box::pin(replace_third_replica(world)).await)
}

/// A replica's files have checksums, so only a restore can write a state that is valid and yet wrong.
fn restore_with_another_state_on_the_third_replica(world: &TestCluster, backup: &Path) {
    let replicas = &world.cluster.replicas;
    for path in replicas.iter().map(|replica| replica.dir.join("muxd.toml")) {
        let renamed = fs::read_to_string(&path).unwrap().replacen("\nname = \"mux", "\nname = \"mux-b", 1);
        fs::write(path, renamed).unwrap();
    }
    let (config, security) = Config::parse_parts(&replicas[0].dir.join("muxd.toml"), &[]).unwrap();
    let keys = ClusterKeys::derive(&config.seed(&security).unwrap());
    let cluster_id = keys.cluster_id(&config.cluster.name, config.cluster.network);
    let source: PathBuf = backup.to_owned();
    let key = keys.journal().for_backups();
    let verified = VerifiedBackup::new(&source, Some(&key)).unwrap();
    // Each call of `begin_anew` changes the state's hash.
    for (dir, calls, users) in [("sound", 1, 0..2), ("corrupted", 2, 2..3)] {
        let mut members = Vec::new();
        for one in replicas {
            let (address, data_dir) = (one.raft.to_string(), one.dir.join(dir));
            members.push(RestoredMember { replica: one.id, address, data_dir });
        }
        let RestoredMember { replica, address, data_dir } = members[0].clone();
        let plan = RestorePlan { data_dir, cluster_id, replica, address };
        let engines = SledEngine::opener();
        restore_members(&plan, &members[1..], &verified, (&engines, &DiskArchives), &mut |state, _, _| {
            (0..calls).for_each(|_| state.begin_anew());
            Ok(0)
        })
        .unwrap();
        for at in users {
            let data = replicas[at].dir.join("data");
            fs::remove_dir_all(&data).unwrap();
            fs::rename(&members[at].data_dir, data).unwrap();
        }
    }
}
