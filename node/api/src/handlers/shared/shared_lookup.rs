//! Batches concurrent invoice lookups in the archive.
//!
//! The archive's disk may be slow, so it is read on blocking threads. Waking such a thread costs more than a read from
//! the page cache, so calls whose read barriers complete together share one thread.

use super::error::ApiError;
use mux_raft::archive::FoundInvoice;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::consensus::Consensus;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::types::PaymentHash;
use muxd_common::task;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum number of lookups per thread. With more callers, several threads read in parallel, which helps on a slow
/// disk.
const BATCH_MAX: usize = 32;

/// Lookup results are collected for this long and then returned together, so that responses on one connection share a
/// network write.
const REPLY_INTERVAL: Duration = Duration::from_millis(1);

type LookupResult = Result<Option<FoundInvoice>, ArchiveUnreadable>;

/// A payment hash to look up, with the channel for the result.
type PendingLookup = (PaymentHash, oneshot::Sender<LookupResult>);

/// The queue of lookups that have not started yet. One batch task is spawned for every [`BATCH_MAX`] lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct LookupBatchQueue {
    waiting: Arc<Mutex<Vec<PendingLookup>>>,
}

impl LookupBatchQueue {
    /// Runs [`mux_raft::consensus::StateCell::find_invoice`] on a blocking thread.
    pub(crate) async fn find(
        &self,
        hash: PaymentHash,
        consensus: &Arc<dyn Consensus>,
        blocking: &BlockingRunner,
    ) -> Result<Option<FoundInvoice>, ApiError> {
        let (answer_to, answer) = oneshot::channel();
        let begins_batch = {
            let mut waiting = self.waiting.lock();
            waiting.push((hash, answer_to));
            waiting.len() % BATCH_MAX == 1
        };
        if begins_batch {
            // Use a separate task, because this call may be cancelled before the other callers have their results.
            task::spawn(self.clone().read_batch(Arc::clone(consensus), blocking.clone()));
        }
        let failed = |why: String| ApiError::Internal(format!("could not read the archive: {why}"));
        let read = answer.await.map_err(|_| failed("the lookup was aborted".into()))?;
        read.map_err(|error| ApiError::Internal(error.to_string()))
    }

    async fn read_batch(self, consensus: Arc<dyn Consensus>, blocking: BlockingRunner) {
        let waiting = Arc::clone(&self.waiting);
        let read = blocking.run(BlockingWork::Archive, move || {
            let batch: Vec<_> = {
                let mut waiting = waiting.lock();
                let count = waiting.len().min(BATCH_MAX);
                waiting.drain(..count).collect()
            };
            let (mut answers, mut sent_at) = (Vec::new(), Instant::now());
            for (hash, answer_to) in batch.into_iter().filter(|(_, answer_to)| !answer_to.is_closed()) {
                answers.push((answer_to, consensus.state().find_invoice(&hash)));
                if sent_at.elapsed() > REPLY_INTERVAL {
                    send_results(&mut answers);
                    sent_at = Instant::now();
                }
            }
            send_results(&mut answers);
        });
        if let Err(error) = read.await {
            // Dropping the channels notifies the waiting callers. The next caller starts a new batch.
            tracing::error!(%error, "invoices could not be read from the archive");
            self.waiting.lock().clear();
        }
    }
}

fn send_results(answers: &mut Vec<(oneshot::Sender<LookupResult>, LookupResult)>) {
    for (answer_to, answer) in answers.drain(..) {
        // Sending fails if the call was cancelled.
        let _ = answer_to.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use mux_raft::local::LocalConsensus;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Runs `callers` concurrent lookups, of which the first is cancelled. Returns the number of batches that were
    /// read.
    async fn batches(callers: usize) -> usize {
        let batches = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&batches);
        let blocking = BlockingRunner::inline(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Duration::from_millis(5)
        });
        let consensus: Arc<dyn Consensus> = Arc::new(LocalConsensus::new(1, 0));
        let shared = LookupBatchQueue::default();
        let calls = (0..callers).map(|number| {
            let call =
                shared.find(PaymentHash([u8::try_from(number).unwrap_or(0); 32]), &consensus, &blocking);
            let limit = Duration::from_millis(if number == 0 { 1 } else { 1_000 });
            async move { tokio::time::timeout(limit, call).await }
        });
        let answers = join_all(calls).await;
        assert!(answers[0].is_err(), "the call that started the batch was cancelled");
        assert!(answers[1..].iter().all(|answer| matches!(answer, Ok(Ok(None)))), "{answers:?}");
        assert!(shared.waiting.lock().is_empty());
        batches.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_lookups_share_batches_and_survive_the_cancellation_of_the_first_caller() {
        assert_eq!(batches(BATCH_MAX).await, 1);
        assert_eq!(batches(BATCH_MAX * 2 + 1).await, 3);
    }
}
