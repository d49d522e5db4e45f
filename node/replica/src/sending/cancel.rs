//! Cancels a `cancelable` payment whose caller has ended its call.
//!
//! The cancel is an entry in the Raft log, after which no attempt starts. It proves nothing about the open attempt. Each
//! replica that tracks that attempt ends its call to LND, so that LND sends no further HTLC: see `attempt`.

use super::Sender;
use super::timers::{CALL_TIMEOUT, POLL_INTERVAL};
use mux_raft::machine::State;
use mux_raft::machine::sending::{AttemptTag, OutgoingPayment, SendingCommand};
use mux_raft::types::PaymentHash;
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The call of a `cancelable` payment. Dropping it cancels the payment if that is still in flight.
pub struct OpenCall(oneshot::Sender<()>);

impl OpenCall {
    /// Lets the payment continue without its call.
    pub fn disarm(self) {
        let _ = self.0.send(());
    }
}

impl Sender {
    /// Returns the guard that a `cancelable` payment's call keeps for as long as its caller is there.
    pub fn cancel_on_drop(self: &Arc<Self>, payment: &OutgoingPayment) -> OpenCall {
        let (this, hash, id, (call, ended)) =
            (Arc::clone(self), payment.hash, payment.id, oneshot::channel());
        task::spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(async move {
            // Load balancers and clients leave a replica that drains or does not respond, which is no cancel.
            if ended.await.is_err() && !this.permits.is_draining() && !this.was_just_paused() {
                this.cancel(hash, id).await;
            }
        })));
        OpenCall(call)
    }

    async fn cancel(&self, hash: PaymentHash, id: AttemptTag) {
        let is_due = |state: &State| {
            state.rules.canceled_payments
                && state
                    .sending
                    .payments_with_hash(&hash)
                    .any(|one| one.id == id && !state.sending.is_payment_canceled(one))
        };
        while self.read(is_due) && !self.stop.is_cancelled() {
            match self.commit(SendingCommand::Cancel { hash, id }, Instant::now() + CALL_TIMEOUT).await {
                Ok(()) => return self.notify_canceled(),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Wakes the tasks that track the attempts of canceled payments.
    pub(super) fn notify_canceled(&self) {
        let watches = self.watches.lock();
        self.read(|state| {
            let canceled = state
                .sending
                .payments_in_flight()
                .filter(|payment| state.sending.is_payment_canceled(payment));
            for attempt in canceled.filter_map(OutgoingPayment::open_attempt) {
                watches.canceled(attempt.request.tag).cancel();
            }
        });
    }
}
