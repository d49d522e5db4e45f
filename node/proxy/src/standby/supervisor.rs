//! Supervision of the standby by the active proxy, which spawns it, replaces it, and counts the standbys that are
//! ready.

use super::{PARENT_VARIABLE, StandbyMode, is_same_user, message, socket_name, socket_path};
use crate::Proxy;
use crate::handover_channel::own_command;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use metrics::{Gauge, gauge};
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

/// The initial delay before spawning a standby, so that the new process does not compete for CPU with a takeover in
/// progress. The delay doubles each time a standby fails to start.
const SPAWN_DELAY_MIN: Duration = Duration::from_millis(100);
const SPAWN_DELAY_MAX: Duration = Duration::from_secs(10);

const SOCKET_RETRY: Duration = Duration::from_millis(20);

/// How long binding the socket for standbys may fail before the failure is logged. A brief failure is normal after a
/// reload, until the previous process releases the socket.
const SOCKET_WARNING_AFTER: Duration = Duration::from_secs(5);

/// Keeps a standby running for `proxy`. Dropping the future kills a spawned standby; drop it before a graceful
/// shutdown.
///
/// Returns only if this process is an orphan (no service manager tracks it) and a restarted proxy asks it to exit.
pub async fn supervise(proxy: &Proxy, mode: StandbyMode, is_orphan: bool) {
    if mode == StandbyMode::Off {
        return pending().await;
    }
    let ready = gauge!("mux_proxy_standbys");
    ready.set(0.0);
    let name = socket_name(proxy.addresses().first().copied().unwrap_or_else(|| proxy.http()));
    let listener = listen(&name).await;
    tokio::select! {
        () = serve(&listener, &ready, is_orphan) => {}
        never = keep_spawning(&name), if mode == StandbyMode::Spawn => match never {},
    }
}

async fn listen(name: &str) -> UnixListener {
    let mut failing_since = Some(Instant::now());
    loop {
        let error = match UnixListener::bind(socket_path(name)) {
            Ok(listener) => return listener,
            Err(error) => error,
        };
        if failing_since.take_if(|since| since.elapsed() >= SOCKET_WARNING_AFTER).is_some() {
            tracing::warn!(%error, name, "running without a standby: cannot bind the Unix socket for it; run `ss -xlp` as root to see which process uses the socket name");
        }
        sleep(SOCKET_RETRY).await;
    }
}

async fn serve(listener: &UnixListener, ready: &Gauge, is_orphan: bool) {
    let mut standbys = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) if is_same_user(&stream) => standbys.push(track(stream, ready, is_orphan)),
                Ok(_) => tracing::warn!("refused a standby that runs as a different user: run both proxies as the same user"),
                Err(_) => sleep(SOCKET_RETRY).await,
            },
            Some(must_step_down) = standbys.next() => if must_step_down {
                return;
            },
        }
    }
}

/// Counts one standby in the `ready` gauge while it can use LND. Returns whether this process was asked to exit and
/// must do so.
async fn track(mut stream: UnixStream, ready: &Gauge, is_orphan: bool) -> bool {
    let greeting = if is_orphan { message::ORPHANED } else { message::MANAGED };
    if stream.write_u8(greeting).await.is_err() {
        return false;
    }
    let mut counted = 0.0;
    while let Ok(received) = stream.read_u8().await {
        let count = match received {
            message::STEP_DOWN if is_orphan => return true,
            message::WARM => 1.0,
            message::COLD => 0.0,
            _ => continue,
        };
        ready.increment(count - counted);
        counted = count;
    }
    ready.decrement(counted);
    false
}

async fn keep_spawning(name: &str) -> Infallible {
    if std::process::id() == 1 {
        tracing::warn!(
            "not starting a standby, because this process is PID 1 and its exit would kill the standby too; run two containers with `--standby peer` (docs/proxy.md)"
        );
        return pending().await;
    }
    let mut delay = SPAWN_DELAY_MIN;
    loop {
        sleep(delay).await;
        let started = Instant::now();
        match run_standby(name).await {
            Ok(status) => tracing::warn!(%status, "the standby exited; starting another"),
            Err(error) => {
                tracing::warn!(%error, "cannot start a standby; check that muxd is still at its path")
            }
        }
        let was_stable = started.elapsed() >= SPAWN_DELAY_MAX;
        delay = if was_stable { SPAWN_DELAY_MIN } else { SPAWN_DELAY_MAX.min(delay.saturating_mul(2)) };
    }
}

async fn run_standby(name: &str) -> io::Result<ExitStatus> {
    let parent = format!("{} {name}", std::process::id());
    let mut child = Command::from(own_command()?).env(PARENT_VARIABLE, parent).kill_on_drop(true).spawn()?;
    tracing::info!(pid = child.id(), "spawned a standby");
    child.wait().await
}
