//! A child process that is signalled only by its own pid and exits together with its parent.
//!
//! The child's standard input is a pipe that is never written to. When the parent exits for any reason, the pipe
//! closes. The child watches the pipe (see [`die_with_parent`]) and exits too.

mod log_pipe;

use log_pipe::LogPipe;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    ffi::OsString,
    fs::OpenOptions,
    io::Read as _,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::process::{Child, ChildStdin, Command};

/// Exit code of a child whose parent has exited.
const ORPHANED: i32 = 3;

/// Why a process could not be started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// An operating system call failed.
    #[error("{name}: {source}")]
    System {
        /// The process name.
        name: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The process did not exit in time.
    #[error("{name} (pid {pid}) did not exit within {within:?}")]
    StillRunning {
        /// The process name.
        name: String,
        /// The process ID.
        pid: u32,
        /// The timeout that expired.
        within: Duration,
    },
    /// The process is not running.
    #[error("{0} is not running")]
    NotRunning(String),
}

/// An executable that can run as any process of the cluster: `<path> __muxd …`, `<path> __lndsim …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executable {
    path: PathBuf,
    is_muxd: bool,
}

impl Executable {
    /// Returns the current executable.
    ///
    /// # Errors
    /// Its path cannot be determined.
    pub fn this() -> std::io::Result<Self> {
        std::env::current_exe().map(Self::at)
    }

    /// Uses the executable at `path`. Tests pass the demo's path, because they are separate executables.
    #[must_use]
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), is_muxd: false }
    }

    /// Uses a real `muxd`, which runs without the argument `__muxd`.
    #[must_use]
    pub fn muxd(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), is_muxd: true }
    }

    /// Returns whether this is a real `muxd`, whose processes do not exit with their parent.
    pub(super) fn is_muxd(&self) -> bool {
        self.is_muxd
    }

    /// Returns the executable's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A child process. Killed when dropped.
pub struct Process {
    name: String,
    pid: u32,
    child: Child,
    log: PathBuf,
    log_pipe: LogPipe,
    paused: bool,
    parent_lives: Option<ChildStdin>,
}

impl Process {
    /// Starts `<executable> <arguments>` and appends its output to `<logs>/<name>.log`.
    ///
    /// # Errors
    /// [`ProcessError::System`].
    pub fn start(
        name: &str,
        executable: &Executable,
        arguments: &[OsString],
        logs: &Path,
    ) -> Result<Self, ProcessError> {
        Self::start_in(&[], name, executable, arguments, logs)
    }

    /// Starts a process like [`Process::start`], with a [wrapper command](super::ProcessPlacement::enter) in front of its command
    /// line.
    ///
    /// # Errors
    /// [`ProcessError::System`].
    pub fn start_in(
        enter: &[OsString],
        name: &str,
        executable: &Executable,
        arguments: &[OsString],
        logs: &Path,
    ) -> Result<Self, ProcessError> {
        let system = |source| ProcessError::System { name: name.to_owned(), source };
        std::fs::create_dir_all(logs).map_err(system)?;
        let log = logs.join(format!("{name}.log"));
        let out = OpenOptions::new().create(true).append(true).open(&log).map_err(system)?;
        let (log_pipe, stderr) = out.try_clone().and_then(LogPipe::start).map_err(system)?;
        let own = executable.path().as_os_str().to_owned();
        let (program, before) = match enter.split_first() {
            None => (own, Vec::new()),
            Some((program, rest)) => (program.clone(), rest.iter().cloned().chain([own]).collect()),
        };
        let mut child = Command::new(program)
            .args(before)
            .args(arguments.iter().skip_while(|first| executable.is_muxd && *first == "__muxd"))
            .stdin(Stdio::piped())
            .stdout(out)
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .map_err(system)?;
        let pid = child.id().ok_or_else(|| ProcessError::NotRunning(name.to_owned()))?;
        let parent_lives = child.stdin.take();
        Ok(Self { name: name.to_owned(), pid, child, log, log_pipe, paused: false, parent_lives })
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the path of the log file, which then has all that the process has written.
    #[must_use]
    pub fn log(&self) -> &Path {
        self.log_pipe.catch_up();
        &self.log
    }

    /// Makes every write to standard error block, as when a log collector stalls. This includes the processes that
    /// this one has started.
    ///
    /// # Errors
    /// [`ProcessError::System`].
    pub fn stall_log(&self) -> Result<(), ProcessError> {
        self.log_pipe.stall().map_err(|source| ProcessError::System { name: self.name.clone(), source })
    }

    /// Reads standard error again after [`Process::stall_log`].
    pub fn resume_log(&self) {
        self.log_pipe.resume();
    }

    /// Returns whether the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns whether the process is stopped by [`Process::pause`].
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// [`ProcessError::System`].
    pub async fn kill(&mut self) -> Result<(), ProcessError> {
        self.paused = false;
        self.child.kill().await.map_err(|source| ProcessError::System { name: self.name.clone(), source })
    }

    /// Closes stdin, which stops the process and all its descendants that use [`die_with_parent`].
    pub(super) fn close_stdin(&mut self) {
        drop(self.parent_lives.take());
    }

    /// Sends SIGSTOP. The process freezes, and its connections stay open.
    ///
    /// # Errors
    /// [`ProcessError`] if it is not running.
    pub fn pause(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::STOP)?;
        self.paused = true;
        Ok(())
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// [`ProcessError`] if the process is not running.
    pub fn resume(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::CONT)?;
        self.paused = false;
        Ok(())
    }

    /// Sends SIGTERM without waiting for the process to exit.
    ///
    /// # Errors
    /// [`ProcessError`] if it is not running.
    pub fn ask_to_end(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGHUP.
    ///
    /// # Errors
    /// [`ProcessError`] if the process is not running.
    pub fn hang_up(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::HUP)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// [`ProcessError::StillRunning`] if it takes longer than `within`.
    pub async fn terminate(&mut self, within: Duration) -> Result<ExitStatus, ProcessError> {
        self.signal(Signal::TERM)?;
        self.ended(within).await
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// [`ProcessError::StillRunning`] if it takes longer than `within`.
    pub async fn ended(&mut self, within: Duration) -> Result<ExitStatus, ProcessError> {
        let status = tokio::time::timeout(within, self.child.wait()).await;
        self.log_pipe.catch_up();
        match status {
            Ok(status) => status.map_err(|source| ProcessError::System { name: self.name.clone(), source }),
            Err(_) => Err(ProcessError::StillRunning { name: self.name.clone(), pid: self.pid, within }),
        }
    }

    /// Sends a signal to the child. The pid cannot be reused until the child is reaped, so the signal cannot hit
    /// another process.
    fn signal(&mut self, signal: Signal) -> Result<(), ProcessError> {
        if !self.is_running() {
            return Err(ProcessError::NotRunning(self.name.clone()));
        }
        let pid = i32::try_from(self.pid)
            .ok()
            .and_then(Pid::from_raw)
            .ok_or_else(|| ProcessError::NotRunning(self.name.clone()))?;
        kill_process(pid, signal)
            .map_err(|errno| ProcessError::System { name: self.name.clone(), source: errno.into() })
    }
}

/// Makes this process exit when its parent closes its standard input. A child calls this at startup.
///
/// # Errors
/// The watcher thread cannot be started.
pub fn die_with_parent() -> std::io::Result<()> {
    let watch = || {
        let mut byte = [0];
        // Both end of file and an error mean that the parent has exited or closed the pipe.
        while let Ok(1..) = std::io::stdin().lock().read(&mut byte) {}
        std::process::exit(ORPHANED);
    };
    std::thread::Builder::new().name("parent".into()).spawn(watch)?;
    Ok(())
}
