//! Holds back the SETTLED of `lnd_settled_at_decision` until a proxy's journal has the decision.
//!
//! Otherwise the loss of all replicas could undo a settlement that an application has already credited. A proxy has the
//! decision once its copy of the Raft log does, or once the invoice is final, because a receipt travels with the settle.
//! Until then, the invoice is shown as without the setting.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::lnd_state::CopyChecks;
use futures::future::{BoxFuture, FutureExt as _};
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::types::{LogIndex, PaymentHash};
use muxd_common::task;
use muxd_replica::link::{FenceView, FrontNodeView, JournalView, Links, is_copied};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The longest check of the copies. A caller waits for at most two: the one that is running, and the next.
const CHECK_MAX: Duration = Duration::from_millis(1_500);

/// The pause before the proxies are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl CopyChecks {
    fn is_released(&self, settle_index: u64) -> bool {
        settle_index <= self.released.load(Ordering::Acquire)
    }

    /// Runs `check`, unless an earlier one covers `settle_index` or has failed meanwhile. A check returns the last index that
    /// it covers, or 0 if it fails.
    async fn release(self: Arc<Self>, settle_index: u64, check: BoxFuture<'static, u64>) {
        let failures = self.failures.load(Ordering::Acquire);
        let _turn = self.turn.lock().await;
        if !self.is_released(settle_index) && self.failures.load(Ordering::Acquire) == failures {
            let covered = check.await;
            self.failures.fetch_add(u64::from(covered == 0), Ordering::AcqRel);
            self.released.fetch_max(covered, Ordering::AcqRel);
        }
    }
}

/// Returns the `settle_index` and the hash of an invoice that is shown as SETTLED before it is final.
pub(super) fn settlement(invoice: &Invoice) -> Option<(u64, PaymentHash)> {
    (invoice.state == InvoiceState::Settling && invoice.settle_index > 0)
        .then_some((invoice.settle_index, invoice.hash))
}

/// Returns whether the invoice must not be shown as SETTLED yet, because no journal has confirmed its decision.
pub(super) fn is_withheld(context: &Context, invoice: &Invoice) -> bool {
    settlement(invoice).is_some_and(|(index, hash)| {
        // An internal payment becomes final as soon as a durable journal has it.
        (invoice.is_paid_internally() || !context.copy_checks.is_released(index))
            && context.running_links.get().is_some()
            && context.read_cluster(|state| state.receiving.invoice(&hash).and_then(settlement)).is_some()
    })
}

/// Waits a bounded time until a journal has these results of [`settlement`].
pub(super) async fn until_journaled(context: &Context, mut settlements: Vec<(u64, PaymentHash)>) {
    // No check releases an internal payment. Without this wait, callers that repeat their read would spin.
    let is_internal = |(_, hash): &mut (u64, PaymentHash)| {
        context.read(|state| state.invoice(hash).is_some_and(Invoice::is_paid_internally))
    };
    let internal: Vec<_> = settlements.extract_if(.., is_internal).collect();
    let _ = timeout(CHECK_MAX, until_final(context, &internal)).await;
    settlements.retain(|(index, _)| !context.copy_checks.is_released(*index));
    let Some(highest) = settlements.iter().map(|(index, _)| *index).max() else { return };
    let Some(links) = context.running_links.get().cloned() else { return };
    let consensus = Arc::clone(&context.consensus);
    let check = async move {
        let (entry, covered) =
            consensus.state().read(|state| (state.applied().index, state.receiving.last_indexes().1));
        // Nodes without a proxy can never confirm it, which is reported as a guarantee that does not hold.
        let cannot_confirm =
            |view: &FrontNodeView| view.client.is_some() && matches!(view.fence, FenceView::Absent);
        if timeout(CHECK_MAX, until_copied(&links, entry)).await.is_ok()
            || links.views().iter().all(cannot_confirm)
        {
            return covered;
        }
        tracing::debug!(index = entry, "no proxy has confirmed its copy of a settle decision in time");
        0
    };
    // The check outlives this caller, because others wait for it too.
    let released = task::spawn(Arc::clone(&context.copy_checks).release(highest, check.boxed()));
    tokio::select! {
        biased;
        _ = released => {}
        () = until_final(context, &settlements) => {}
    }
}

async fn until_final(context: &Context, settlements: &[(u64, PaymentHash)]) {
    let mut applied = context.consensus.state().watch();
    for (_, hash) in settlements {
        while context.read(|state| state.invoice(hash).and_then(settlement)).is_some()
            && applied.changed().await.is_ok()
        {}
    }
}

/// Waits until one proxy's copy of the Raft log has this entry. Returns at once if no front node has a journal.
async fn until_copied(links: &Links, entry: LogIndex) {
    loop {
        let views = links.views();
        if views.iter().all(|view| matches!(view.journal, JournalView::Absent)) {
            return;
        }
        if is_copied(views.into_iter(), entry).await {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// Returns the time until `settle_index` is released, if a check takes the longest time and covers `covered`.
    async fn wait_for(checks: &Arc<CopyChecks>, settle_index: u64, covered: u64) -> Duration {
        let start = Instant::now();
        let check = async move {
            sleep(CHECK_MAX).await;
            covered
        };
        Arc::clone(checks).release(settle_index, check.boxed()).await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_check_releases_nothing_and_ends_the_wait_of_all_its_callers() {
        let checks = Arc::<CopyChecks>::default();
        let burst = futures::future::join_all((1..=20).map(|index| wait_for(&checks, index, 0))).await;
        assert!(burst.iter().all(|waited| *waited == CHECK_MAX) && !checks.is_released(1), "{burst:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_settlements_shares_one_check_and_only_a_later_one_waits_again() {
        let checks = Arc::<CopyChecks>::default();
        let burst = futures::future::join_all((1..=20).map(|index| wait_for(&checks, index, 20))).await;
        assert!(burst.iter().all(|waited| (CHECK_MAX..2 * CHECK_MAX).contains(waited)), "{burst:?}");
        assert_eq!(wait_for(&checks, 20, 21).await, Duration::ZERO);
        assert!(!checks.is_released(21));
        assert!(wait_for(&checks, 21, 21).await >= CHECK_MAX);
    }
}
