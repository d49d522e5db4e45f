//! Runs `muxd` and `muxcli` as child processes.

use muxd_setup::init::ClusterPlan;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    /// Starts `muxd run`, with its log output in `log`.
    pub(crate) fn replica(config: &Path, log: &Path) -> Self {
        let log = std::fs::File::create(log).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_muxd"));
        command.arg("run").arg("--config").arg(config).env_remove("RUST_LOG");
        Self(command.stderr(log).stdout(Stdio::null()).spawn().unwrap())
    }

    pub(crate) fn signal(&self, name: &str) {
        let sent = Command::new("kill").arg(format!("-{name}")).arg(self.0.id().to_string()).status();
        assert!(sent.unwrap().success());
    }

    pub(crate) fn exit_code(&mut self, within: Duration) -> Option<i32> {
        let until = Instant::now() + within;
        loop {
            if let Some(status) = self.0.try_wait().unwrap() {
                return status.code();
            }
            assert!(Instant::now() < until, "it does not end");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Prints a log file if the test fails, before its temporary directory is deleted.
pub(crate) struct PrintOnFailure(pub(crate) std::path::PathBuf);

impl Drop for PrintOnFailure {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let text = std::fs::read_to_string(&self.0).unwrap_or_else(|error| error.to_string());
            eprintln!("{}:\n{text}", self.0.display());
        }
    }
}

/// Plans a cluster of `replicas` replicas on free ports.
pub(crate) fn plan(dir: &Path, replicas: u16) -> ClusterPlan {
    let free = || crate::ports::free(1).unwrap()[0];
    let mut plan = ClusterPlan::loopback(dir.join("mux-cluster"), replicas);
    for replica in &mut plan.replicas {
        replica.raft_listen = free();
        replica.raft_address = replica.raft_listen.to_string();
        replica.api_listen = free();
        replica.metrics_listen = free();
    }
    plan
}

pub(crate) fn until(what: &str, mut done: impl FnMut() -> bool) {
    let until = Instant::now() + DEADLINE;
    while !done() {
        assert!(Instant::now() < until, "{what} takes too long");
        std::thread::sleep(Duration::from_millis(50));
    }
}
