//! Starts a successor process, and connects it to its predecessor.

use rand::RngExt as _;
use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener as StdListener, UnixStream as StdStream};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// The environment variable that passes the name of the old process's socket to the new process. The socket name is
/// random, and only the same user can read the variable.
const VARIABLE: &str = "MUXD_PROXY_PREDECESSOR";

/// The environment variable of a spawned standby: the parent's process id and socket name, separated by a space.
pub(super) const PARENT_VARIABLE: &str = "MUXD_PROXY_STANDBY_OF";

/// The environment variable that passes [`relay_name`] on to all later processes.
const RELAY_VARIABLE: &str = "MUXD_PROXY_RELAY";

/// How long each process waits for the other to complete a step of the hot restart.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The socket between the old and the new process during a hot restart.
#[derive(Debug)]
pub struct HandoverChannel {
    stream: UnixStream,
}

impl HandoverChannel {
    /// Connects to the process that this one must take over from. Returns `None` if this is not a hot restart.
    ///
    /// # Errors
    /// The old process has exited.
    pub fn to_predecessor() -> io::Result<Option<Self>> {
        let Some(name) = std::env::var_os(VARIABLE) else { return Ok(None) };
        let stream = StdStream::connect_addr(&address(&name)?)?;
        stream.set_nonblocking(true)?;
        Ok(Some(Self { stream: UnixStream::from_std(stream)? }))
    }

    pub(super) async fn send_step(&mut self) -> io::Result<()> {
        self.stream.write_all(&[1]).await
    }

    pub(super) async fn await_step(&mut self) -> io::Result<()> {
        timeout(STEP_TIMEOUT, self.stream.read_exact(&mut [0])).await??;
        Ok(())
    }

    /// Waits until the other process has exited.
    pub(super) async fn ended(mut self) {
        while let Ok(1..) = self.stream.read(&mut [0]).await {}
    }
}

pub(super) async fn start() -> io::Result<(Child, HandoverChannel)> {
    let name: OsString = random_name().into();
    let listener = StdListener::bind_addr(&address(&name)?)?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let mut successor = Command::from(own_command()?).env(VARIABLE, &name).spawn()?;
    let handover = tokio::select! {
        handover = timeout(STEP_TIMEOUT, listener.accept()) => handover??.0,
        status = successor.wait() => {
            let why = format!("the new proxy process exited during startup ({}): see its log output", status?);
            return Err(io::Error::other(why));
        }
    };
    Ok((successor, HandoverChannel { stream: handover }))
}

/// Returns a command that starts this program again with the same arguments, but without the environment variables that
/// mark a standby or a hot restart.
pub fn own_command() -> io::Result<std::process::Command> {
    let mut arguments = std::env::args_os();
    let program = arguments
        .next()
        .ok_or_else(|| io::Error::other("cannot find the path of this program: argv[0] is missing"))?;
    let mut command = std::process::Command::new(program);
    command
        .args(arguments)
        .env_remove(VARIABLE)
        .env_remove(PARENT_VARIABLE)
        .env(RELAY_VARIABLE, relay_name());
    Ok(command)
}

/// Returns whether a hot restart started this process.
pub(super) fn has_predecessor() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Returns the name of the signal relay's socket, which the first process chooses.
pub(super) fn relay_name() -> &'static str {
    static NAME: LazyLock<String> =
        LazyLock::new(|| std::env::var(RELAY_VARIABLE).unwrap_or_else(|_| random_name()));
    NAME.as_str()
}

fn random_name() -> String {
    format!("mux-proxy-{}", hex::encode(rand::rng().random::<[u8; 16]>()))
}

fn address(name: &OsString) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name.as_encoded_bytes())
}
