//! Machines on which a test types commands. Each is a network namespace with a home directory, and reaches only the others.

use super::super::wait_until;
use super::shell::{Shell, enter, read, spawn};
use mux_testbed::cluster::{Executable, Process};
use mux_testbed::real::{LND_0_22, on_path};
use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

/// Keeps a shell's namespaces alive until the test ends.
const HOLD: &str = "echo ready && exec cat";

/// Stands in for `scp`: `NAME.example:` is that machine's home directory.
const SCP: &str = r#"exec cp $(printf '%s\n' "$@" | sed 's|^\(.*\)\.example:|../\1/|')"#;

/// The machines' `/etc/passwd`. It names no home directory, because `lncli` would prefer that to `HOME`.
const PASSWD: &str = "root:x:0:0:::/bin/sh\nmux:x:0:0:::/bin/sh\nlnd:x:0:0:::/bin/sh\n";

/// The machines' `/etc/group`. A user namespace has only one id, so the services' users and groups share it.
const GROUP: &str = "root:x:0:\nmux:x:0:\nlnd:x:0:\n";

/// How many lines of each running command's output a failed test prints.
const LOG_LINES: usize = 60;

pub struct Machines {
    dir: PathBuf,
    /// For each machine, a process in its namespaces.
    pids: BTreeMap<&'static str, u32>,
    /// The command lines that keep running.
    running: Vec<(String, Process)>,
}

impl Machines {
    /// Creates machines named `NAME.example`, with `muxd` and `muxcli` installed.
    pub async fn start(dir: PathBuf, names: &[&'static str], demo: &Executable) -> Self {
        fs::create_dir_all(dir.join("bin")).unwrap();
        fs::write(dir.join("passwd"), PASSWD).unwrap();
        fs::write(dir.join("group"), GROUP).unwrap();
        fs::write(dir.join("forward.py"), include_str!("forward.py")).unwrap();
        let hosts: Vec<_> =
            names.iter().zip(1..).map(|(name, at)| format!("192.0.2.{at} {name}.example\n")).collect();
        fs::write(dir.join("hosts"), format!("127.0.0.1 localhost\n{}", hosts.concat())).unwrap();

        let mut this = Self { dir, pids: BTreeMap::new(), running: Vec::new() };
        for name in ["muxd", "muxcli"] {
            this.install(name, &format!("exec '{}' __{name} \"$@\"", demo.path().display()));
        }
        this.install("scp", SCP);
        let switch = format!(
            "unshare --map-root-user --net --mount sh -c 'mount --bind {0}/hosts /etc/hosts && \
             mount --bind {0}/passwd /etc/passwd && mount --bind {0}/group /etc/group && \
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

    /// Installs the `lncli` that is next to `lnd`, or else on the PATH.
    pub fn install_lncli(&self, network: &str) {
        let sibling = LND_0_22.program().ok().map(|lnd| lnd.with_file_name("lncli"));
        let Some(lncli) = sibling.filter(|file| file.is_file()).or_else(|| on_path("lncli")) else {
            panic!("lncli is missing: put it next to lnd, or on the PATH");
        };
        self.install("lncli", &format!("exec '{}' --network {network} \"$@\"", lncli.display()));
    }

    pub fn install(&self, name: &str, script: &str) {
        let file = self.dir.join("bin").join(name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }

    pub fn shell(&self, machine: &str) -> Shell {
        let (dir, home) = (self.dir.clone(), self.home(machine));
        Shell { machine: machine.to_owned(), home, dir, pid: self.pids[machine] }
    }

    pub fn home(&self, machine: &str) -> PathBuf {
        self.dir.join("home").join(machine)
    }

    /// Makes a port on the test's loopback interface appear on a machine's.
    pub async fn forward(&mut self, machine: &str, port: u16, outside: u16) {
        let forward = format!("python3 {}/forward.py", self.dir.display());
        let socket = format!("{}/{machine}-{outside}.sock", self.dir.display());
        self.start_helper(&format!("{forward} {socket} {outside}")).await;
        let inside = format!("{} {forward} {port} {socket}", enter(self.pids[machine]));
        self.start_helper(&inside).await;
    }

    /// Makes a port on a machine's loopback interface appear on the test's.
    pub async fn expose(&mut self, machine: &str, port: u16, outside: u16) {
        let forward = format!("python3 {}/forward.py", self.dir.display());
        let socket = format!("{}/{machine}-{outside}.sock", self.dir.display());
        self.start_helper(&format!("{} {forward} {socket} {port}", enter(self.pids[machine]))).await;
        self.start_helper(&format!("{forward} {outside} {socket}")).await;
    }

    /// Runs a command line, and returns its output.
    pub async fn run(&self, machine: &str, line: &str) -> Result<String, String> {
        self.shell(machine).run(line).await
    }

    /// Starts a command line that keeps running, and waits until it prints `sign`.
    pub async fn keep_running(&mut self, machine: &str, line: &str, sign: &str) {
        let process = self.shell(machine).spawn(line);
        self.keep(format!("{machine}$ {line}"), process, sign).await;
    }

    pub fn assert_running(&mut self) {
        for (line, process) in &mut self.running {
            assert!(process.is_running(), "this command has exited: {line}");
        }
    }

    /// Returns the process ids of the commands that keep running.
    pub fn running_pids(&self) -> Vec<u32> {
        self.running.iter().map(|(_, process)| process.pid()).collect()
    }

    /// Returns the replica or the proxy of a machine that runs only one.
    pub fn daemon(&mut self, machine: &str) -> &mut Process {
        let at = self.daemon_index(machine);
        &mut self.running[at].1
    }

    /// Like [`Self::daemon`], for a process that is about to be stopped.
    pub fn take_daemon(&mut self, machine: &str) -> Process {
        let at = self.daemon_index(machine);
        self.running.remove(at).1
    }

    fn daemon_index(&self, machine: &str) -> usize {
        let prompt = format!("{machine}$ ");
        self.running.iter().position(|(line, _)| line.starts_with(&prompt) && line.contains("muxd ")).unwrap()
    }

    async fn start_helper(&mut self, line: &str) -> u32 {
        let process = spawn(&self.dir, line);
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
