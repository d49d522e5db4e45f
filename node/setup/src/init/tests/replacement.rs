use super::*;

const NO_FLAGS: FixedPorts = FixedPorts { raft: false, api: false, metrics: false };

/// Does what `muxd add-replica --id ID --raft-address ADDRESS` does.
fn add(plan: &ClusterPlan, id: u16, address: &str) -> AddedReplica {
    let mut replica = ClusterPlan::loopback(plan.dir.clone(), id).replicas.pop().unwrap();
    (replica.raft_address, replica.raft_listen) = (address.into(), "0.0.0.0:7401".parse().unwrap());
    let mut add = AddReplica { dir: plan.dir.clone(), like: None, replica, hosts: Vec::new() };
    add.inherit(NO_FLAGS);
    add_replica(&add).unwrap()
}

fn on_three_machines() -> (tempfile::TempDir, ClusterPlan, ClusterFiles) {
    let (dir, mut plan) = temporary_plan();
    for (replica, host) in plan.replicas.iter_mut().zip(["a", "b", "c"]) {
        replica.raft_address = format!("{host}.example:7401");
    }
    plan.settings.push(("raft.data_dir".into(), "\"/srv/mux\"".into()));
    let written = write_cluster(&plan).unwrap();
    (dir, plan, written)
}

#[test]
fn a_replica_at_an_earlier_ones_address_keeps_its_listeners_names_zone_and_settings() {
    let (_dir, plan, written) = on_three_machines();
    let former = &written.replicas[1];
    let text = std::fs::read_to_string(&former.config).unwrap();
    std::fs::write(&former.config, text.replace("format = \"text\"", "format = \"json\"")).unwrap();
    let old = Config::load(&former.config, &[]).unwrap();
    for (id, replaced) in [(4, 2), (5, 4)] {
        let added = add(&plan, id, "b.example:7401");
        let new = Config::load(&added.files.config, &[]).unwrap();
        let kept = |of: &Config| (of.raft.listen, of.api.listen, of.metrics.listen, of.raft.data_dir.clone());
        assert_eq!((kept(&new), &new.log), (kept(&old), &old.log));
        assert_eq!(new.cluster.zones[&id.into()], "b");
        assert_eq!(std::fs::read(&new.api.tls_cert).unwrap(), std::fs::read(&old.api.tls_cert).unwrap());
        let hosts = pki::hosts_of(&std::fs::read_to_string(&new.raft.tls_cert).unwrap());
        assert!(hosts.contains(&"mux.example".into()), "{hosts:?}");
        assert!(!hosts.iter().any(|host| host.starts_with(&format!("replica-{replaced}"))), "{hosts:?}");
        let policy = crate::founding_order::founding(None, &new.cluster.seed_file).unwrap();
        assert!(crate::founding_order::has_ended(&policy));
        let steps = next_steps_of_added(&added);
        assert!(
            steps.contains(&format!("replaces replica {replaced}")) && steps.contains("--replace"),
            "{steps}"
        );
    }
    let elsewhere = add(&plan, 6, "d.example:7401");
    assert_eq!(elsewhere.files.data_dir, Path::new("/srv/mux"));
    assert!(!next_steps_of_added(&elsewhere).contains("replace"));
}

#[test]
fn the_files_list_the_current_members_when_all_are_replaced() {
    let (_dir, plan, written) = on_three_machines();
    // The first replica's directory was only on its own machine.
    std::fs::remove_dir_all(&written.replicas[0].dir).unwrap();
    add(&plan, 4, "a.example:7401");
    add(&plan, 5, "b.example:7401");
    let last = Config::load(&add(&plan, 6, "c.example:7401").files.config, &[]).unwrap();
    assert!(last.cluster.initial_members.keys().eq(&[4, 5, 6]));
    let (file, _) = RecoveryFile::collect(Some(&plan.dir), &[]).unwrap();
    assert!(file.members.keys().eq(["4", "5", "6"]));
    assert_eq!(file.replicas.len(), 3);
}

#[test]
fn a_replacement_keeps_its_listeners_and_zone_with_another_replicas_file_as_the_template() {
    let (_dir, plan, written) = on_three_machines();
    let (former, like) = (&plan.replicas[1], Some(written.replicas[0].config.clone()));
    let mut replica = ClusterPlan::loopback(plan.dir.clone(), 4).replicas.pop().unwrap();
    replica.raft_address.clone_from(&former.raft_address);
    let mut add = AddReplica { dir: plan.dir.clone(), like: like.clone(), replica, hosts: Vec::new() };
    assert!(add.inherit(NO_FLAGS));
    assert_eq!((add.replica, add.like), (ReplicaPlan { id: 4, ..former.clone() }, like));
}
