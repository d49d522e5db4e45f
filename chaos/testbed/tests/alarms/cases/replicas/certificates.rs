//! Certificates and keys.

use super::steps::wait_doctor;
use crate::case::Case;
use crate::support::SOON;
use std::ffi::OsStr;
use std::fs;

pub(super) fn a_raft_certificate_with_a_week_left_raises_certificate_ends() -> Case {
    Case::new("MuxCertificateEnds")
        .cause(async |world| {
            let certificate = world.raft_certificate(0, -1..7);
            world.replace_file(0, "raft.pem", &certificate);
        })
        .check(async |world| {
            wait_doctor(world, 0, "because its Raft certificate expires at").await;
        })
        .remedy(async |world| {
            world.cli(0, &["certificates", "renew", "--dir", &world.cluster_dir()]).await;
        })
}

pub(super) fn expired_raft_certificates_raise_certificate_expired_also_after_a_restart() -> Case {
    Case::new("MuxCertificateExpired")
        .options(|options| options.replicas = 3)
        .cause(async |world| {
            for at in 0..3 {
                let certificate = world.raft_certificate(at, -3..-1);
                world.replace_file(at, "raft.pem", &certificate);
            }
        })
        .also(&["MuxCertificateEnds", "MuxNoQuorum", "MuxReplicaMissing", "MuxNoStream"])
        .check(async |world| {
            let report = wait_doctor(world, 0, "CRITICAL MuxCertificateExpired: Replica 1 ").await;
            assert!(report.code == Some(1) && !report.out.contains("MuxCertificateEnds"), "{report:?}");
            world.kill_replicas(&[0, 1, 2]).await;
            world.start_replicas(&[0, 1, 2]);
            for at in 0..3 {
                let report =
                    wait_doctor(world, at, "it has no quorum: the Raft certificate of replica").await;
                assert!(report.code == Some(1) && !report.out.contains("repair the network"), "{report:?}");
                assert!(report.out.contains("certificates renew --dir DIR` without --config"), "{report:?}");
            }
        })
        .remedy(async |world| {
            let dir = world.cluster_dir();
            let command = ["__muxcli", "certificates", "renew", "--dir", dir.as_str()].map(OsStr::new);
            let renewed = world.cluster.options().executable.run(command.into_iter()).await.unwrap();
            assert!(renewed.done(), "{renewed:?}");
        })
}

pub(super) fn an_invalid_certificate_file_raises_reload_fails() -> Case {
    Case::new("MuxReloadFails")
        .cause(async |world| {
            let valid = world.replace_file(0, "raft.pem", "no certificate");
            world.keep(valid);
        })
        .remedy(async |world| {
            let valid: String = world.take();
            world.replace_file(0, "raft.pem", &valid);
        })
}

pub(super) fn a_missed_key_rotation_raises_credential_key_missing() -> Case {
    Case::new("MuxCredentialKeyMissing")
        .options(|options| options.replicas = 3)
        // The overlap of the rotation lasts, and so does the need for a new recovery file.
        .standing(&["MuxGuaranteeOff", "MuxRecoveryFileOutdated"])
        .cause(async |world| {
            world.cluster.replicas[2].process.terminate(SOON).await.unwrap();
            let dir = world.cluster_dir();
            let rotated = world.try_cli(0, &["keys", "rotate", "--keep-tls-keys", "--dir", &dir]).await;
            assert!(rotated.err.contains("the key is in force, but 1 of 3"), "{rotated:?}");
            // On a machine of its own, the replica would not have the cluster directory's copy.
            fs::remove_file(world.cluster.replicas[2].dir.join("credential-keys")).unwrap();
            world.start_replicas(&[2]);
        })
        .also(&["MuxReplicaMissing"])
        .remedy(async |world| {
            world.cli(0, &["keys", "deliver", "--dir", &world.cluster_dir()]).await;
        })
}

pub(super) fn replaced_tls_keys_raise_recovery_file_outdated() -> Case {
    Case::new("MuxRecoveryFileOutdated")
        .cause(async |world| {
            world.cli(0, &["certificates", "renew", "--replace-keys", "--dir", &world.cluster_dir()]).await;
        })
        .remedy(async |world| {
            let (dir, file) =
                (world.cluster_dir(), world.cluster.dir().join("new.toml").display().to_string());
            let saved =
                world.cluster.muxd(&["recovery-file", "--dir", &dir, "--save-to", &file]).await.unwrap();
            assert!(saved.done() && !saved.err.contains("could not confirm"), "{saved:?}");
        })
}
