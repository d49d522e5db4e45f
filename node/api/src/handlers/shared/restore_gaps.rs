//! Reports the periods for which a restore may lack payments.

use super::context::Context;
use super::error::ApiError;
use super::view::bytes;
use mux_proto::mux::v1::ReceiptGap;
use mux_raft::machine::State;
use mux_raft::machine::restore::RestoreGap;
use muxd_common::time::format_ms;
use muxd_replica::link::Links;

/// Describes a gap in one line.
pub fn describe_gap(gap: &RestoreGap) -> String {
    let node = if gap.node.is_some() { gap.alias.as_str() } else { "any front node" };
    format!("{node}, {} to {}: {}", format_ms(gap.from_ms), format_ms(gap.to_ms), gap.cause)
}

pub(crate) fn gap_view(gap: &RestoreGap) -> ReceiptGap {
    ReceiptGap {
        front_node: gap.node.map(|node| bytes(&node.0)).unwrap_or_default(),
        alias: gap.alias.clone(),
        from_ms: gap.from_ms,
        to_ms: gap.to_ms,
        cause: gap.cause.clone(),
    }
}

/// Returns the gaps of the last restore, with dates.
pub(crate) fn gap_views(state: &State) -> Vec<ReceiptGap> {
    state
        .restore
        .restore_gaps()
        .iter()
        .map(|gap| gap_view(&state.cluster.calendar().dated_gap(gap)))
        .collect()
}

impl Context {
    /// Refuses to resume a subscription across a gap, because the subscriber would miss payments without noticing.
    pub(crate) fn check_resumable(&self, name: &str, after: u64) -> Result<(), ApiError> {
        self.read_cluster(|state| match state.restore.unaccepted_gaps().first() {
            // The payments in a journal that turns up keep their numbers, so the subscriber must not skip them.
            Some(gap) if state.restore.awaits_any_journal() && (1..=state.restore.generation()).contains(&after) => Err(ApiError::OutOfRange(format!(
                "payments after {name} {after} may be missing, because the cluster was restored with a gap ({}): retry when \
                 the proxy is back, or after an operator has run `muxcli restore accept --gaps`",
                describe_gap(&state.cluster.calendar().dated_gap(gap))
            ))),
            Some(gap) if (1..state.restore.generation()).contains(&after) => Err(ApiError::OutOfRange(format!(
                "payments after {name} {after} may be missing, because the cluster was restored with a gap ({}): \
                 reconcile the application, then run `muxcli restore accept --gaps`, or list the invoices and \
                 continue with {name} {}",
                describe_gap(&state.cluster.calendar().dated_gap(gap)),
                state.restore.generation()
            ))),
            _ => Ok(()),
        })
    }

    /// Returns if the check of a front node finds a gap that a running subscription has resumed across.
    pub(crate) async fn gap_found(&self, name: &str, after: u64) -> ApiError {
        let mut applied = self.consensus.state().watch();
        loop {
            let may_find_gaps = self.read_cluster(|state| state.restore.may_find_gaps());
            if let Err(error) = self.check_resumable(name, after) {
                return error;
            }
            if !may_find_gaps || applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Updates the gauges of the gaps that no operator has accepted, and of the fenced nodes.
    pub fn record_restore_gaps(&self) {
        metrics::gauge!("mux_restore_gaps").set(self.read_cluster(|state| {
            state.restore.unaccepted_gaps().len() + state.sets().awaited_proxies().len()
        }) as f64);
        let views = self.running_links.get().map(Links::views).unwrap_or_default();
        metrics::gauge!("mux_fenced_nodes")
            .set(views.iter().filter(|view| view.fence.refuses()).count() as f64);
    }
}
