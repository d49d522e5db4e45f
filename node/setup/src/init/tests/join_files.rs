use super::*;
use muxd_common::input::{credential, encoded};
use muxd_front_node::join::JoinEndpoint;
use muxd_front_node::{CertificateSource, LndNet as _, NodeKind, PinnedCertificates, TlsNet};
use std::collections::BTreeSet;

fn node(alias: &str, number: u8, address: &str) -> JoinFile {
    JoinFile {
        network: Network::Mainnet,
        kind: NodeKind::Lnd,
        // The curve has points with x = 1 and x = 2.
        pubkey: format!("02{number:064x}").parse().unwrap(),
        alias: alias.into(),
        endpoints: vec![JoinEndpoint {
            address: address.into(),
            tls_cert: pki::self_signed_api_certificate(alias, vec![alias.into()]).unwrap().cert,
        }],
        macaroon: vec![2; 40],
        paying_macaroon: None,
        ports: vec![9_102, 10_009, 10_010],
    }
}

fn init(
    plan: &mut ClusterPlan,
    nodes: &[JoinFile],
    network: Option<Network>,
    fixed: FixedPorts,
) -> Result<ClusterFiles, InitError> {
    let mut paths = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        paths.push(plan.dir.with_file_name(format!("copy-{at}")));
        std::fs::write(&paths[at], node.to_toml()).unwrap();
    }
    let joins = plan_joins(plan, &paths, network, fixed)?;
    write_joined_cluster(plan, &joins)
}

#[tokio::test]
async fn join_files_become_front_nodes_whose_credentials_are_reloaded() {
    let (_dir, mut plan) = temporary_plan();
    let bob = JoinFile { paying_macaroon: Some(vec![2; 50]), ..node("bob", 2, "127.0.0.1:2") };
    let written =
        init(&mut plan, &[node("alice", 1, "127.0.0.1:1"), bob], None, FixedPorts::default()).unwrap();
    let files = &written.replicas[2];
    let checked = Config::examine(&files.config, &[]).unwrap();
    assert_eq!(checked.warnings, []);
    assert!(!checked.print().contains("020202"));
    let (config, security) = checked.into_parts().unwrap();
    assert_eq!((config.cluster.network, config.front_nodes.len()), (Network::Mainnet, 2));
    assert_eq!((security.paying_nodes.len(), security.paying_nodes[0].alias.as_str()), (1, "bob"));
    assert_eq!(*encoded::macaroon(&credential::read(&security.paying_nodes[0].macaroon).unwrap()), [2; 50]);
    assert_eq!(mode(&files.dir.join("alice.join")), 0o600);

    let certificate = CertificateSource::File(config.front_nodes[0].endpoints[0].tls_cert.clone());
    let former = certificate.read().unwrap();
    assert!(PinnedCertificates::from_pem(&former).is_ok());
    let renewed = JoinFile { macaroon: vec![2; 60], ..node("alice", 1, "127.0.0.1:1") };
    std::fs::write(files.dir.join("alice.join"), renewed.to_toml()).unwrap();
    assert_ne!(certificate.read().unwrap(), former);
    let macaroon = TlsNet.macaroon(&config.front_nodes[0].macaroon).await.unwrap();
    assert_eq!(*encoded::macaroon(&macaroon), [2; 60]);
}

#[test]
fn the_join_files_and_zones_of_a_new_cluster_and_of_an_added_replica_are_only_initial_values() {
    let (_dir, mut plan) = temporary_plan();
    plan.replicas[0].zone = "a".into();
    let written = init(&mut plan, &[node("alice", 1, "127.0.0.1:1")], None, FixedPorts::default()).unwrap();
    let mut replica = ClusterPlan::loopback(plan.dir.clone(), 4).replicas.pop().unwrap();
    replica.zone = "d".into();
    let added = add_replica(&AddReplica { dir: plan.dir, like: None, replica, hosts: Vec::new() }).unwrap();
    for (file, zone) in [(&written.replicas[0].config, "a"), (&added.files.config, "d")] {
        let (config, security) = Config::parse_parts(file, &[]).unwrap();
        assert!(config.cluster.zones.is_empty() && !security.definition.has_webhook_networks);
        assert_eq!(
            (security.definition.initial_zone.as_str(), security.definition.initial_files.len()),
            (zone, 1)
        );
    }
    let file = &written.replicas[0].config;
    let block = "[[paying_nodes]]\nalias = \"alice\"\nmacaroon = \"admin.macaroon\"\n";
    std::fs::write(file, std::fs::read_to_string(file).unwrap() + block).unwrap();
    let problems = Config::examine(file, &[]).unwrap().problems;
    assert!(problems.iter().any(|problem| problem.key == "join_files[0].initial"), "{problems:?}");
}

#[test]
fn a_printed_configuration_overrides_in_the_raft_log_only_what_the_original_does() {
    let (_dir, mut plan) = temporary_plan();
    let bob = JoinFile { paying_macaroon: Some(vec![2; 50]), ..node("bob", 2, "127.0.0.1:2") };
    let written =
        init(&mut plan, &[node("alice", 1, "127.0.0.1:1"), bob], None, FixedPorts::default()).unwrap();
    let (original, printed) = (&written.replicas[0].config, written.replicas[0].dir.join("printed.toml"));
    for overrides in [Vec::new(), vec!["webhooks.allow=[]".to_owned()]] {
        let checked = Config::examine(original, &overrides).unwrap();
        std::fs::write(&printed, checked.print()).unwrap();
        let (config, security) = Config::examine(&printed, &[]).unwrap().into_parts().unwrap();
        assert_eq!(security.definition.has_webhook_networks, !overrides.is_empty());
        assert_eq!(security.definition.initial_files.len(), 2);
        assert_eq!((config, security), checked.into_parts().unwrap());
    }
}

#[test]
fn conflicts_are_refused_before_anything_is_written() {
    for (second, network, expected) in [
        (JoinFile { network: Network::Signet, ..node("bob", 2, "b.example:1") }, None, "different networks"),
        (node("bob", 2, "b.example:1"), Some(Network::Regtest), "omit --network"),
        (node("bob", 1, "b.example:1"), None, "the same node"),
        (node("Alice", 2, "b.example:1"), None, "the same alias, alice: change it in the setup.toml"),
        (node("bob", 2, "a.example:1"), None, "the same address"),
        (node("bob", 2, "localhost:1"), None, "loopback address"),
    ] {
        let (_dir, mut plan) = temporary_plan();
        plan.replicas[2].raft_address = "c.example:7401".into();
        let nodes = [node("alice", 1, "a.example:1"), second];
        let error = init(&mut plan, &nodes, network, FixedPorts::default()).unwrap_err().to_string();
        assert!(error.contains(expected) && !plan.dir.exists(), "{error}");
    }
}

#[test]
fn no_port_is_used_twice_on_one_machine_even_by_an_added_replica() {
    let (_dir, mut plan) = temporary_plan();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    plan.replicas[0].raft_listen = listener.local_addr().unwrap();
    let mut used = BTreeSet::from([9_102, 10_009, 10_010, plan.replicas[0].raft_listen.port()]);
    let written = init(&mut plan, &[node("alice", 1, "127.0.0.1:1")], None, FixedPorts::default()).unwrap();
    assert!(plan.replicas.iter().all(|replica| replica.raft_address == replica.raft_listen.to_string()));
    let replica = ClusterPlan::loopback(plan.dir.clone(), 4).replicas.pop().unwrap();
    let mut add = AddReplica { dir: plan.dir, like: None, replica, hosts: Vec::new() };
    add.fit_to_join_files(FixedPorts::default()).unwrap();
    for files in written.replicas.into_iter().chain([add_replica(&add).unwrap().files]) {
        let config = Config::load(&files.config, &[]).unwrap();
        assert!(config.front_nodes[0].macaroon.starts_with(&files.dir));
        for address in [config.raft.listen, config.api.listen, config.metrics.listen] {
            assert!(used.insert(address.port()), "{address}");
        }
    }
}

#[test]
fn a_remote_replica_avoids_only_the_ports_of_its_own_machine() {
    let (_dir, mut plan) = temporary_plan();
    for (replica, host) in plan.replicas.iter_mut().zip(["a", "b", "c"]) {
        replica.raft_address = format!("{host}.example:7401");
        replica.api_listen.set_port(API_PORT);
    }
    let mut expected = plan.replicas.clone();
    expected[1].api_listen.set_port(10_011);
    let fixed = FixedPorts { raft: true, api: false, metrics: true };
    init(&mut plan, &[node("bob", 2, "b.example:1")], None, fixed).unwrap();
    assert_eq!(plan.replicas, expected);
}

#[test]
fn a_configuration_error_names_the_join_block() {
    let (_dir, mut plan) = temporary_plan();
    let written = init(&mut plan, &[node("alice", 1, "127.0.0.1:1")], None, FixedPorts::default()).unwrap();
    let file = &written.replicas[0].config;
    let text = std::fs::read_to_string(file).unwrap();
    for (old, new, key, is_missing) in [
        ("\"mainnet\"", "\"signet\"", "cluster.network", false),
        ("\npath = ", "\ncltv_delta = 3000\npath = ", "join_files[0].cltv_delta", false),
        ("alice.join", "seed", "join_files[0].path", false),
        ("alice.join", "typo.join", "join_files[0].path", true),
    ] {
        std::fs::write(file, text.replace(old, new)).unwrap();
        let problems = Config::load(file, &[]).unwrap_err().problems;
        assert_eq!((problems.len(), problems[0].key.as_str(), problems[0].is_missing), (1, key, is_missing));
        assert!(Config::parse(file, &[]).is_ok(), "muxcli needs no join file");
    }
}

#[test]
fn a_restore_does_not_turn_a_right_to_pay_from_the_raft_log_into_a_configured_one() {
    let (dir, mut plan) = temporary_plan();
    let paying = |file: JoinFile| JoinFile { paying_macaroon: Some(vec![2; 50]), ..file };
    let (alice, bob) = (node("alice", 1, "127.0.0.1:1"), paying(node("bob", 2, "127.0.0.1:2")));
    let written = init(&mut plan, &[alice.clone(), bob.clone()], None, FixedPorts::default()).unwrap();
    for replica in &written.replicas {
        let text = std::fs::read_to_string(&replica.config).unwrap();
        std::fs::write(&replica.config, text.replace("\ninitial = true", "")).unwrap();
    }
    let recovery = RecoveryFile::collect(Some(&written.dir), &[]).unwrap().0;
    let changes = RestoredChanges { joins: vec![paying(alice), bob], ..RestoredChanges::default() };
    let restored = recovery.unpack(&dir.path().join("restored"), &changes).unwrap();
    let (_, security) = Config::parse_parts(&restored.configs[0], &[]).unwrap();
    assert_eq!(security.paying_nodes.len(), 2);
    assert!(security.definition.initial_files.iter().map(|file| file.alias.as_str()).eq(["alice"]));
}
