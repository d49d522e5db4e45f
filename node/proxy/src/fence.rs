//! The fence, which keeps a cluster from acting on the node after a restore has replaced it.
//!
//! `rules` decides. This module stores the newest generations, one per line, in the file `fence/generations` of the
//! journal's directory. In a sidecar, that may be the only directory that outlasts the pod. `fence/dismissed` has the same
//! format, for the generations that a reset has removed.

mod rules;

pub(crate) use rules::Caller;

use crate::journal::disk::{Directory, Disk, run_blocking};
use mux_proto::mux::proxy::v1::fence_status::Verdict;
use mux_proto::mux::proxy::v1::{CheckFenceRequest, FenceStatus};
use muxd_front_node::Generation;
use parking_lot::Mutex;
use rules::FenceRules;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

const GENERATIONS: &str = "generations";
const DISMISSED: &str = "dismissed";

/// The empty file with which `muxd proxy --reset-fence` asks for a reset. The proxy removes it.
const RESET: &str = "reset";

/// The interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a takeover waits for the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Fence {
    disk: Arc<dyn Disk>,
    began: Instant,
    rules: Mutex<FenceRules>,
    /// Held while the files are used, so that an older content cannot overwrite a newer one.
    files: Mutex<()>,
    save_error: Mutex<String>,
    volatile_reason: Option<String>,
    /// Notified after a takeover or a reset.
    changed: watch::Sender<()>,
}

impl Fence {
    /// A journal has its own alarm for a volatile directory.
    pub(crate) fn in_directory(dir: PathBuf, has_journal: bool) -> Arc<Self> {
        let existing = dir.ancestors().find(|dir| dir.exists()).filter(|_| !has_journal);
        let reason = existing.and_then(|dir| Directory::new(dir.to_owned()).volatile_reason());
        Self::new(Arc::new(Directory::new(dir)), reason)
    }

    pub(crate) fn load(disk: Arc<dyn Disk>) -> Arc<Self> {
        Self::new(disk, None)
    }

    /// Reads the stored generations. Without them, every cluster is served until the newest has taken over again.
    fn new(disk: Arc<dyn Disk>, volatile_reason: Option<String>) -> Arc<Self> {
        let mut rules = FenceRules::default();
        rules.merge(&disk.read(GENERATIONS).unwrap_or_default());
        rules.dismissed = parse_lines(&disk.read(DISMISSED).unwrap_or_default());
        let (rules, changed) = (Mutex::new(rules), watch::Sender::new(()));
        Arc::new(Self {
            disk,
            began: Instant::now(),
            rules,
            files: Mutex::new(()),
            save_error: Mutex::default(),
            volatile_reason,
            changed,
        })
    }

    /// Carries out resets, and writes the file again if it is missing or outdated. Never returns.
    pub(crate) async fn maintain(self: Arc<Self>) {
        loop {
            self.save().await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Fails unless the proxy serves this caller. LND's own refusals have the same code, and prove that it did nothing.
    pub(crate) fn admit(&self, caller: Caller) -> Result<(), Status> {
        let why = match self.rules.lock().standing(caller) {
            Verdict::Current => return Ok(()),
            Verdict::Waiting => "the proxy has not handed the node over to this restored cluster yet",
            _ => {
                "this cluster is fenced, because a restored cluster has taken over the proxy: stop this cluster, or run \
                 `muxd proxy --reset-fence` on the proxy's machine and then `muxcli cluster resume` to use it again"
            }
        };
        Err(Status::permission_denied(why))
    }

    /// Returns once the proxy no longer serves this caller.
    pub(crate) async fn refused(self: Arc<Self>, caller: Caller) {
        let mut changed = self.subscribe();
        while self.admit(caller).is_ok() && changed.changed().await.is_ok() {}
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) async fn check(
        self: &Arc<Self>,
        generation: Generation,
        request: &CheckFenceRequest,
    ) -> FenceStatus {
        let (mut verdict, newest, takes_over) = {
            let mut rules = self.rules.lock();
            rules.note_log_time(self.began.elapsed(), generation, request.log_time_ms);
            if request.has_settled {
                rules.note_settle(self.began.elapsed(), generation);
            }
            let prevails = request.has_fenced && rules.prevails(generation);
            let verdict = if prevails { Verdict::Ready } else { rules.ask(self.began.elapsed(), generation) };
            let takes_over = verdict == Verdict::Ready && request.take_over;
            rules.newest.extend(takes_over.then_some((generation.seed, generation.token)));
            (verdict, rules.newest_of(&generation), takes_over)
        };
        if takes_over {
            tracing::warn!(%generation, "a restored cluster has taken over; all earlier clusters of its seed are fenced");
            *self.save_error.lock() = "the disk is too slow or does not respond".into();
            self.changed.send_replace(());
            let _ = timeout(SAVE_TIMEOUT, self.save()).await;
            verdict = Verdict::Current;
        }
        let save_error = self.volatile_reason.clone().unwrap_or_else(|| self.save_error.lock().clone());
        FenceStatus {
            verdict: verdict.into(),
            newest_counter: newest.counter,
            save_error,
            ..FenceStatus::default()
        }
    }

    async fn save(self: &Arc<Self>) {
        let this = Arc::clone(self);
        let _ = run_blocking(&*self.disk, false, move || {
            let _files = this.files.lock();
            let error = this.update_files().err().map(|error| error.to_string()).unwrap_or_default();
            if std::mem::replace(&mut *this.save_error.lock(), error.clone()) != error && !error.is_empty() {
                tracing::error!(
                    error,
                    "cannot store the fence, so it would not survive a restart of the proxy"
                );
            }
        })
        .await;
    }

    fn update_files(&self) -> io::Result<()> {
        let is_reset = self.disk.list().is_ok_and(|files| files.contains_key(RESET));
        let (stored, before) = (self.disk.read(GENERATIONS)?, self.rules.lock().newest.clone());
        let stored_dismissed = self.disk.read(DISMISSED)?;
        let (newest, dismissed) = {
            let mut rules = self.rules.lock();
            rules.dismissed.extend(parse_lines(&stored_dismissed));
            if is_reset {
                tracing::warn!("the fence is reset, so every cluster may use this node again");
                rules.reset();
            // During a reload, the other process may have stored a takeover.
            } else if !rules.merge(&stored) && rules.newest.is_empty() {
                return Err(io::Error::other(
                    "its file is damaged: start the restored cluster, or reset the fence",
                ));
            }
            (rules.newest.clone(), rules.dismissed.iter().map(|one| format!("{one}\n")).collect())
        };
        if is_reset || newest != before {
            self.changed.send_replace(());
        }
        let line = |(seed, token): (&_, &_)| format!("{}\n", Generation { seed: *seed, token: *token });
        let text: String = newest.iter().map(line).collect();
        for (name, stored, text) in [(DISMISSED, stored_dismissed, dismissed), (GENERATIONS, stored, text)] {
            if stored != text.as_bytes() {
                self.disk.lock()?;
                let replaced = self.disk.replace(name, text.as_bytes());
                self.disk.unlock();
                replaced?;
            }
        }
        if is_reset { self.disk.remove(RESET) } else { Ok(()) }
    }
}

fn parse_lines(file: &[u8]) -> BTreeSet<Generation> {
    String::from_utf8_lossy(file).lines().filter_map(Generation::parse).collect()
}

/// Asks the proxy with this fence directory to forget all generations. Returns whether a running proxy has done so.
/// Otherwise the next one does at its start. Blocks.
///
/// # Errors
/// The directory has no fence, or cannot be written.
pub fn reset_fence(dir: &Path) -> io::Result<bool> {
    let disk = Directory::new(dir.to_owned());
    if disk.read(GENERATIONS)?.is_empty() {
        let why = format!(
            "{} has no fence. If the proxy runs under systemd, add --set firewall.state_dir=DIR with its StateDirectory",
            dir.display()
        );
        return Err(io::Error::new(io::ErrorKind::NotFound, why));
    }
    disk.truncate(RESET, 0)?;
    let deadline = std::time::Instant::now() + 3 * CHECK_INTERVAL;
    while dir.join(RESET).exists() && std::time::Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(!dir.join(RESET).exists())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryJournalDisk;
    use mux_machine::machine::restore::FenceToken;

    const OLD: Generation = Generation { seed: [1; 8], token: FenceToken { counter: 0, id: 0 } };
    const NEW: Generation = Generation { token: FenceToken { counter: 1, id: 7 }, ..OLD };

    async fn take_over(fence: &Arc<Fence>) {
        while fence.check(NEW, &CheckFenceRequest { take_over: true, ..Default::default() }).await.verdict()
            != Verdict::Current
        {
            sleep(CHECK_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_takeover_is_persisted_and_applies_to_both_processes_of_a_reload() {
        let disk = Arc::new(MemoryJournalDisk::default());
        let [former, next] = [(); 2].map(|()| Fence::load(disk.clone()));
        take_over(&former).await;
        next.save().await;
        disk.power_cut();
        for fence in [next, Fence::load(disk)] {
            assert_eq!(
                [None, Some(OLD), Some(NEW)].map(|caller| fence.admit(caller).is_ok()),
                [false, false, true]
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_file_is_reported_until_the_next_takeover() {
        let disk = Arc::new(MemoryJournalDisk::default());
        disk.replace(GENERATIONS, b"damaged\n").unwrap();
        let fence = Fence::load(disk);
        fence.save().await;
        let error = async || fence.check(OLD, &CheckFenceRequest::default()).await.save_error;
        assert!(error().await.contains("damaged"));
        take_over(&fence).await;
        assert_eq!(error().await, "");
    }
}
