//! Reports the periods for which a restore may lack payments.

use super::context::Context;
use super::error::ApiError;
use super::view::bytes;
use mux_proto::mux::v1::ReceiptGap;
use mux_raft::machine::recovery::RestoreGap;
use muxd_common::time::format_ms;

/// Describes a gap in one line.
pub(crate) fn describe_gap(gap: &RestoreGap) -> String {
    let node = if gap.node.is_some() { gap.alias.as_str() } else { "any front node" };
    format!("{node}, {} to {}: {}", format_ms(gap.from_ms), format_ms(gap.to_ms), gap.cause)
}

pub(super) fn gap_view(gap: &RestoreGap) -> ReceiptGap {
    ReceiptGap {
        front_node: gap.node.map(|node| bytes(&node.0)).unwrap_or_default(),
        alias: gap.alias.clone(),
        from_ms: gap.from_ms,
        to_ms: gap.to_ms,
        cause: gap.cause.clone(),
    }
}

impl Context {
    /// Refuses to resume a subscription across a gap, because the subscriber would miss payments without noticing.
    pub(super) fn check_resumable(&self, name: &str, after: u64) -> Result<(), ApiError> {
        self.read(|state| match state.unaccepted_gaps().first() {
            Some(gap) if (1..state.generation()).contains(&after) => Err(ApiError::OutOfRange(format!(
                "payments after {name} {after} may be missing, because the cluster was restored with a gap ({}): \
                 reconcile the application, then run `muxcli restore accept --gaps`, or list the invoices and \
                 subscribe with {name} {}",
                describe_gap(gap),
                state.generation()
            ))),
            _ => Ok(()),
        })
    }

    /// Updates the gauge of the gaps that no operator has accepted.
    pub(crate) fn record_restore_gaps(&self) {
        metrics::gauge!("mux_restore_gaps").set(self.read(|state| state.unaccepted_gaps().len()) as f64);
    }
}
