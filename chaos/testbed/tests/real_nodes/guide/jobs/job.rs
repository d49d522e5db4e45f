//! Enters the commands of one job while a payer pays, and measures the operator's effort.

use super::super::page::Command;
use super::super::shell::read;
use super::super::{FIRST, Reader};
use super::payer::BackgroundPayer;
use super::{NODES, REPLICAS};
use crate::network::wait_until;
use std::{fs, path::PathBuf};

/// What a proxy logs once it holds the interceptor slot.
pub const PROXY_READY: &str = "acquired LND";

/// What a job takes. Copying a file that a command has written does not count.
#[derive(Debug, PartialEq, Eq)]
pub struct Effort {
    pub commands: usize,
    pub edited_files: usize,
    pub restarts: usize,
}

impl Effort {
    pub fn only_commands(commands: usize) -> Self {
        Self { commands, edited_files: 0, restarts: 0 }
    }
}

/// A job in progress.
pub struct Job<'a> {
    pub reader: &'a mut Reader,
    pub payer: BackgroundPayer,
    name: &'static str,
    commands: usize,
    before: Installation,
}

impl<'a> Job<'a> {
    pub async fn begin(reader: &'a mut Reader, name: &'static str) -> Self {
        reader.network.step(&format!("JOB: {name}"));
        // The jobs change alice, so the payer must try that node first.
        reader.receive_through("alice").await;
        let payer = BackgroundPayer::start(reader);
        let before = Installation::of(reader);
        let job = Self { reader, payer, name, commands: 0, before };
        job.payer.wait_for_more(1).await;
        job
    }

    /// Enters a command that counts, and returns its output.
    pub async fn enter(&mut self, command: Command) -> String {
        self.commands += 1;
        enter(self.reader, command).await
    }

    /// Enters commands that count, and returns the output of the last one.
    pub async fn follow(&mut self, commands: Vec<Command>) -> String {
        let mut output = String::new();
        for command in commands {
            output = self.enter(command).await;
        }
        output
    }

    /// Does not count the edits and restarts so far, which are the reason for the job.
    pub fn ignore_earlier_changes(&mut self) {
        self.before = Installation::of(self.reader);
    }

    /// Returns the effort so far.
    pub fn effort(&mut self) -> Effort {
        self.reader.machines.assert_running();
        let (before, now) = (&self.before, Installation::of(self.reader));
        Effort {
            commands: self.commands,
            edited_files: now.files.iter().zip(&before.files).filter(|(new, old)| new != old).count(),
            restarts: now.pids.iter().filter(|pid| !before.pids.contains(pid)).count(),
        }
    }

    /// Asserts that payments continue, that none has failed, and that the job took this effort.
    pub async fn end(mut self, target: Effort) {
        self.payer.wait_for_more(2).await;
        self.payer.stop().await;
        let effort = self.effort();
        self.reader.network.step(&format!("DONE: {}: {effort:?}", self.name));
        assert_eq!(effort, target);
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("FAILED JOB: {}", self.name);
        }
    }
}

/// Enters a command where the manual implies: without a prompt on the first replica's machine, and with `muxd.toml` in
/// that replica's directory.
pub async fn enter(reader: &mut Reader, Command { mut machine, mut line }: Command) -> String {
    if machine.is_empty() {
        FIRST.clone_into(&mut machine);
    }
    if line == "systemctl reload muxd-proxy" {
        reader.network.step(&format!("{machine}$ {line}"));
        let earlier = count_logged(reader, &machine, PROXY_READY);
        // This is the unit's `ExecReload`.
        reader.machines.daemon(&machine).hang_up().unwrap();
        wait_logged(reader, &machine, PROXY_READY, earlier + 1).await;
        return String::new();
    }
    let mut dir = ".";
    if line.contains(" --config muxd.toml ") {
        dir = REPLICAS[0].1;
        line = format!("env --chdir {dir} {line}");
    }
    if line.ends_with(" front-node join alice.join") {
        reader.machines.shell(&machine).output(&format!("scp alice.example:alice.join {dir}")).await;
    }
    // Nobody can answer a question here.
    let line = line.replace(" pay lnbc…", " pay --yes lnbc…");
    Box::pin(reader.enter(Command { machine, line })).await
}

/// Counts the occurrences of a text in the log of a node's proxy.
pub fn count_logged(reader: &mut Reader, node: &str, text: &str) -> usize {
    read(reader.machines.daemon(node).log()).matches(text).count()
}

/// Waits until a node's proxy has logged a text this many times.
pub async fn wait_logged(reader: &mut Reader, node: &str, text: &str, count: usize) {
    let what = format!("the proxy of {node} logs {text:?}");
    wait_until(&what, || std::future::ready((count_logged(reader, node, text) >= count).then_some(()))).await;
}

/// Returns the path of a node's own configuration.
pub fn node_config(reader: &Reader, node: &str) -> PathBuf {
    let is_cln = reader.network.cln_fronts.iter().any(|cln| cln.name == node);
    reader.network.dir.0.path().join(node).join(if is_cln { "config" } else { "lnd.conf" })
}

/// The configurations of the replicas and the nodes, and the ids of all processes. `muxd setup` maintains `proxy.toml`.
struct Installation {
    files: Vec<Vec<u8>>,
    pids: Vec<u32>,
}

impl Installation {
    fn of(reader: &Reader) -> Self {
        let replicas =
            REPLICAS.map(|(machine, dir)| reader.machines.home(machine).join(dir).join("muxd.toml"));
        let nodes = NODES.map(|node| node_config(reader, node));
        let mut pids = reader.machines.running_pids();
        pids.extend(reader.network.fronts.iter().map(|lnd| lnd.process.pid()));
        pids.extend(reader.network.cln_fronts.iter().map(|cln| cln.process.pid()));
        Self { files: replicas.iter().chain(&nodes).map(|file| fs::read(file).unwrap()).collect(), pids }
    }
}
