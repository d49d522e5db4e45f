//! Waits for the end of an outgoing payment, and reports it.

use crate::handlers::shared::context::{Context, PaymentWaiters};
use mux_raft::consensus::Consensus;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::PaymentHash;
use muxd_access::audit::CallRecord;
use muxd_common::task;
use muxd_replica::sending::Started;
use std::sync::Arc;
use tonic::Status;

/// Wakes the calls whose payments have ended. Thousands may wait, so they do not each watch the Raft log.
async fn wake_waiters(consensus: Arc<dyn Consensus>, waiters: Arc<PaymentWaiters>) {
    let (mut applied, mut seen) = (consensus.state().watch(), None);
    loop {
        consensus.state().read(|state| {
            let mut waiters = waiters.lock();
            if seen.replace(state.payment_sequence()) != Some(state.payment_sequence()) && !waiters.is_empty()
            {
                let mut open =
                    Vec::from_iter(state.sending.payments_in_flight().map(|payment| payment.index));
                open.sort_unstable();
                waiters.retain(|index, _| open.binary_search(index).is_ok());
            }
        });
        // `consensus` keeps the sender alive, so this cannot fail.
        let _ = applied.changed().await;
    }
}

/// Waits until a payment is no longer in flight.
async fn has_ended(context: &Context, hash: PaymentHash, index: u64) {
    let waiters = context.payment_waiters.get_or_init(|| {
        let waiters = Arc::<PaymentWaiters>::default();
        task::spawn(
            context.stop().run_until_cancelled_owned(wake_waiters(context.consensus(), Arc::clone(&waiters))),
        );
        waiters
    });
    // The payment cannot end while the state is locked.
    let open = context.read_cluster(|state| {
        let is_open = state.sending.payments_with_hash(&hash).any(|open| open.index == index);
        is_open.then(|| waiters.lock().entry(index).or_default().subscribe())
    });
    if let Some(mut open) = open {
        let _closed = open.changed().await;
    }
}

/// Waits until a payment has ended. With `needs_quorum`, gives up if this replica loses its quorum.
pub(crate) async fn final_state(
    context: &Context,
    payment: OutgoingPayment,
    needs_quorum: bool,
) -> Result<OutgoingPayment, Status> {
    if payment.end.is_some() {
        return Ok(payment);
    }
    let (hash, index) = (payment.hash, payment.index);
    let interrupted =
        |why| Status::unavailable(format!("{why}; the payment continues: track it at another replica"));
    tokio::select! {
        biased;
        () = has_ended(context, hash, index) => {}
        () = context.stop.cancelled() => return Err(interrupted("this replica is shutting down")),
        _ = context.quorum_lost(), if needs_quorum => return Err(interrupted("this replica has no quorum or is behind")),
    }
    let found = context.look_up(move |cell| cell.payment_at(index)).await?;
    found.ok_or_else(|| interrupted("this replica was far behind"))
}

/// Logs a payment's start, because this replica may not live to see its end, and then that end, even if the caller has left.
pub(crate) fn audit(context: &Arc<Context>, call: &Arc<CallRecord>, payment: &OutgoingPayment) {
    if payment.has_failed() {
        return;
    }
    call.log_payment(payment);
    if payment.end.is_none() {
        let (context, call, payment) = (Arc::clone(context), Arc::clone(call), payment.clone());
        task::spawn(async move {
            if let Ok(ended) = final_state(&context, payment, false).await {
                call.log_payment(&ended);
            }
        });
    }
}

/// Returns LND's error for a hash that another call has sent.
pub(crate) fn already_sent(blocked: &Started) -> Status {
    let is_paid = matches!(blocked, Started::Paid);
    Status::already_exists(if is_paid { "invoice is already paid" } else { "payment is in transition" })
}

/// Returns LND's error for a paid hash if a node has reported too late that another client paid it.
pub(crate) fn require_own(payment: OutgoingPayment) -> Result<OutgoingPayment, Status> {
    if payment.success().is_some_and(|paid| paid.is_foreign) {
        return Err(already_sent(&Started::Paid));
    }
    Ok(payment)
}
