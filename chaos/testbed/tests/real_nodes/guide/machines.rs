//! Machines on which a test types commands. Each is a network namespace with a home directory, and reaches only the others.

use super::super::{TIMEOUT, wait_until};
use mux_testbed::cluster::{Executable, Process};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// Keeps a shell's namespaces alive until the test ends.
const HOLD: &str = "echo ready && exec cat";

/// Stands in for `scp`: `NAME.example:` is that machine's home directory.
const SCP: &str = r#"exec cp $(printf '%s\n' "$@" | sed 's|^\(.*\)\.example:|../\1/|')"#;

/// How many lines of each running command's output a failed test prints.
const LOG_LINES: usize = 60;

pub struct Machines {
    dir: PathBuf,
    /// For each machine, a process in its namespaces.
    pids: BTreeMap<&'static str, u32>,
    /// The command lines that keep running.
    running: Vec<(String, Process)>,
    started: usize,
}

impl Machines {
    /// Creates machines named `NAME.example`, with `muxd` and `muxcli` installed.
    pub async fn start(dir: PathBuf, names: &[&'static str], demo: &Executable) -> Self {
        fs::create_dir_all(dir.join("bin")).unwrap();
        let program = |name: &str| format!("exec '{}' __{name} \"$@\"", demo.path().display());
        for (name, script) in
            [("muxd", program("muxd")), ("muxcli", program("muxcli")), ("scp", SCP.to_owned())]
        {
            let file = dir.join("bin").join(name);
            fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(dir.join("forward.py"), include_str!("forward.py")).unwrap();
        let hosts: Vec<_> =
            names.iter().zip(1..).map(|(name, at)| format!("192.0.2.{at} {name}.example\n")).collect();
        fs::write(dir.join("hosts"), format!("127.0.0.1 localhost\n{}", hosts.concat())).unwrap();

        let mut this = Self { dir, pids: BTreeMap::new(), running: Vec::new(), started: 0 };
        let switch = format!(
            "unshare --map-root-user --net --mount sh -c 'mount --bind {}/hosts /etc/hosts && \
             ip link add switch up type bridge && {HOLD}'",
            this.dir.display()
        );
        let switch = this.start_helper(&switch).await;
        for (name, at) in names.iter().zip(1..) {
            fs::create_dir_all(this.home(name)).unwrap();
            let machine = format!(
                "{} unshare --net sh -c 'ip link add eth0 type veth peer name port{at} netns {switch} && \
                 nsenter --target {switch} --net ip link set port{at} master switch up && \
                 ip address add 192.0.2.{at}/24 dev eth0 && ip link set eth0 up && ip link set lo up && {HOLD}'",
                enter(switch)
            );
            let pid = this.start_helper(&machine).await;
            this.pids.insert(*name, pid);
        }
        this
    }

    pub fn home(&self, machine: &str) -> PathBuf {
        self.dir.join("home").join(machine)
    }

    /// Makes a port on the test's loopback interface appear on a machine's.
    pub async fn forward(&mut self, machine: &str, port: u16, outside: u16) {
        let forward = format!("python3 {}/forward.py", self.dir.display());
        let socket = format!("{}/{outside}.sock", self.dir.display());
        self.start_helper(&format!("{forward} {socket} {outside}")).await;
        let inside = format!("{} {forward} {port} {socket}", enter(self.pids[machine]));
        self.start_helper(&inside).await;
    }

    /// Runs a command line, and returns its output.
    pub async fn run(&mut self, machine: &str, line: &str) -> Result<String, String> {
        let mut process = self.spawn_on(machine, line);
        let status = process.ended(TIMEOUT).await;
        let output = read(process.log());
        match status {
            Ok(status) if status.success() => Ok(output),
            Ok(status) => Err(format!("{machine}$ {line}\n{output}{status}")),
            Err(error) => Err(format!("{machine}$ {line}\n{output}{error}")),
        }
    }

    /// Starts a command line that keeps running, and waits until it prints `sign`.
    pub async fn keep_running(&mut self, machine: &str, line: &str, sign: &str) {
        let process = self.spawn_on(machine, line);
        self.keep(format!("{machine}$ {line}"), process, sign).await;
    }

    pub fn assert_running(&mut self) {
        for (line, process) in &mut self.running {
            assert!(process.is_running(), "this command has exited: {line}");
        }
    }

    async fn start_helper(&mut self, line: &str) -> u32 {
        let process = self.spawn(line);
        let pid = process.pid();
        self.keep(line.to_owned(), process, "ready\n").await;
        pid
    }

    async fn keep(&mut self, line: String, process: Process, sign: &str) {
        let (what, log) = (format!("`{line}` prints {sign:?}"), process.log().to_owned());
        self.running.push((line, process));
        wait_until(&what, || {
            self.assert_running();
            std::future::ready(read(&log).contains(sign).then_some(()))
        })
        .await;
    }

    fn spawn_on(&mut self, machine: &str, line: &str) -> Process {
        let in_shell = format!(
            "{} env -i HOME={} PATH={}/bin:/usr/bin:/bin sh -c 'cd && exec {}'",
            enter(self.pids[machine]),
            self.home(machine).display(),
            self.dir.display(),
            line.replace('\'', r"'\''")
        );
        self.spawn(&in_shell)
    }

    fn spawn(&mut self, line: &str) -> Process {
        self.started += 1;
        let (name, logs) = (format!("command-{}", self.started), self.dir.join("logs"));
        Process::start(&name, &Executable::at("sh"), &["-c".into(), format!("exec {line}").into()], &logs)
            .unwrap()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (line, process) in &self.running {
            let log = read(process.log());
            let last: Vec<_> = log.lines().skip(log.lines().count().saturating_sub(LOG_LINES)).collect();
            println!("--- {line} ({})\n{}", process.log().display(), last.join("\n"));
        }
    }
}

/// Returns the start of a command line that runs in the namespaces of a process.
fn enter(pid: u32) -> String {
    format!("nsenter --target {pid} --user --preserve-credentials --mount --net")
}

fn read(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}
