//! Ends subscriptions that this replica can no longer keep up to date, so that their clients move to another replica.
//!
//! One task per replica runs read barriers while there are subscribers. Unlike the Raft status, a barrier also fails on a
//! follower whose leader has lost its quorum, and on one that cannot catch up.

use super::context::Context;
use super::error::ApiError;
use mux_raft::consensus::Consensus;
use muxd_common::task;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use tonic::Status;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long read barriers must keep failing before the replica ends its subscriptions. This is several times longer
/// than a leader election.
const OUTAGE_MIN: Duration = Duration::from_secs(4);

impl Context {
    /// Completes when this replica has been without a quorum for several seconds.
    pub(crate) async fn quorum_lost(&self) -> ApiError {
        let outages = self.outages.get_or_init(|| {
            let outages = watch::Sender::new(());
            let probing = probe(Arc::clone(&self.consensus), outages.clone());
            task::spawn(self.stop.clone().run_until_cancelled_owned(probing));
            outages
        });
        // The context owns a sender, so this cannot fail.
        let _ = outages.subscribe().changed().await;
        ApiError::Unavailable("this replica has no quorum or is behind; use another replica".into())
    }

    /// Runs `deliver` until it returns, the subscriber disconnects, or this replica shuts down or loses its quorum.
    /// An error from `deliver` is sent to the subscriber.
    pub(crate) async fn serve_subscription<T>(
        &self,
        sender: &mpsc::Sender<Result<T, Status>>,
        deliver: impl Future<Output = Result<(), ApiError>>,
    ) {
        let deliver = async {
            if let Err(error) = deliver.await {
                // Sending fails if the subscriber has disconnected.
                let _ = sender.send(Err(error.into())).await;
            }
        };
        let error = tokio::select! {
            biased;
            () = self.stop.cancelled() => Status::unavailable("this replica is shutting down; use another replica"),
            () = sender.closed() => return,
            () = deliver => return,
            error = self.quorum_lost() => error.into(),
        };
        // If the subscriber's queue is full, wait for space to send the error, unless the replica shuts down first.
        tokio::select! {
            biased;
            _ = sender.send(Err(error)) => {}
            () = self.stop.cancelled() => {}
        }
    }
}

/// Runs read barriers periodically. Once they have been failing for [`OUTAGE_MIN`], notifies `outages` after each
/// failure.
async fn probe(consensus: Arc<dyn Consensus>, outages: watch::Sender<()>) {
    let mut failing_since = None;
    loop {
        sleep(PROBE_INTERVAL).await;
        let started = Instant::now();
        if outages.is_closed() || consensus.read_barrier().await.is_ok() {
            failing_since = None;
        } else if failing_since.get_or_insert(started).elapsed() >= OUTAGE_MIN {
            outages.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::local::{LocalConsensus, SimulatedOutcome};
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn repeated_short_losses_of_quorum_are_not_reported_as_an_outage() {
        let consensus = Arc::new(LocalConsensus::new(1, 0));
        let (sender, mut outages) = watch::channel(());
        tokio::spawn(probe(Arc::clone(&consensus) as Arc<dyn Consensus>, sender));
        for weather in [SimulatedOutcome::NoQuorum, SimulatedOutcome::Fair].repeat(5) {
            consensus.set_weather(weather);
            assert!(timeout(Duration::from_secs(3), outages.changed()).await.is_err());
        }
        consensus.set_weather(SimulatedOutcome::NoQuorum);
        timeout(Duration::from_secs(6), outages.changed()).await.unwrap().unwrap();
    }
}
