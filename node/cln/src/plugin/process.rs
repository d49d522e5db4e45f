//! The plugin's process. If it dies, CLN stops, because the plugin is important, and replays the held HTLCs at its next start.

use super::{Sockets, serve};
use crate::frames::Socket;
use futures::StreamExt as _;
use muxd_common::output::{self, note};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};

/// The variable that CLN sets for its plugins.
const STARTED_BY_CLN: &str = "LIGHTNINGD_PLUGIN";

/// The exit code for wrong usage, as in `muxd` (`EX_USAGE` in sysexits.h).
const USAGE: u8 = 64;

/// The pause after a failed `accept`.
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
        work().await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run)).map_or_else(fail, |()| ExitCode::SUCCESS)
}

fn fail(error: impl std::fmt::Display) -> ExitCode {
    note(format_args!("mux-cln-plugin: {error:#}"));
    ExitCode::FAILURE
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
