//! Supervision of the standby by the active proxy, which spawns it, replaces it, and counts the standbys that are
//! ready.

use super::watchdog::Watchdog;
use super::{PARENT_VARIABLE, StandbyMode, is_same_user, message, socket_name, socket_path};
use crate::Proxy;
use crate::handover_channel::{has_predecessor, own_command, relay_name};
use crate::slot::InterceptorSlotHandle;
use metrics::{Gauge, gauge};
use std::future::pending;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The initial delay before spawning a standby, so that the new process does not compete for CPU with a takeover in
/// progress. The delay doubles each time a standby fails to start.
const SPAWN_DELAY_MIN: Duration = Duration::from_millis(100);
const SPAWN_DELAY_MAX: Duration = Duration::from_secs(10);

const SOCKET_RETRY: Duration = Duration::from_millis(20);

/// How long binding the socket for standbys may fail before the failure is logged. A brief failure is normal after a
/// reload, until the previous process releases the socket.
const SOCKET_WARNING_AFTER: Duration = Duration::from_secs(5);

/// Keeps a standby running for `proxy`, and exits the process if `proxy` hangs. Dropping the future kills a spawned
/// standby; drop it before a graceful shutdown.
///
/// Returns only if this process is an orphan (no service manager tracks it) and a restarted proxy asks it to exit.
pub async fn supervise(proxy: &Proxy, mode: StandbyMode, is_orphan: bool) {
    let _watchdog = Watchdog::start(proxy.slot()).inspect_err(|error| {
        tracing::warn!(%error, "cannot start the watchdog thread, so only a standby can end this proxy if it hangs");
    });
    if mode == StandbyMode::Off {
        return pending().await;
    }
    let gauges =
        StandbyGauges { ready: gauge!("mux_proxy_standbys"), probing: gauge!("mux_proxy_probing_standbys") };
    gauges.ready.set(0.0);
    gauges.probing.set(0.0);
    proxy.slot().health.count_standbys(0);
    let name = socket_name(proxy.addresses().first().copied().unwrap_or_else(|| proxy.http()));
    let listener = listen(&name).await;
    tokio::select! {
        () = serve(&listener, gauges, proxy.slot(), is_orphan) => {}
        never = keep_spawning(&name), if mode == StandbyMode::Spawn => never,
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

#[derive(Clone)]
struct StandbyGauges {
    /// The standbys that can use LND.
    ready: Gauge,
    /// The standbys that would kill this process if it froze.
    probing: Gauge,
}

async fn serve(listener: &UnixListener, gauges: StandbyGauges, slot: InterceptorSlotHandle, is_orphan: bool) {
    // These are tasks of their own, because a stalled disk can block the calling thread while it starts a process.
    let mut standbys = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) if is_same_user(&stream) => {
                    standbys.spawn(track(stream, gauges.clone(), slot.clone(), is_orphan));
                }
                Ok(_) => tracing::warn!("refused a standby that runs as a different user: run both proxies as the same user"),
                Err(_) => sleep(SOCKET_RETRY).await,
            },
            Some(must_step_down) = standbys.join_next() => if matches!(must_step_down, Ok(true)) {
                return;
            },
        }
    }
}

/// Counts one standby in the gauges, and answers its probes. Returns whether this process was asked to exit and must do
/// so.
async fn track(
    mut stream: UnixStream,
    gauges: StandbyGauges,
    slot: InterceptorSlotHandle,
    is_orphan: bool,
) -> bool {
    let is_orphan = is_orphan || is_relay_missing().await;
    let greeting = if is_orphan { message::ORPHANED } else { message::MANAGED };
    if stream.write_u8(greeting).await.is_err() {
        return false;
    }
    let (mut ready, mut probing) = (0.0_f64, 0.0);
    let count =
        |gauge: &Gauge, counted: &mut f64, new: f64| gauge.increment(new - std::mem::replace(counted, new));
    while let Ok(received) = stream.read_u8().await {
        match received {
            message::STEP_DOWN if is_orphan => return true,
            message::WARM | message::COLD => {
                let warm = i32::from(received == message::WARM);
                slot.health.count_standbys(warm - i32::from(ready > 0.0));
                count(&gauges.ready, &mut ready, f64::from(warm));
            }
            message::PROBE => {
                slot.clone().probe().await;
                // The next read notices a closed socket.
                let _ = stream.write_u8(message::ALIVE).await;
                count(&gauges.probing, &mut probing, 1.0);
            }
            _ => {}
        }
    }
    slot.health.count_standbys(-i32::from(ready > 0.0));
    gauges.ready.decrement(ready);
    gauges.probing.decrement(probing);
    false
}

async fn keep_spawning(name: &str) -> ! {
    if std::process::id() == 1 {
        tracing::warn!(
            "not starting a standby, because this process is PID 1 and its exit would kill the standby too; run two containers with `--standby peer` (docs/proxy.md)"
        );
        pending::<!>().await;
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

/// Returns whether this process needs a signal relay and has none, because the first one was killed.
async fn is_relay_missing() -> bool {
    if !has_predecessor() || std::env::var_os("NOTIFY_SOCKET").is_some() {
        return false;
    }
    // The relay ignores a connection without a report.
    let connected = UnixStream::connect(socket_path(relay_name())).await;
    connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}
