//! One proxy takes over from another, on the same ports: an upgrade, or a changed configuration. LND's seat is empty only while one lets
//! go and the other, who is ready, sits down.
//!
//! They speak by turns, a byte at a time: *I have reached LND.* – *My ports may be shared.* – *I listen.* – *The seat is free.* Until the
//! last word the running proxy goes on if the other one fails.

use super::run::Proxy;
use super::standby::PARENT_VARIABLE;
use rand::Rng as _;
use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener as StdListener, UnixStream as StdStream};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Names the predecessor's socket. Only the same user can read it, and nobody guesses it.
const VARIABLE: &str = "MUXD_PROXY_PREDECESSOR";

/// For each word of the other one.
const PATIENCE: Duration = Duration::from_secs(20);

/// How long a failed successor may take to exit before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Between a proxy and the one before or after it.
#[derive(Debug)]
pub struct Line(UnixStream);

impl Line {
    /// To the proxy that this process is to take over from, if there is one.
    ///
    /// # Errors
    /// It has gone.
    pub fn to_predecessor() -> io::Result<Option<Self>> {
        let Some(name) = std::env::var_os(VARIABLE) else { return Ok(None) };
        let stream = StdStream::connect_addr(&address(&name)?)?;
        stream.set_nonblocking(true)?;
        Ok(Some(Self(UnixStream::from_std(stream)?)))
    }

    pub(super) async fn say(&mut self) -> io::Result<()> {
        self.0.write_all(&[1]).await
    }

    pub(super) async fn hear(&mut self) -> io::Result<()> {
        timeout(PATIENCE, self.0.read_exact(&mut [0])).await??;
        Ok(())
    }

    /// Waits until the other one has ended.
    pub(super) async fn ended(mut self) {
        while let Ok(1..) = self.0.read(&mut [0]).await {}
    }
}

/// Starts this program again, as it is on disk by now and with the same arguments, and hands over to it. Its process id.
///
/// # Errors
/// Why this proxy goes on.
pub async fn hand_over(proxy: &Proxy) -> io::Result<u32> {
    if std::process::id() == 1 {
        let why = "the container would end with this process: restart the container";
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    let (mut successor, mut line) = start().await?;
    let pid = successor.id().ok_or_else(|| io::Error::other("the successor has ended"))?;
    let prepared = async {
        line.hear().await?;
        proxy.share_ports(true)?;
        line.say().await?;
        line.hear().await
    };
    if let Err(error) = prepared.await {
        // A failing successor closes the socket before it logs the reason.
        if timeout(EXIT_TIMEOUT, successor.wait()).await.is_err() {
            successor.kill().await?;
        }
        proxy.share_ports(false)?;
        return Err(io::Error::new(error.kind(), format!("the successor gave up, see its words: {error}")));
    }
    proxy.resign().await;
    // Whoever has started this proxy starts it again if nobody hears that.
    let _ = line.say().await;
    Ok(pid)
}

async fn start() -> io::Result<(Child, Line)> {
    let name: OsString = format!("mux-proxy-{}", hex::encode(rand::rng().random::<[u8; 16]>())).into();
    let listener = StdListener::bind_addr(&address(&name)?)?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let mut successor = Command::from(own_command()?).env(VARIABLE, &name).spawn()?;
    let line = tokio::select! {
        line = timeout(PATIENCE, listener.accept()) => line??.0,
        status = successor.wait() => {
            let why = format!("the successor did not start ({}), see its words", status?);
            return Err(io::Error::other(why));
        }
    };
    Ok((successor, Line(line)))
}

/// This process's command line, without the variables that gave it its role.
pub fn own_command() -> io::Result<std::process::Command> {
    let mut arguments = std::env::args_os();
    let program = arguments.next().ok_or_else(|| io::Error::other("this program does not know its name"))?;
    let mut command = std::process::Command::new(program);
    command.args(arguments).env_remove(VARIABLE).env_remove(PARENT_VARIABLE);
    Ok(command)
}

fn address(name: &OsString) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name.as_encoded_bytes())
}
