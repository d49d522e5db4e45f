//! Waits until a decided invoice is shown as SETTLED.
//!
//! Before 0.22, LND marked an invoice as SETTLED before `SettleInvoice` returned, and applications rely on that. The cluster
//! does so only at the final resolution, which normally follows the settle decision after one commitment update with the
//! peer. A short wait hides the difference.

use crate::handlers::shared::context::Context;
use mux_raft::machine::ScopedState;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::{LogTimeMs, PaymentHash};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The longest time that a call waits for SETTLED. REST clients send no deadline, and LNbits times out after 5 s.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// A call waits only if the settle decision is more recent than this. An invoice that is still unresolved after that
/// can take many blocks, and must not slow down an application that polls.
const RECENT_DECISION_MS: LogTimeMs = 30_000;

/// Waits a bounded time if the invoice was decided recently. Leaves half of the time until `deadline` for the response.
pub(super) async fn wait_briefly(context: &Context, hash: PaymentHash, deadline: Instant) {
    if context.read(|state| pending_for_ms(state, &hash)).is_some_and(|age_ms| age_ms < RECENT_DECISION_MS) {
        let limit = WAIT_MAX.min(deadline.saturating_duration_since(Instant::now()) / 2);
        context.stop.run_until_cancelled(timeout(limit, until_indexed(context, hash))).await;
    }
}

/// Waits while the invoice is decided and has no `settle_index`.
pub(super) async fn until_indexed(context: &Context, hash: PaymentHash) {
    let mut applied = context.consensus.state().watch();
    while context.read(|state| pending_for_ms(state, &hash)).is_some() && applied.changed().await.is_ok() {}
}

/// Returns the time since the settle decision, if the invoice is still waiting for its `settle_index`.
fn pending_for_ms(state: ScopedState<'_>, hash: &PaymentHash) -> Option<LogTimeMs> {
    let invoice = state.invoice(hash)?;
    let is_pending = invoice.state == InvoiceState::Settling && invoice.settle_index == 0;
    is_pending.then(|| state.unscoped().time_ms().saturating_sub(invoice.decided_at_ms))
}
