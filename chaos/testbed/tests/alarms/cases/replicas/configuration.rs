//! Zones, versions and settings.

use super::steps::{AFTER_RESTORE, wait_doctor};
use crate::case::Case;
use crate::support::{SOON, TestCluster};
use mux_raft::machine::level::FLOOR;

const OWN_NETWORKS: &str = "\n[webhooks]\nallow = [\"10.0.0.0/8\"]\n";

pub(super) fn two_voters_of_three_in_one_zone_raise_zone_majority() -> Case {
    Case::new("MuxZoneMajority")
        .options(|options| options.replicas = 3)
        .cause(async |world| {
            world.cli(0, &["settings", "--zone", "1=a", "--zone", "2=a", "--zone", "3=b"]).await;
        })
        .check(async |world| {
            wait_doctor(world, 0, "WARNING MuxZoneMajority: Losing zone a would stop the cluster").await;
        })
        .remedy(async |world| {
            world.cli(0, &["settings", "--zone", "2=c"]).await;
        })
}

pub(super) fn an_unfinished_upgrade_raises_versions_differ() -> Case {
    Case::new("MuxVersionsDiffer")
        .options(|options| (options.replicas, options.start_as.feature_level_max) = (3, Some(FLOOR)))
        .cause(async |world| upgrade(world, 2).await)
        .check(async |world| {
            wait_doctor(world, 2, "EXPECTED MuxVersionsDiffer").await;
        })
        .remedy(async |world| {
            for at in [0, 1] {
                upgrade(world, at).await;
            }
        })
}

pub(super) fn a_hold_raises_feature_level_held() -> Case {
    Case::new("MuxFeatureLevelHeld")
        .options(|options| (options.replicas, options.start_as.feature_level_max) = (3, Some(FLOOR)))
        .standing(&["MuxGuaranteeOff", "MuxVersionsDiffer"])
        .cause(async |world| {
            world.cluster.replicas[1].start_as.level_hold = Some(FLOOR);
            for at in [1, 0, 2] {
                upgrade(world, at).await;
            }
        })
        .check(async |world| {
            wait_doctor(world, 0, "EXPECTED MuxFeatureLevelHeld").await;
            let status = world.cli(0, &["status"]).await;
            for text in ["14; held by replica 2", "possible, to 0.10.0", "To finalise"] {
                assert!(status.contains(text), "{text}: {status}");
            }
        })
        .remedy(async |world| {
            world.cluster.replicas[1].start_as.level_hold = None;
            upgrade(world, 1).await;
        })
}

async fn upgrade(world: &mut TestCluster, at: usize) {
    world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
    world.cluster.upgrade_replica(at, None).unwrap();
    Box::pin(world.cluster.wait_ready(SOON)).await.unwrap();
}

pub(super) fn a_key_in_only_one_file_raises_configuration_differs() -> Case {
    Case::new("MuxConfigurationDiffers")
        .options(|options| options.replicas = 3)
        .cause(async |world| world.reconfigure_replica(2, &|text| text + OWN_NETWORKS).await)
        .check(async |world| {
            let report = wait_doctor(world, 0, "EXPECTED MuxConfigurationDiffers").await;
            let cause = "webhooks.allow has one value on replica 1, 2 and another on replica 3";
            assert!(report.out.contains(cause), "{report:?}");
        })
        .remedy(async |world| world.reconfigure_replica(2, &|text| text.replace(OWN_NETWORKS, "")).await)
}

/// Without proxies, no copy of the Raft log has the record as the rotation signed it.
pub(super) fn a_backup_from_before_a_key_rotation_raises_definition_rejected() -> Case {
    Case::new("MuxDefinitionRejected")
        .options(|options| options.lnd_proxies = false)
        .standing(AFTER_RESTORE)
        .cause(async |world| {
            world.cli(0, &["settings", "--webhooks-allow", "10.0.0.0/8"]).await;
            let (backup, dir) = (world.cluster.save_backup("backup").await.unwrap(), world.cluster_dir());
            world.cli(0, &["keys", "rotate", "--keep-tls-keys", "--dir", &dir]).await;
            world.cli(0, &["keys", "finish", "--dir", &dir]).await;
            world.kill_replicas(&[0]).await;
            let restored = Box::pin(world.cluster.restore_from_file(&backup, &[])).await.unwrap();
            assert!(restored.out.contains("wrong MAC"), "{restored:?}");
            world.cluster.start_restored().unwrap();
        })
        .check(async |world| {
            wait_doctor(world, 0, "The replicas ignore the record webhooks.allow").await;
        })
        .remedy(async |world| {
            world.cli(0, &["settings", "--webhooks-allow", "10.1.0.0/16"]).await;
        })
}

pub(super) fn typos_in_the_files_of_a_replica_and_a_proxy_raise_config_invalid() -> Case {
    const TYPO: &str = "\n[tpyo]\nkey = 1\n";
    fn edit(world: &TestCluster, change: fn(String) -> String) {
        for file in
            [world.cluster.replicas[2].dir.join("muxd.toml"), world.cluster.dir().join("proxy-alice.toml")]
        {
            std::fs::write(&file, change(std::fs::read_to_string(&file).unwrap())).unwrap();
        }
    }
    Case::new("MuxConfigInvalid")
        .options(|options| options.replicas = 3)
        .cause(async |world| edit(world, |text| text + TYPO))
        .check(async |world| {
            wait_doctor(world, 0, "Replica 3 would not start again").await;
            wait_doctor(world, 0, "because proxy.toml is invalid").await;
        })
        .remedy(async |world| edit(world, |text| text.replace(TYPO, "")))
}
