//! The task that passes batches from the queue to the store, and watches their deadlines.

use super::Journal;
use super::disk::run_blocking;
use super::retention::Limits;
use super::store::Store;
use super::telemetry::JournalTelemetry;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// The interval between background syncs, checks of the limits, and retries after a failure.
const TICK: Duration = Duration::from_millis(500);

pub(super) async fn run(journal: Arc<Journal>, limits: Limits, stop: CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = write_batches(&journal, Store::new(Arc::clone(&journal.disk), limits), limits.is_log) => {}
        () = super::verifier::verify(&journal) => {}
    }
    journal.queue.lock().abandon();
    journal.exited.cancel();
}

async fn write_batches(journal: &Journal, mut store: Store, is_log: bool) {
    let (mut tick, mut telemetry) = (Instant::now(), JournalTelemetry::new(is_log));
    loop {
        let started = Instant::now();
        let is_tick = started >= tick;
        let Some((batch, is_last)) = journal.queue.lock().start_batch(is_tick) else {
            let _ = timeout_at(tick, journal.has_work.notified()).await;
            continue;
        };
        let (syncs, has_records) = (batch.sync || batch.save, !batch.frames.is_empty());
        let was_failing = journal.queue.lock().is_failing();
        let mut writing = pin!(run_blocking(&*journal.disk, syncs, move || (store.write(batch), store)));
        let written = loop {
            let deadline = journal.queue.lock().check_deadlines();
            if started.elapsed() >= TICK {
                telemetry.publish(journal);
            }
            if let Ok(written) = timeout_at(deadline, &mut writing).await {
                break written;
            }
        };
        // The runtime is shutting down.
        let Ok((outcome, returned)) = written else { return };
        store = returned;
        let is_written = outcome.error.is_none();
        journal.queue.lock().finish_batch(outcome);
        if syncs && has_records && !is_log {
            JournalTelemetry::record_sync(started.elapsed());
        }
        let is_failing = journal.queue.lock().is_failing();
        if is_tick || is_failing {
            telemetry.publish(journal);
        }
        if is_written && is_failing && !was_failing {
            // Retry at once, because a disk that was only slow has no trace of the gap yet.
            tick = started;
        } else if is_last {
            return;
        } else if is_tick || is_failing {
            tick = Instant::now() + TICK;
        }
    }
}
