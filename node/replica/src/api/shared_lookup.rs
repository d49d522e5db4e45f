//! Invoices read from the archive for many callers at once.
//!
//! Its disk may take its time, so it is read on other threads; to wake one costs more than to read what the system has in
//! memory. Callers whose read barrier ends together therefore share one.

use super::error::ApiError;
use mux_raft::archive::FoundInvoice;
use mux_raft::blocking::{Blocking, Work};
use mux_raft::consensus::Consensus;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::types::PaymentHash;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Invoices that one thread reads: many callers have several threads when the disk is slow.
const BATCH_MAX: usize = 32;

/// What is read within this time is told together: callers who share a connection get one message then.
const TOGETHER: Duration = Duration::from_millis(1);

type Answer = Result<Option<FoundInvoice>, ArchiveUnreadable>;

/// Whose invoice, and who waits for it.
type Caller = (PaymentHash, oneshot::Sender<Answer>);

/// Callers whose invoice nobody reads yet. For every [`BATCH_MAX`] of them a batch has been ordered.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedLookup {
    waiting: Arc<Mutex<Vec<Caller>>>,
}

impl SharedLookup {
    /// [`mux_raft::consensus::StateCell::find_invoice`] off the async threads.
    pub(super) async fn find(
        &self,
        hash: PaymentHash,
        consensus: &Arc<dyn Consensus>,
        blocking: &Blocking,
    ) -> Result<Option<FoundInvoice>, ApiError> {
        let (answer_to, answer) = oneshot::channel();
        let begins_batch = {
            let mut waiting = self.waiting.lock();
            waiting.push((hash, answer_to));
            waiting.len() % BATCH_MAX == 1
        };
        if begins_batch {
            // A task of its own: this caller may leave before the others have their answers.
            tokio::spawn(self.clone().read_batch(Arc::clone(consensus), blocking.clone()));
        }
        let failed = |why: String| ApiError::Internal(format!("reading the archive: {why}"));
        let read = answer.await.map_err(|_| failed("it was given up".into()))?;
        read.map_err(|error| ApiError::Internal(error.to_string()))
    }

    async fn read_batch(self, consensus: Arc<dyn Consensus>, blocking: Blocking) {
        let waiting = Arc::clone(&self.waiting);
        let read = blocking.run(Work::Archive, move || {
            let batch: Vec<_> = {
                let mut waiting = waiting.lock();
                let count = waiting.len().min(BATCH_MAX);
                waiting.drain(..count).collect()
            };
            let (mut answers, mut told) = (Vec::new(), Instant::now());
            for (hash, answer_to) in batch.into_iter().filter(|(_, answer_to)| !answer_to.is_closed()) {
                answers.push((answer_to, consensus.state().find_invoice(&hash)));
                if told.elapsed() > TOGETHER {
                    tell(&mut answers);
                    told = Instant::now();
                }
            }
            tell(&mut answers);
        });
        if let Err(error) = read.await {
            // Those who were to be read are told by their channels' end, and the next caller begins a batch again.
            tracing::error!(%error, "invoices could not be read from the archive");
            self.waiting.lock().clear();
        }
    }
}

fn tell(answers: &mut Vec<(oneshot::Sender<Answer>, Answer)>) {
    for (answer_to, answer) in answers.drain(..) {
        // He may have left.
        let _ = answer_to.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use mux_raft::local::LocalConsensus;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// So many callers at once, some of whom leave: how many batches were read.
    async fn batches(callers: usize) -> usize {
        let batches = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&batches);
        let blocking = Blocking::inline(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Duration::from_millis(5)
        });
        let consensus: Arc<dyn Consensus> = Arc::new(LocalConsensus::new(1, 0));
        let shared = SharedLookup::default();
        let calls = (0..callers).map(|number| {
            let call =
                shared.find(PaymentHash([u8::try_from(number).unwrap_or(0); 32]), &consensus, &blocking);
            let patience = Duration::from_millis(if number == 0 { 1 } else { 1_000 });
            async move { tokio::time::timeout(patience, call).await }
        });
        let answers = join_all(calls).await;
        assert!(answers[0].is_err(), "the one who ordered the batch has left");
        assert!(answers[1..].iter().all(|answer| matches!(answer, Ok(Ok(None)))), "{answers:?}");
        assert!(shared.waiting.lock().is_empty());
        batches.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_batches_and_do_not_depend_on_each_other() {
        assert_eq!(batches(BATCH_MAX).await, 1);
        assert_eq!(batches(BATCH_MAX * 2 + 1).await, 3);
    }
}
