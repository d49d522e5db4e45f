//! How a standby waits for the active proxy to exit, and kills it if it hangs.

use super::hang::{CHECK_INTERVAL, HANG_TIMEOUT, HangDetector};
use super::message;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

/// Returns when the active process has closed the socket. If it hangs, kills it: the kernel closes the socket
/// only when its last thread exits.
pub(super) async fn until_exit(active: &UnixStream) {
    match ActiveProcess::open(active) {
        Ok(Some(process)) => {
            if !hangs(active, &process.pid.as_raw_nonzero().to_string()).await {
                return;
            }
            process.kill();
        }
        Ok(None) => tracing::info!(
            "the standby cannot kill a frozen proxy in another container, and leaves that to the liveness probe"
        ),
        Err(error) => tracing::warn!(
            %error,
            "the standby cannot kill a frozen proxy: it needs Linux 5.3 or later, and the system call pidfd_open"
        ),
    }
    while next_byte(active).await.is_some() {}
}

/// Probes the active process. Returns `true` when it hangs, and `false` when it closes the socket.
///
/// The first answer shows that the process was still running after its pidfd was opened, so that the pidfd
/// does not refer to a later process with the same id.
async fn hangs(active: &UnixStream, pid: &str) -> bool {
    send_probe(active).await;
    let first = match timeout(HANG_TIMEOUT, next_byte(active)).await {
        Ok(first) => first,
        Err(_) => {
            tracing::warn!(
                "the standby will not kill the active proxy if it hangs, because it has never answered a probe"
            );
            next_byte(active).await
        }
    };
    if first.is_none() {
        return false;
    }
    let (mut detector, mut has_answered) = (HangDetector::new(Instant::now().into_std()), true);
    loop {
        let answers = async {
            while next_byte(active).await.is_some() {
                has_answered = true;
            }
        };
        tokio::select! {
            biased;
            () = answers => return false,
            () = sleep(CHECK_INTERVAL) => {}
        }
        if detector.check_process(pid, Instant::now().into_std(), has_answered) {
            return true;
        }
        if std::mem::take(&mut has_answered) {
            send_probe(active).await;
        }
    }
}

/// The reader notices if the socket is closed.
async fn send_probe(active: &UnixStream) {
    let _ = send_byte(active, message::PROBE).await;
}

pub(super) async fn send_byte(active: &UnixStream, byte: u8) -> io::Result<()> {
    loop {
        active.writable().await?;
        match active.try_write(&[byte]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            sent => return sent.map(drop),
        }
    }
}

/// Returns `None` once the socket is closed.
async fn next_byte(active: &UnixStream) -> Option<u8> {
    let mut byte = [0];
    loop {
        active.readable().await.ok()?;
        match active.try_read(&mut byte) {
            Ok(1..) => return Some(byte[0]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => return None,
        }
    }
}

/// The process at the other end of the socket. Unlike a process id, a pidfd never comes to mean another process.
struct ActiveProcess {
    pid: Pid,
    pidfd: OwnedFd,
}

impl ActiveProcess {
    /// Returns `None` if no signal can end the process: its id is 0 in another PID namespace, and PID 1 ignores SIGKILL.
    fn open(active: &UnixStream) -> io::Result<Option<Self>> {
        let pid = active.peer_cred()?.pid().filter(|pid| *pid > 1).and_then(Pid::from_raw);
        let Some(pid) = pid else { return Ok(None) };
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Some(Self { pid, pidfd }))
    }

    fn kill(&self) {
        let active = self.pid.as_raw_nonzero().get();
        match pidfd_send_signal(&self.pidfd, Signal::KILL) {
            Ok(()) => tracing::error!(
                active,
                timeout_s = HANG_TIMEOUT.as_secs(),
                "the active proxy hangs: killed it, to take over once it has exited"
            ),
            Err(error) => {
                tracing::error!(active, %error, "the active proxy hangs, and cannot be killed: restart it")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream as StdStream;
    use std::time::Duration;

    /// Returns the result of [`hangs`] within a minute, for a process that has sent `answers`, and its probes.
    async fn observe(answers: &[u8]) -> (Option<bool>, Vec<u8>) {
        let (standby, mut active) = StdStream::pair().unwrap();
        active.write_all(answers).unwrap();
        standby.set_nonblocking(true).unwrap();
        let standby = UnixStream::from_std(standby).unwrap();
        standby.writable().await.unwrap();
        let result = timeout(Duration::from_secs(60), hangs(&standby, "0")).await.ok();
        drop(standby);
        let mut probes = Vec::new();
        active.read_to_end(&mut probes).unwrap();
        (result, probes)
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_is_reported_as_hung_only_if_it_has_responded_to_a_probe_before() {
        assert_eq!(observe(&[]).await, (None, vec![message::PROBE]));
        assert_eq!(observe(&[message::ALIVE]).await, (Some(true), vec![message::PROBE; 2]));
    }
}
