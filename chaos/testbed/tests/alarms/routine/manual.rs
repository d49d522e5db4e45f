//! Reads commands from the manual, and enters them on the test's cluster.

use crate::page::{Command, Page};
use crate::support::{ALICE, SOON, TestCluster, UNAVAILABLE};
use mux_testbed::cluster::Executable;
use muxd_front_node::join::JoinFile;
use std::ffi::OsStr;
use std::fs;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const OPERATIONS: &str = "operations.md";

/// How long a drained replica stays down.
const REPLICA_DOWNTIME: Duration = Duration::from_secs(5);

/// The commands that are refused while HTLCs are unresolved, a replica seems unreachable, or a proxy has not yet
/// loaded a new certificate.
const REPEATED: [&str; 3] = ["drain", "remove", "join"];

pub(super) fn section(page: &str, heading: &str) -> Vec<String> {
    lines(Page::read(page).commands(heading))
}

pub(super) fn block(page: &str, heading: &str, at: usize) -> Vec<String> {
    lines(Page::read(page).block(heading, at))
}

fn lines(commands: Vec<Command>) -> Vec<String> {
    commands.into_iter().map(|command| command.line).collect()
}

/// Returns commands that the manual has only in its text, or with placeholders.
pub(super) fn muxcli(commands: &[&str]) -> Vec<String> {
    commands.iter().map(|command| format!("muxcli --config muxd.toml {command}")).collect()
}

pub(super) fn replaced(lines: &[String], example: &str, actual: &str) -> Vec<String> {
    assert!(lines.iter().any(|line| line.contains(example)), "{lines:?} do not contain {example}");
    lines.iter().map(|line| line.replace(example, actual)).collect()
}

/// Enters commands in the parent of the cluster's directory. A plain `muxd.toml` is the first replica's, and the
/// commands for an LND's machine act on alice.
pub(super) async fn enter(world: &mut TestCluster, lines: &[String]) {
    for line in lines {
        let mut line = line
            .replace("--config muxd.toml", "--config cluster/replica-1/muxd.toml")
            .replace("mux-cluster", "cluster");
        for replica in &world.cluster.replicas {
            line = line.replace(&format!("127.0.0.1:740{}", replica.id), &replica.raft.to_string());
        }
        assert!(!line.contains("127.0.0.1:740"), "{line} names an unknown replica");
        world.step(&line);
        Box::pin(enter_line(world, &line)).await;
    }
}

async fn enter_line(world: &mut TestCluster, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let configured =
        world.cluster.replicas.iter().position(|replica| line.contains(&format!("/{}/", replica.name)));
    match words[..] {
        ["muxd", "setup", ..] => write_join_file(world, ALICE, words.contains(&"--sending")),
        ["systemctl", "reload", "muxd-proxy"] => world.proxy(ALICE).hand_over(SOON).await.unwrap(),
        // This also starts the replica.
        ["muxd", "add-replica", .., "--id", id] => {
            Box::pin(world.cluster.start_another(id.parse().unwrap(), &[])).await.unwrap();
        }
        ["muxd", "add-replica", .., "--id", id, "--raft-address", address] => {
            Box::pin(run(world, &words)).await;
            let former =
                world.cluster.replicas.iter_mut().find(|replica| replica.raft.to_string() == address);
            former.unwrap().replace_with(id.parse().unwrap());
        }
        ["muxd", "run", ..] => {
            let at = configured.unwrap();
            if !world.cluster.replicas[at].process.is_running() {
                world.start_replicas(&[at]);
            }
        }
        ["muxcli", .., "drain"] => {
            Box::pin(run(world, &words)).await;
            world.cluster.replicas[configured.unwrap()].process.ended(SOON).await.unwrap();
            sleep(REPLICA_DOWNTIME).await;
        }
        ["muxcli", .., "member", "remove", id] => {
            Box::pin(run(world, &words)).await;
            let id: u64 = id.parse().unwrap();
            let at = world.cluster.replicas.iter().position(|replica| replica.id == id).unwrap();
            world.cluster.replicas[at].process.ended(SOON).await.unwrap();
            world.cluster.forget(at);
        }
        ["muxd" | "muxcli", ..] => Box::pin(run(world, &words)).await,
        _ => panic!("the test cannot enter `{line}`"),
    }
}

/// Runs `muxd` or `muxcli`, and repeats it where an operator would.
async fn run(world: &TestCluster, words: &[&str]) {
    let (env, program) = (Executable::at("env"), format!("__{}", words[0]));
    let (dir, demo) = (world.cluster.dir(), world.cluster.options().executable.path());
    let mut arguments = vec![OsStr::new("--chdir"), dir.as_os_str(), demo.as_os_str(), OsStr::new(&program)];
    arguments.extend(words[1..].iter().map(OsStr::new));
    let deadline = Instant::now() + SOON;
    loop {
        let output = env.run(arguments.iter().copied()).await.unwrap();
        if output.done() {
            return;
        }
        // A moved replica does not answer until it has checked its files.
        let is_starting = output.err.contains("to move it, start it there first");
        let may_succeed =
            is_starting || output.code == UNAVAILABLE || words.iter().any(|word| REPEATED.contains(word));
        assert!(may_succeed && Instant::now() < deadline, "{}: {output:?}", words.join(" "));
        sleep(Duration::from_millis(500)).await;
    }
}

/// Stands in for `muxd setup`, which needs a real node. Like that command, it keeps sending on.
pub(super) fn write_join_file(world: &TestCluster, lnd: usize, turns_sending_on: bool) {
    let lnd = &world.cluster.lnds[lnd];
    let path = world.cluster.dir().join(format!("{}.join", lnd.alias));
    let was_paying = JoinFile::read(&path).is_ok_and(|file| file.paying_macaroon.is_some());
    fs::write(path, lnd.join_file(turns_sending_on || was_paying).unwrap().to_toml()).unwrap();
}
