//! Replicas, zones, clocks, versions, configuration, certificates, disks and backups.

use crate::case::Case;

rows![
    two_killed_replicas_of_three_raise_no_quorum,
    a_killed_replica_raises_replica_missing,
    a_raft_certificate_with_a_week_left_raises_certificate_ends,
    an_invalid_certificate_file_raises_reload_fails,
];

fn two_killed_replicas_of_three_raise_no_quorum() -> Case {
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

fn a_killed_replica_raises_replica_missing() -> Case {
    Case::new("MuxReplicaMissing")
        .options(|options| options.replicas = 3)
        .cause(async |world| world.kill_replicas(&[2]).await)
        .remedy(async |world| world.start_replicas(&[2]))
}

fn a_raft_certificate_with_a_week_left_raises_certificate_ends() -> Case {
    Case::new("MuxCertificateEnds")
        .cause(async |world| {
            let certificate = world.raft_certificate(0, -1..7);
            world.replace_file(0, "raft.pem", &certificate);
        })
        .remedy(async |world| {
            world.cli(0, &["certificates", "renew", "--dir", &world.cluster_dir()]).await;
        })
}

fn an_invalid_certificate_file_raises_reload_fails() -> Case {
    Case::new("MuxReloadFails")
        .cause(async |world| {
            let valid = world.replace_file(0, "raft.pem", "no certificate");
            world.keep(valid);
        })
        .remedy(async |world| {
            let valid: String = world.take();
            world.replace_file(0, "raft.pem", &valid);
        })
        .remembered()
}
