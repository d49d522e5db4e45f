//! The plugin's two processes.
//!
//! When a plugin's output closes, CLN fails the HTLCs that the plugin holds. The process that CLN starts therefore only
//! keeps the pipes open, and a child does the work. If the child dies, the parent stops `lightningd`, which replays
//! the HTLCs at its next start. If the parent dies, the child carries on.

use super::{Sockets, serve};
use crate::frames::Socket;
use futures::StreamExt as _;
use muxd_common::output::{self, note};
use rustix::process::{Signal, getppid, kill_process};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};

/// The environment variable that marks the child.
const WORKER: &str = "MUX_CLN_PLUGIN_WORKER";

/// The variable that CLN sets for its plugins.
const STARTED_BY_CLN: &str = "LIGHTNINGD_PLUGIN";

/// The exit code for wrong usage, as in `muxd` (`EX_USAGE` in sysexits.h).
const USAGE: u8 = 64;

/// The pause before the next check whether `lightningd` has exited, and after a failed `accept`.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs the program `mux-cln-plugin`.
pub fn main(version: &str) -> ExitCode {
    if std::env::var_os(STARTED_BY_CLN).is_none() || io::stdin().is_terminal() {
        if std::env::args_os().nth(1).is_some_and(|argument| argument == "--version") {
            return output::print(&format!("mux-cln-plugin {version}\n"))
                .map_or_else(fail, |_| ExitCode::SUCCESS);
        }
        note("mux-cln-plugin is started by Core Lightning: add important-plugin=PATH to its configuration");
        return ExitCode::from(USAGE);
    }
    let _flush = match output::never_block() {
        Ok(flush) => flush,
        Err(error) => return fail(error),
    };
    let run = async {
        // A service manager signals all processes at once, and the plugin must outlive `lightningd`.
        let _ignored = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()].map(signal);
        if std::env::var_os(WORKER).is_some() { work().await } else { guard() }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run)).map_or_else(fail, |()| ExitCode::SUCCESS)
}

fn fail(error: impl std::fmt::Display) -> ExitCode {
    note(format_args!("mux-cln-plugin: {error:#}"));
    ExitCode::FAILURE
}

fn guard() -> io::Result<()> {
    let lightningd = getppid();
    let mut arguments = std::env::args_os();
    let worker = std::env::current_exe().and_then(|program| {
        Command::new(program)
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .env(WORKER, "1")
            .status()
    });
    let why = match worker {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    note(format_args!(
        "mux-cln-plugin: the worker ended ({why}); stopping lightningd so that it replays held HTLCs"
    ));
    while let Some(parent) = getppid().filter(|parent| Some(*parent) == lightningd) {
        kill_process(parent, Signal::TERM)?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

async fn work() -> io::Result<()> {
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let output = pipe::Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?)?;
    serve(input, output, async |rpc: PathBuf, socket: PathBuf| open(&rpc, &socket).await).await
}

async fn open(rpc: &Path, socket: &Path) -> io::Result<Sockets> {
    let explain =
        |path: &Path, error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let listener = listen(socket).await.map_err(|error| explain(socket, error))?;
    let proxies = futures::stream::unfold(listener, |listener| async {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => return Some((Box::new(socket) as Socket, listener)),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    });
    let rpc = UnixStream::connect(rpc).await.map_err(|error| explain(rpc, error))?;
    Ok(Sockets { rpc: Box::new(rpc), proxies: proxies.boxed() })
}

/// Listens for processes of the same user or group, and replaces a socket that nothing listens on.
async fn listen(path: &Path) -> io::Result<UnixListener> {
    let is_socket = std::fs::metadata(path).is_ok_and(|file| file.file_type().is_socket());
    if is_socket && UnixStream::connect(path).await.is_err() {
        std::fs::remove_file(path)?;
    }
    // Without the mask, others could connect before the mode is set.
    rustix::process::umask(rustix::fs::Mode::RWXO);
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}
