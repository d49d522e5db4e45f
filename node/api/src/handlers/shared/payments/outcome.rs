//! Waits for the end of an outgoing payment, and reports it.

use crate::handlers::shared::context::Context;
use mux_raft::machine::sending::OutgoingPayment;
use muxd_access::audit::CallRecord;
use muxd_common::task;
use muxd_replica::sending::Started;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// After this long, a waiting call checks the state only at [`SLOW_INTERVAL`], and no longer after every entry.
const SLOW_AFTER: Duration = Duration::from_secs(1);
const SLOW_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until a payment has ended. With `needs_quorum`, gives up if this replica loses its quorum.
pub(crate) async fn final_state(
    context: &Context,
    payment: OutgoingPayment,
    needs_quorum: bool,
) -> Result<OutgoingPayment, Status> {
    if payment.end.is_some() {
        return Ok(payment);
    }
    let (hash, index, started) = (payment.hash, payment.index, Instant::now());
    let ended = async {
        let mut applied = context.applied();
        while context
            .read_cluster(|state| state.sending.payments_with_hash(&hash).any(|open| open.index == index))
        {
            if started.elapsed() > SLOW_AFTER {
                sleep(SLOW_INTERVAL).await;
            }
            // The context keeps the sender alive, so this cannot fail.
            let _ = applied.changed().await;
        }
    };
    let interrupted =
        |why| Status::unavailable(format!("{why}; the payment continues: track it at another replica"));
    tokio::select! {
        biased;
        () = ended => {}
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
