use crate::data_files::DataFiles;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The stop reason of a replica whose files are lost. Applications can receive it.
const FILES_LOST: &str =
    "this replica has lost its files and no longer takes part in the cluster: use another replica";

/// Records the fatal error that stops the replica. Only the first error is kept, and all clones share it.
#[derive(Clone, Debug)]
pub struct FatalErrorLatch {
    reason: Arc<watch::Sender<Option<String>>>,
    files: Arc<OnceLock<DataFiles>>,
    /// The advice for the operator, set if the replica stopped with a file deleted or replaced.
    loss: Arc<OnceLock<String>>,
}

impl Default for FatalErrorLatch {
    fn default() -> Self {
        Self::new()
    }
}

impl FatalErrorLatch {
    #[must_use]
    pub fn new() -> Self {
        Self { reason: Arc::new(watch::channel(None).0), files: Arc::default(), loss: Arc::default() }
    }

    /// Stops the replica with this reason, unless it has already stopped.
    pub fn trip(&self, reason: impl Into<String>) {
        // Any error may be the first sign of lost files. The process must then not exit.
        self.check_files();
        let reason = reason.into();
        self.reason.send_if_modified(|current| {
            let first = current.is_none();
            if first {
                tracing::error!(%reason, "stopping the replica: it cannot continue safely");
                *current = Some(reason);
            }
            first
        });
    }

    pub(crate) fn watch_files(&self, files: DataFiles) {
        self.files.get_or_init(|| files);
    }

    /// Stops the replica if one of its files was deleted or replaced. Blocks.
    pub(crate) fn check_files(&self) {
        if let Some(name) = self.files.get().and_then(DataFiles::first_lost) {
            self.lose(&name);
        }
    }

    /// Stops the replica because this file in its data directory is lost. Does nothing unless the files are watched.
    pub(crate) fn lose(&self, name: &str) {
        let Some(files) = self.files.get() else { return };
        self.reason.send_if_modified(|current| {
            let first = current.is_none();
            if first {
                let advice = format!(
                    "{name} in the data directory was deleted or replaced, so this replica has left the cluster. It \
                     may have the last copy of the data: do not stop it before the other replicas have a quorum, or \
                     `muxcli backup save` has succeeded"
                );
                tracing::error!(dir = %files.dir().display(), "CRITICAL: {advice}");
                self.loss.get_or_init(|| advice);
                *current = Some(FILES_LOST.into());
            }
            first
        });
    }

    /// Stops the replica and returns `true` if the Raft log's file was deleted or replaced. Blocks briefly.
    pub(crate) fn check_log_file(&self) -> bool {
        let is_lost = self.files.get().is_some_and(DataFiles::is_log_lost);
        if is_lost {
            self.check_files();
        }
        is_lost
    }

    /// Returns the advice for the operator, if the replica stopped because its files are lost.
    pub(crate) fn loss(&self) -> Option<String> {
        self.loss.get().cloned()
    }

    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Returns the stop reason, if the process should exit because of it.
    pub(crate) fn exit_reason(&self) -> Option<String> {
        self.reason().filter(|_| self.loss.get().is_none())
    }

    pub(crate) async fn tripped(&self) -> String {
        let mut receiver = self.reason.subscribe();
        let reason = receiver.wait_for(Option::is_some).await.map(|reason| reason.clone());
        reason.ok().flatten().unwrap_or_default()
    }
}
