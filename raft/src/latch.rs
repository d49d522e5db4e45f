use std::sync::Arc;
use tokio::sync::watch;

/// Records the fatal error that stops the replica. Only the first error is kept, and all clones share it.
#[derive(Clone, Debug)]
pub struct FatalErrorLatch {
    reason: Arc<watch::Sender<Option<String>>>,
}

impl FatalErrorLatch {
    pub(crate) fn new() -> Self {
        Self { reason: Arc::new(watch::channel(None).0) }
    }

    /// Stops the replica with this reason, unless it has already stopped.
    pub fn trip(&self, reason: impl Into<String>) {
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

    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    pub(crate) async fn tripped(&self) -> String {
        let mut receiver = self.reason.subscribe();
        let reason = receiver.wait_for(Option::is_some).await.map(|reason| reason.clone());
        reason.ok().flatten().unwrap_or_default()
    }
}
