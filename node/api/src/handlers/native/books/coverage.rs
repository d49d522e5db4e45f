//! Which payments have a receipt at one front node, and for which periods its receipts are unavailable.

use crate::handlers::alarms::areas::journals::AFTER_BOOTSTRAP_MS;
use mux_proto::mux::proxy::v1::JournalStatus;
use mux_proto::mux::v1::ReceiptGap;
use mux_raft::machine::model::Invoice;
use mux_raft::types::LogTimeMs;
use muxd_replica::link::{gap_cause, gap_matters};
use std::collections::BTreeMap;
use std::ops::Range;

/// The tolerance for the start of a gap, which the proxy dates with its own clock.
const CLOCK_SLACK_MS: u64 = 60_000;

const UNDECRYPTABLE: &str =
    "some records cannot be decrypted: they were altered, or are from another node, seed or version";

/// What the journals of one front node contain.
#[derive(Default)]
pub(super) struct Coverage {
    /// One bit for each `decision_index`, in words of 64, so that a million payments need less than 1 MB.
    receipts: BTreeMap<u64, u64>,
    gaps: Vec<Gap>,
}

struct Gap {
    from_ms: u64,
    /// The log time of the last settle decision that the gap may hide.
    last_ms: LogTimeMs,
    cause: String,
    hides_receipt: bool,
}

impl Gap {
    fn overlaps(&self, from_ms: LogTimeMs, to_ms: LogTimeMs) -> bool {
        from_ms <= self.last_ms && self.from_ms <= to_ms.saturating_add(CLOCK_SLACK_MS)
    }
}

impl Coverage {
    pub(super) fn add_receipt(&mut self, invoice: &Invoice) {
        *self.receipts.entry(invoice.decision_index / 64).or_default() |= 1 << (invoice.decision_index % 64);
    }

    pub(super) fn add_gaps(&mut self, status: &JournalStatus, since_ms: LogTimeMs, can_bypass: bool) {
        let since_ms = since_ms.max(AFTER_BOOTSTRAP_MS);
        for gap in status.gaps.iter().filter(|gap| gap_matters(gap, since_ms, can_bypass)) {
            let last_ms = if gap.covered_after_ms == 0 { u64::MAX } else { gap.covered_after_ms };
            self.add_gap(gap.from_ms.min(last_ms), last_ms, gap_cause(gap));
        }
    }

    pub(super) fn add_undecryptable(&mut self, time_ms: LogTimeMs) {
        match self.gaps.iter_mut().find(|gap| gap.cause == UNDECRYPTABLE) {
            Some(gap) => (gap.from_ms, gap.last_ms) = (gap.from_ms.min(time_ms), gap.last_ms.max(time_ms)),
            None => self.add_gap(time_ms, time_ms, UNDECRYPTABLE),
        }
    }

    pub(super) fn set_unread(&mut self, cause: &str) {
        self.add_gap(0, u64::MAX, cause);
    }

    fn add_gap(&mut self, from_ms: u64, last_ms: LogTimeMs, cause: &str) {
        self.gaps.push(Gap { from_ms, last_ms, cause: cause.into(), hides_receipt: false });
    }

    /// Returns whether a finished payment has a receipt, or a gap that explains why it has none. Such a gap is reported
    /// even if it began after the period.
    pub(super) fn account_for(&mut self, invoice: &Invoice) -> bool {
        let word = self.receipts.get(&(invoice.decision_index / 64));
        if word.is_some_and(|word| word & (1 << (invoice.decision_index % 64)) != 0) {
            return true;
        }
        let found =
            self.gaps.iter_mut().find(|gap| gap.overlaps(invoice.decided_at_ms, invoice.finalized_at_ms));
        let Some(gap) = found else { return false };
        gap.hides_receipt = true;
        true
    }

    /// Returns the gaps that concern the period, without the node's name.
    pub(super) fn gaps(&self, period: &Range<LogTimeMs>) -> impl Iterator<Item = ReceiptGap> {
        let relevant =
            self.gaps.iter().filter(|gap| gap.hides_receipt || gap.overlaps(period.start, period.end));
        relevant.map(|gap| {
            let [from_ms, to_ms] =
                [gap.from_ms, gap.last_ms].map(|time_ms| time_ms.clamp(period.start, period.end));
            ReceiptGap { from_ms, to_ms, cause: gap.cause.clone(), ..ReceiptGap::default() }
        })
    }
}
