//! Follows deploy/three-machines.md, for a new cluster and for one from Getting started, and replaces a replica there.

use super::super::{Backend, TIMEOUT};
use super::page::Command;
use super::systemd::{self, enter, localized};
use super::{FIRST, GUIDE, MACHINES, MUXCLI, Page, Reader, SEPARATE_MACHINES, start_nodes};
use serde_json::Value;
use std::fs;

const PAGE: &str = "../deploy/three-machines.md";
const CREATE: &str = "1. Create the cluster's files";
const PROXY: &str = "2. Install the proxy on each LND machine";
const REPLICA: &str = "3. Install a replica on each machine";
const STATUS: &str = "4. Check the status";
const ALERTS: &str = "Alerts and dashboards";
const BACKUPS: &str = "Backups";
const MANUAL: &str = "Without `muxd setup`";

const REPLICAS: [(&str, &str); 3] =
    [(FIRST, "mux-cluster/replica-1"), ("zone-b", "replica-2"), ("zone-c", "replica-3")];
const NODES: [&str; 2] = ["alice", "bob"];

scenario!([lnd_0_22_bbolt]: a_new_cluster_runs_under_systemd_and_replaces_a_replica);
async fn a_new_cluster_runs_under_systemd_and_replaces_a_replica(backend: Backend) {
    let (mut reader, page) = Box::pin(begin(backend)).await;
    let mut create = page.commands(CREATE);
    for Command { machine, line } in reader.page.commands(SEPARATE_MACHINES) {
        if line.starts_with("muxd init ") {
            enter(&reader.machines, FIRST, &format!("{} --host mux.example", create.remove(0).line)).await;
        } else if line.starts_with("muxd setup ") || line.starts_with("scp ") {
            enter(&reader.machines, &machine, line.trim_end_matches(" --run")).await;
        }
    }
    assert!(create.is_empty());
    for node in NODES {
        follow(&mut reader, node, Page::read("setup.md").block("Under systemd", 0)).await;
        follow(&mut reader, node, page.commands(PROXY)).await;
    }
    for (machine, dir) in REPLICAS {
        install_replica(&mut reader, &page, machine, dir).await;
    }
    reader.wait_healthy(2).await;
    reader.receive_through("alice").await;

    reader.network.step("a backup by cron");
    follow(&mut reader, FIRST, page.block(BACKUPS, 0)).await;
    let job = page.text_in("crontab").split_once(" mux ").unwrap().1.replace("\\%", "%");
    enter(&reader.machines, FIRST, &format!("sh -c '{}'", job.trim().replace('\'', "\""))).await;
    assert!(enter(&reader.machines, FIRST, "ls /var/backups/mux").await.contains(".backup"));

    enter(
        &reader.machines,
        "carol",
        "cp ../alice/.lnd/mux-proxy/proxy.toml ../alice/.lnd/mux-proxy/mux-proxy.macaroon .",
    )
    .await;
    follow(&mut reader, "carol", page.commands(MANUAL)).await;

    Box::pin(replace_replica(&mut reader, &page)).await;
    Box::pin(check(reader, &page)).await;
}

scenario!([lnd_0_22_bbolt]: a_running_cluster_moves_to_systemd_with_its_data);
async fn a_running_cluster_moves_to_systemd_with_its_data(backend: Backend) {
    let (mut reader, page) = Box::pin(begin(backend)).await;
    let invoice = reader.follow(SEPARATE_MACHINES).await;
    let paid = reader.pay(&invoice, "alice").await;
    for node in NODES {
        reader.machines.take_daemon(node).terminate(TIMEOUT).await.unwrap();
        follow(&mut reader, node, Page::read("setup.md").commands("Under systemd")).await;
        follow(&mut reader, node, page.commands(PROXY)).await;
    }
    for (machine, dir) in REPLICAS {
        reader.wait_for("member list", all_up).await;
        reader.machines.take_daemon(machine).terminate(TIMEOUT).await.unwrap();
        assert_refuses_without_data(&reader, machine, dir, &format!("{dir}/data")).await;
        install_replica(&mut reader, &page, machine, dir).await;
    }
    let show = format!("invoice show {}", paid["hash"].as_str().unwrap());
    reader.wait_for(&show, |invoice| invoice["state"] == "settled").await;
    Box::pin(check(reader, &page)).await;
}

async fn begin(backend: Backend) -> (Reader, Page) {
    let (guide, page) = (Page::read(GUIDE), Page::read(PAGE));
    assert_eq!(page.sections(), [CREATE, PROXY, REPLICA, STATUS, ALERTS, BACKUPS, MANUAL]);
    let network = Box::pin(start_nodes(backend, guide.lnd_conf())).await;
    let reader = Box::pin(Reader::new(network, guide, false)).await;
    systemd::prepare(&reader.machines, &MACHINES).await;
    (reader, page)
}

async fn follow(reader: &mut Reader, machine: &str, commands: Vec<Command>) {
    for Command { line, .. } in commands {
        match line.strip_prefix("systemctl enable --now ") {
            Some(unit) => systemd::start(&mut reader.machines, machine, unit).await,
            None => drop(enter(&reader.machines, machine, &line).await),
        }
    }
}

async fn install_replica(reader: &mut Reader, page: &Page, machine: &str, dir: &str) {
    let mut commands = page.commands(REPLICA);
    for Command { line, .. } in &mut commands {
        *line = line.replace(REPLICAS[0].1, dir);
    }
    follow(reader, machine, commands).await;
}

async fn assert_refuses_without_data(reader: &Reader, machine: &str, dir: &str, last: &str) {
    let line = format!("muxd run --config {dir}/muxd.toml --set raft.data_dir=/var/lib/elsewhere");
    let refusal =
        reader.machines.run(machine, &localized(&reader.machines, machine, &line)).await.unwrap_err();
    let last = reader.machines.home(machine).join(last);
    assert!(refusal.contains(&format!("last ran with its data in {}", last.display())), "{refusal}");
}

/// Gives zone-b a new disk, and follows docs/operations.md.
async fn replace_replica(reader: &mut Reader, page: &Page) {
    let commands = Page::read("operations.md").commands("Replace a replica");
    let lines = commands.iter().map(|command| command.line.replace("127.0.0.1:7402", "zone-b.example:7401"));
    let [create, start, add] = &lines.collect::<Vec<_>>()[..] else { panic!("three commands must suffice") };
    enter(&reader.machines, FIRST, &format!("{MUXCLI} settings --zone 2=east")).await;
    reader.wait_for("member list", all_up).await;
    let refusal = reader.machines.run(FIRST, add).await.unwrap_err();
    assert!(refusal.contains("replica 2 still answers"), "{refusal}");

    reader.network.step("zone-b loses its disk");
    reader.machines.take_daemon("zone-b").kill().await.unwrap();
    // The unit has let the replica record its run.
    assert_refuses_without_data(reader, "zone-b", "/etc/mux", "root/var/lib/mux/data").await;
    fs::remove_dir_all(reader.machines.home("zone-b").join("root")).unwrap();
    systemd::prepare(&reader.machines, &["zone-b"]).await;
    reader.wait_for("member list", |list| !all_up(list)).await;

    println!("{}", enter(&reader.machines, FIRST, create).await);
    enter(&reader.machines, FIRST, "scp -rp mux-cluster/replica-5 zone-b.example:").await;
    assert!(start.starts_with("muxd run "));
    install_replica(reader, page, "zone-b", "replica-5").await;
    // The command is safe to repeat.
    for _ in 0..2 {
        println!("{}", enter(&reader.machines, FIRST, add).await);
    }
    let list = reader.wait_for("member list", all_up).await;
    let new = &list["members"][2];
    assert!(new["id"] == 5 && new["zone"] == "east" && new["voter"] == true, "{list}");
    let curl = "curl --silent --show-error --cacert mux-cluster/api.pem --connect-to ::zone-b.example:";
    enter(&reader.machines, FIRST, &format!("{curl} https://mux.example:10009/v1/getinfo")).await;
}

fn all_up(list: &Value) -> bool {
    let is_up = |member: &Value| member["reachable"] == true && member["leaving"] == false;
    list["members"].as_array().is_some_and(|members| members.len() == 3 && members.iter().all(is_up))
}

/// Checks each replica as the page says, that no stranger reads its metrics, and that the cluster receives.
async fn check(mut reader: Reader, page: &Page) {
    reader.wait_healthy(2).await;
    reader.receive_through("bob").await;
    for (machine, _) in REPLICAS {
        follow(&mut reader, machine, page.commands(STATUS)).await;
        let target = format!("{machine}.example:9101");
        assert!(page.text_in("yaml").contains(&target));
        let status = format!("curl --silent --output /dev/null --write-out '%{{http_code}}' {target}");
        assert_eq!(enter(&reader.machines, "alice", &format!("{status}/readyz")).await.trim(), "200");
        assert_eq!(enter(&reader.machines, "alice", &format!("{status}/metrics")).await.trim(), "403");
        enter(&reader.machines, machine, "curl --silent --fail localhost:9101/metrics").await;
    }
    reader.wait_for("doctor", |_| true).await;
    println!("{}", enter(&reader.machines, FIRST, &format!("{MUXCLI} status")).await);
    Box::pin(reader.end()).await;
}
