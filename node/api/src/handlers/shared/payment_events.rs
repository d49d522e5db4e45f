//! Streams the events of outgoing payments.

use super::context::Context;
use mux_raft::machine::State;
use mux_raft::machine::sending::OutgoingPayment;
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The number of events that a subscription reads and queues at once.
pub(crate) const BATCH: usize = 128;

/// Streams the caller's events after a sequence number, each with its payment as it was then.
pub(crate) fn events(
    context: Arc<Context>,
    mut after: u64,
) -> ReceiverStream<Result<(u64, OutgoingPayment), Status>> {
    let (sender, receiver) = mpsc::channel(BATCH);
    task::spawn(async move {
        let deliver = async {
            let mut applied = context.applied();
            loop {
                let latest = context.read_cluster(State::payment_sequence);
                if latest <= after {
                    // The context keeps the sender alive, so this cannot fail.
                    let _ = applied.changed().await;
                    continue;
                }
                let range = after + 1..=latest;
                let events = context.look_up(move |cell| cell.payment_events(range, false, BATCH)).await?;
                after = events.last().map_or(latest, |(sequence, _)| *sequence);
                for (sequence, mut payment) in events {
                    if sequence == payment.index {
                        payment.end = None;
                        payment.attempts.clear();
                    }
                    if sender.send(Ok((sequence, payment))).await.is_err() {
                        return Ok(());
                    }
                }
            }
        };
        context.serve_subscription(&sender, deliver).await;
    });
    ReceiverStream::new(receiver)
}
