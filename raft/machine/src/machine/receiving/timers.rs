//! The timeouts, expiries and block deadlines that fire as log time and block heights advance.
//!
//! Every entry checks them, using indexes ordered by due time or height. Accept and MPP timeouts do not fire during a
//! grace period. Block deadlines and invoice expiry have no grace period.

use super::index::set_timer_ms;
use super::sets::SetFailure;
use super::{ReceivingHandler, SetView};
use crate::machine::model::{DetailsCause, EventKind, Invoice, InvoiceState, TemporaryCause};
use crate::mutant::{Mutant, planted};
use crate::types::{CircuitKey, LogTimeMs, NodePubkey, PaymentHash};
use std::collections::BTreeSet;

impl ReceivingHandler<'_> {
    /// Fails the sets and expires the invoices that are due at the current log time and heights.
    pub(crate) fn run_due(&mut self) {
        self.cluster.refresh_heights(self.rules, self.now.time_ms);
        self.run_deadlines();
        if self.restore.may_parts_follow() {
            // Before the timers, which fire as soon as the protection after a restore ends.
            self.accept_deferred_sets();
        }
        self.run_set_timers();
        self.run_expiries();
    }

    fn run_deadlines(&mut self) {
        if planted(Mutant::WaitsPastDeadline) {
            return;
        }
        let nodes: Vec<_> = self.cluster.front_nodes.keys().copied().chain([NodePubkey::INTERNAL]).collect();
        for node in nodes {
            let Some(height) = self.nodes().deadline_height(&node) else { continue };
            let range = (node, 0, lowest_key(node))..=(node, height, highest_key(node));
            let due: Vec<_> = self.receiving.index.deadlines.range(range).map(|(_, _, key)| *key).collect();
            for key in due {
                let Some(hash) = self.receiving.htlcs.get(&key).map(|htlc| htlc.hash) else { continue };
                if self.sets().is_set_undetermined(&hash) {
                    continue;
                }
                // An earlier iteration may have failed this HTLC's set, and another set may be selected now.
                if self.receiving.verdict(&key).is_none() {
                    self.select_set_of(&key);
                    self.fail_set(hash, SetFailure::Details(DetailsCause::Deadline));
                }
            }
        }
    }

    fn run_set_timers(&mut self) {
        if self.now.time_ms < self.receiving.grace_until_ms {
            return;
        }
        let (time_ms, timeout_ms) = (self.now.time_ms, self.cluster.settings.mpp_timeout_ms);
        let selected = due(&self.receiving.index.set_timers, time_ms).into_iter();
        let selected =
            selected.filter_map(|hash| Some((hash, self.receiving.sets_of(&hash).next()?.total_msat)));
        let competing = time_ms
            .checked_sub(timeout_ms)
            .map(|started_ms| due(&self.receiving.index.competing, started_ms));
        for (hash, total_msat) in selected.chain(competing.into_iter().flatten()).collect::<Vec<_>>() {
            if self.is_protected(&hash) || self.awaits_hold_parts(&hash) {
                continue;
            }
            match self.timeout_failure(&hash) {
                Some(SetFailure::MppTimeout) if self.rules.competing_sets => {
                    self.time_out_parts(hash, total_msat);
                }
                Some(failure) => self.fail_set(hash, failure),
                None => {}
            }
        }
    }

    /// Returns the failure reason for an undecided set that timed out.
    fn timeout_failure(&self, hash: &PaymentHash) -> Option<SetFailure> {
        let invoice = self.receiving.invoice(hash)?;
        let set = invoice.set.as_ref()?;
        let automatic = self.cluster.settings.auto_settle && !invoice.needs_preimage();
        Some(match invoice.state {
            InvoiceState::Open => SetFailure::MppTimeout,
            _ if automatic || set.settle_intent => SetFailure::Temporary(TemporaryCause::GateClosed),
            _ => SetFailure::Details(DetailsCause::AcceptTimeout),
        })
    }

    fn run_expiries(&mut self) {
        for hash in due(&self.receiving.index.expiries, self.now.time_ms) {
            let is_reserved = self.receiving.internal.is_reserved(&hash);
            if is_reserved
                || self.is_protected(&hash)
                || self.awaits_hold_parts(&hash)
                || self.restore.awaits_fenced_settle(self.cluster, hash)
            {
                continue;
            }
            self.fail_set(hash, SetFailure::Details(DetailsCause::Expired));
            let undecidable = 1..=self.restore.last_undecidable_invoice();
            if !self.receiving.invoice(&hash).is_some_and(|invoice| undecidable.contains(&invoice.add_index))
            {
                self.expire(hash);
            }
        }
    }

    /// Marks an overdue invoice as EXPIRED if it is OPEN and has no set.
    fn expire(&mut self, hash: PaymentHash) {
        let time_ms = self.now.time_ms;
        let expired = self.edit().change_invoice(&hash, |invoice| {
            let due = invoice.state == InvoiceState::Open && invoice.set.is_none();
            if due {
                invoice.state = InvoiceState::Expired;
                invoice.finalized_at_ms = time_ms;
            }
            due
        });
        if expired == Some(true) {
            self.emit(hash, EventKind::Expired);
        }
    }
}

/// Returns the items that are due at or before `time_ms`.
fn due<T: Copy + Ord>(timers: &BTreeSet<(LogTimeMs, T)>, time_ms: LogTimeMs) -> Vec<T> {
    timers.iter().take_while(|(due_ms, _)| *due_ms <= time_ms).map(|(_, what)| *what).collect()
}

/// Returns a node's lowest possible circuit key, for range queries.
pub(super) fn lowest_key(node: NodePubkey) -> CircuitKey {
    CircuitKey { node, chan_id: 0, htlc_id: 0 }
}

/// Returns a node's highest possible circuit key, for range queries.
pub(super) fn highest_key(node: NodePubkey) -> CircuitKey {
    CircuitKey { node, chan_id: u64::MAX, htlc_id: u64::MAX }
}

impl SetView<'_> {
    /// Returns when the invoice's undecided set reaches its MPP timeout or its accept timeout, if one applies.
    #[must_use]
    pub fn set_timeout_at_ms(&self, invoice: &Invoice) -> Option<LogTimeMs> {
        set_timer_ms(invoice, self.cluster.settings())
    }
}
