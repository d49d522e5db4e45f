mod join_files;
mod replacement;

use super::*;
use crate::config::{Config, Endpoint, FrontNode};
use muxd_lightning::keys::Network;
use std::os::unix::fs::PermissionsExt as _;

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn temporary_plan() -> (tempfile::TempDir, ClusterPlan) {
    let dir = tempfile::tempdir().unwrap();
    let mut plan = ClusterPlan::loopback(dir.path().join("cluster"), 3);
    plan.name = "shop".into();
    plan.network = Network::Signet;
    plan.hosts = vec!["mux.example".into()];
    plan.replicas[1].zone = "b".into();
    plan.settings =
        vec![("raft.election_min_ms".into(), "600".into()), ("raft.election_max_ms".into(), "900".into())];
    (dir, plan)
}

fn alice(tls_cert: PathBuf, macaroon: PathBuf) -> FrontNode {
    FrontNode {
        pubkey: "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798".parse().unwrap(),
        alias: "alice".into(),
        endpoints: vec![Endpoint { address: "127.0.0.1:1".into(), tls_cert }],
        zone: "b".into(),
        macaroon,
        fee_base_msat: 1,
        fee_ppm: 2,
        cltv_delta: 90,
    }
}

#[test]
fn init_writes_a_valid_configuration_for_every_replica() {
    let (dir, mut plan) = temporary_plan();
    let cert = dir.path().join("alice \"1\".cert");
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec!["alice".to_owned()]).unwrap();
    std::fs::write(&cert, params.self_signed(&key).unwrap().pem()).unwrap();
    plan.front_nodes = vec![alice(cert.clone(), cert)];
    let written = write_cluster(&plan).unwrap();
    for (replica, files) in plan.replicas.iter().zip(&written.replicas) {
        let config = Config::load(&files.config, &[]).unwrap();
        assert_eq!(config.cluster.name, "shop");
        assert_eq!(config.cluster.network, Network::Signet);
        assert_eq!(config.cluster.replica_id, replica.id);
        assert_eq!(config.cluster.zones.into_iter().collect::<Vec<_>>(), [(2, "b".to_owned())]);
        assert_eq!(config.cluster.initial_members.len(), 3);
        assert_eq!(config.raft.election_min_ms, 600);
        assert_eq!(config.raft.listen, replica.raft_listen);
        assert_eq!(config.raft.data_dir, files.data_dir);
        assert_eq!(config.api.listen, replica.api_listen);
        assert_eq!(config.front_nodes, plan.front_nodes);
        let text = std::fs::read_to_string(&files.config).unwrap();
        let comments = crate::config::EXAMPLE.lines().filter(|line| line.starts_with('#'));
        assert!(comments.into_iter().all(|comment| text.contains(comment)), "it is commented");
    }
    let seeds: Vec<_> =
        written.replicas.iter().map(|files| std::fs::read(files.dir.join("seed")).unwrap()).collect();
    assert!(seeds.iter().all(|seed| *seed == std::fs::read(&written.seed).unwrap()));
}

#[test]
fn every_key_is_on_the_curve_that_lnd_uses() {
    let (_dir, plan) = temporary_plan();
    let written = write_cluster(&plan).unwrap();
    let config = Config::load(&written.replicas[0].config, &[]).unwrap();
    for file in [written.ca_key, plan.dir.join(pki::API_CA_KEY), config.raft.tls_key, config.api.tls_key] {
        let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(file).unwrap()).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn a_commented_out_section_is_enabled_when_one_of_its_keys_is_set() {
    let (_dir, mut plan) = temporary_plan();
    plan.settings = vec![("webhooks.allow".into(), "[\"10.0.0.0/8\"]".into())];
    let files = write_cluster(&plan).unwrap().replicas.remove(0);
    let config = Config::load(&files.config, &[]).unwrap();
    assert_eq!(config.webhooks.allow.len(), 1);
    let text = std::fs::read_to_string(&files.config).unwrap();
    assert!(
        text.contains("\n#give_up_after_secs = ") && text.contains("\n#[lnurl]\n"),
        "others stay comments"
    );
}

#[test]
fn secret_files_are_accessible_only_to_their_owner() {
    let (_dir, plan) = temporary_plan();
    let written = write_cluster(&plan).unwrap();
    assert_eq!(mode(&written.dir), 0o700);
    for secret in [&written.seed, &written.ca_key, &written.dir.join("api-ca.key"), &written.admin_macaroon] {
        assert_eq!(mode(secret), 0o600, "{}", secret.display());
    }
    for name in ["seed", "raft.key", "api.key", "admin.macaroon"] {
        assert_eq!(mode(&written.replicas[0].dir.join(name)), 0o600, "{name}");
    }
    assert!(!next_steps(&plan, &written).contains(&std::fs::read_to_string(&written.seed).unwrap()));
}

#[test]
fn init_refuses_a_non_empty_directory_and_keeps_its_seed() {
    let (dir, plan) = temporary_plan();
    let written = write_cluster(&plan).unwrap();
    let seed = std::fs::read(&written.seed).unwrap();
    assert!(matches!(write_cluster(&plan), Err(InitError::NotEmpty(_))));
    assert_eq!(std::fs::read(&written.seed).unwrap(), seed);
    let other = ClusterPlan { dir: dir.path().join("other"), ..plan };
    assert_ne!(
        std::fs::read(write_cluster(&other).unwrap().seed).unwrap(),
        seed,
        "every cluster has its own"
    );
}

#[test]
fn an_invalid_plan_is_refused_and_creates_no_files() {
    let (_dir, mut plan) = temporary_plan();
    plan.replicas[1].raft_address = plan.replicas[0].raft_address.clone();
    assert!(matches!(write_cluster(&plan), Err(InitError::Plan(_))));
    plan.replicas[1].raft_address = "127.0.0.1:9".into();
    plan.settings = vec![("raft.no_such_key".into(), "1".into())];
    assert!(matches!(write_cluster(&plan), Err(InitError::Plan(_))));
    assert!(!plan.dir.exists());
}

#[test]
fn an_added_replica_gets_the_clusters_settings_and_its_own_id_and_ports() {
    let (_dir, mut plan) = temporary_plan();
    plan.front_nodes = vec![alice("alice.cert".into(), "alice.macaroon".into())];
    let written = write_cluster(&plan).unwrap();
    let api = std::fs::read(written.replicas[0].dir.join("api.pem")).unwrap();
    std::fs::write(written.replicas[0].dir.join("alice.cert"), &api).unwrap();
    std::fs::write(written.replicas[0].dir.join("alice.macaroon"), "m").unwrap();
    let replica = |id: u16| ReplicaPlan {
        zone: "d".into(),
        ..ClusterPlan::loopback(plan.dir.clone(), id).replicas.pop().unwrap()
    };
    let add = |replica: ReplicaPlan| {
        add_replica(&AddReplica { dir: plan.dir.clone(), like: None, replica, hosts: Vec::new() })
    };
    let added = add(replica(4)).unwrap();
    let config = Config::load(&added.files.config, &[]).unwrap();
    let first = Config::load(&written.replicas[0].config, &[]).unwrap();
    assert!(config.cluster.join && config.cluster.replica_id == 4);
    assert_eq!(config.cluster.initial_members, first.cluster.initial_members);
    assert_eq!(config.cluster.zones.get(&4).map(String::as_str), Some("d"));
    assert_eq!(config.raft.listen.port(), 7_404);
    assert_eq!(config.api.listen.port(), 10_012);
    assert_eq!(config.metrics.listen.port(), 9_104);
    assert_eq!(config.raft.data_dir, added.files.data_dir);
    assert_eq!(config.raft.election_min_ms, 600);
    assert_eq!(config.front_nodes[0].macaroon, added.files.dir.join("alice.macaroon"));
    assert!(!added.own_api_cert && std::fs::read(added.files.dir.join("api.pem")).unwrap() == api);
    for name in ["seed", "raft.key", "api.key", "admin.macaroon"] {
        assert_eq!(mode(&added.files.dir.join(name)), 0o600, "{name}");
    }
    let again = add(replica(4)).unwrap_err();
    assert!(matches!(again, InitError::Taken(_)), "nothing is overwritten: {again}");
    assert!(again.to_string().contains("--id") && !again.to_string().contains("--dir"), "{again}");
    assert!(matches!(add(replica(2)), Err(InitError::Plan(_))), "a number is never used again");
    let elsewhere = ReplicaPlan { raft_address: "zone-d.example:7401".into(), ..replica(5) };
    let added = add(elsewhere).unwrap();
    assert!(!added.own_api_cert && std::fs::read(added.files.dir.join("api.pem")).unwrap() == api);
    assert!(next_steps_of_added(&added).contains("member add 5 zone-d.example:7401"));
    assert!(next_steps_of_added(&added).ends_with("--host zone-d.example\n"));
    Config::load(&added.files.config, &[]).unwrap();
}

#[test]
fn a_replica_added_to_a_renamed_cluster_gets_a_valid_certificate_from_the_same_ca() {
    let (_dir, plan) = temporary_plan();
    let written = write_cluster(&plan).unwrap();
    // Rename the cluster, as an operator does when restoring a backup.
    let like = written.replicas[0].config.clone();
    let text = std::fs::read_to_string(&like).unwrap();
    let renamed = text.replacen(&format!("name = \"{}\"", plan.name), "name = \"restored\"", 1);
    assert_ne!(renamed, text);
    std::fs::write(&like, renamed).unwrap();
    let replica = ClusterPlan::loopback(plan.dir.clone(), 4).replicas.pop().unwrap();
    let add = AddReplica { dir: plan.dir.clone(), like: Some(like), replica, hosts: Vec::new() };
    let added = add_replica(&add).unwrap();
    assert_eq!(Config::load(&added.files.config, &[]).unwrap().cluster.name, "restored");
}

#[test]
fn named_replicas_get_their_names_in_their_configurations_and_certificates() {
    let (dir, mut plan) = temporary_plan();
    for (at, replica) in plan.replicas.iter_mut().enumerate() {
        replica.name = Some(format!("mux-{at}"));
    }
    let written = write_cluster(&plan).unwrap();
    for (at, files) in written.replicas.iter().enumerate() {
        let config = Config::load(&files.config, &[]).unwrap();
        assert_eq!(config.cluster.replica_name, Some(format!("mux-{at}")));
        assert_eq!(config.cluster.replica_id, files.id);
        assert!(config.cluster.initial_members.keys().eq([1, 2, 3].iter()));
        let cert = std::fs::read_to_string(&config.raft.tls_cert).unwrap();
        assert!(pki::covers(&cert, &[format!("mux-{at}.mux"), format!("replica-{}.mux", files.id)]));
    }
    let misnamed = ClusterPlan { dir: dir.path().join("other"), ..plan };
    let mut swapped = misnamed.clone();
    swapped.replicas[0].name = Some("mux-2".into());
    assert!(matches!(write_cluster(&swapped), Err(InitError::Plan(_))));
}

#[test]
fn every_replica_gets_the_same_bootstrap_marker() {
    let (_dir, plan) = temporary_plan();
    let written = write_cluster(&plan).unwrap();
    let order = std::fs::read_to_string(written.dir.join("founding-order")).unwrap();
    for files in &written.replicas {
        assert_eq!(std::fs::read_to_string(files.dir.join("founding-order")).unwrap(), order);
    }
}

#[test]
fn the_secret_for_the_chart_contains_the_pods_files_but_not_the_ca_key() {
    let (_dir, plan) = temporary_plan();
    let name = SecretName { name: "mux-cluster".into(), namespace: Some("pay".into()) };
    let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    write_cluster(&plan).unwrap();
    let written = parsed(&secret_of(&plan.dir, &name).unwrap());
    let keys = |secret: &serde_json::Value| -> Vec<String> {
        secret["data"].as_object().unwrap().keys().cloned().collect()
    };
    assert_eq!(written["metadata"], serde_json::json!({"name": "mux-cluster", "namespace": "pay"}));
    let own = (1..=3).flat_map(|id| [format!("replica-{id}.key"), format!("replica-{id}.pem")]);
    let shared = ["admin.macaroon", "api.key", "api.pem", "backup.key", "ca.pem", "founding-order", "seed"];
    let mut expected: Vec<String> = own.chain(shared.map(str::to_owned)).collect();
    expected.sort();
    assert_eq!(keys(&written), expected);
}
