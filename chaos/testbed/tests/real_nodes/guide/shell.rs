//! Runs command lines on a machine, each with a log file of its own.

use super::super::TIMEOUT;
use mux_testbed::cluster::{Executable, Process};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

/// The number of commands so far, which names their logs.
static STARTED: AtomicUsize = AtomicUsize::new(0);

/// A shell in a machine's home directory.
#[derive(Clone)]
pub struct Shell {
    pub machine: String,
    pub home: PathBuf,
    /// The directory with the programs and the logs of all machines.
    pub dir: PathBuf,
    /// A process in the machine's namespaces.
    pub pid: u32,
}

impl Shell {
    /// Runs a command line, and returns its output. An error also has the command line and the exit status.
    pub async fn run(&self, line: &str) -> Result<String, String> {
        let mut process = self.spawn(line);
        let status = process.ended(TIMEOUT).await;
        let (machine, output) = (&self.machine, read(process.log()));
        match status {
            Ok(status) if status.success() => Ok(output),
            Ok(status) => Err(format!("{machine}$ {line}\n{output}{status}")),
            Err(error) => Err(format!("{machine}$ {line}\n{output}{error}")),
        }
    }

    /// Like [`Self::run`], for a command that must succeed.
    pub async fn output(&self, line: &str) -> String {
        self.run(line).await.unwrap_or_else(|failure| panic!("{failure}"))
    }

    pub fn spawn(&self, line: &str) -> Process {
        let in_shell = format!(
            "{} env -i HOME={} PATH={}/bin:/usr/bin:/bin sh -c 'cd && exec {}'",
            enter(self.pid),
            self.home.display(),
            self.dir.display(),
            line.replace('\'', r"'\''")
        );
        spawn(&self.dir, &in_shell)
    }
}

/// Starts a command line outside of all machines.
pub fn spawn(dir: &Path, line: &str) -> Process {
    let (name, logs) = (format!("command-{}", STARTED.fetch_add(1, Ordering::Relaxed)), dir.join("logs"));
    Process::start(&name, &Executable::at("sh"), &["-c".into(), format!("exec {line}").into()], &logs)
        .unwrap()
}

/// Returns the start of a command line that runs in the namespaces of a process.
pub fn enter(pid: u32) -> String {
    format!("nsenter --target {pid} --user --preserve-credentials --mount --net")
}

pub fn read(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}
