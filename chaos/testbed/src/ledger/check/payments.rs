//! Rules about payments as the payer sees them.

use super::CheckContext;
use crate::bolt4::MPP_TIMEOUT;
use crate::ledger::{ExpectedOutcome, FailureSource, PartOutcome, PaymentOutcome, PaymentRecord};
use mux_raft::types::PaymentHash;
use std::collections::BTreeMap;

/// A part that is rejected within this many milliseconds of being sent counts as rejected on arrival, not because of a
/// later event such as a timeout.
const REFUSED_AT_ONCE_MS: u64 = 2_000;

/// An HTLC with at least this many blocks left must be accepted: invoices require 80, and 3 may be mined while it is in
/// flight.
const FINAL_BLOCKS_MIN: u32 = 77;

/// Checks that every payment, and each of its parts, has exactly one outcome.
pub(super) fn one_outcome_each(cx: &mut CheckContext<'_>) {
    for (id, payment) in cx.payments.iter().enumerate() {
        match payment.ends.as_slice() {
            [PaymentOutcome::Undecided] | [] => {
                let open: Vec<_> = payment
                    .parts
                    .iter()
                    .filter(|part| part.end.is_none())
                    .map(|part| format!("{} {}/{}", part.front.short(), part.chan_id, part.htlc_id))
                    .collect();
                cx.report(
                    "payment_without_end",
                    format!("payment {id} ({}), hash {}: {open:?}", payment.order.label, payment.order.hash),
                );
            }
            [_] => {}
            several => cx.report(
                "payment_with_several_ends",
                format!("payment {id} ({}): {several:?}", payment.order.label),
            ),
        }
    }
}

/// Checks that invalid payments fail with the expected code, and that no payment is partial unless LND lost a part of a
/// decided set.
pub(super) fn outcomes_are_as_expected(cx: &mut CheckContext<'_>) {
    for (id, payment) in cx.payments.iter().enumerate() {
        let what = format!("payment {id} ({}), hash {}", payment.order.label, payment.order.hash);
        let Some(end) = payment.ends.first() else { continue };
        if payment.parts.iter().any(|part| part.end == Some(PartOutcome::Settled { preimage_valid: false })) {
            cx.report("invalid_preimage", what.clone());
        }
        match (payment.order.expect, end) {
            // An invalid payment may settle if LND failed a part without notifying the cluster: the cluster then counts
            // both that part and the payer's retry, which can complete the set.
            (ExpectedOutcome::Fail | ExpectedOutcome::FailWith(_), PaymentOutcome::Settled | PaymentOutcome::Partial)
                if !lost_a_part(cx, &payment.order.hash) =>
            {
                cx.report("bad_payment_was_settled", what);
            }
            (ExpectedOutcome::FailWith(code), PaymentOutcome::Failed(failure))
                // If the cluster is temporarily unable to validate a payment, it fails the payment back with
                // `mpp_timeout`, whether it is valid or not.
                if failure.source == FailureSource::VirtualNode && ![code, MPP_TIMEOUT].contains(&failure.code) =>
            {
                cx.report("wrong_failure", format!("{what}: expected {code:#06x}, got {failure:?}"));
            }
            (_, PaymentOutcome::Failed(failure)) if failure.source == FailureSource::Unreadable => {
                cx.report("unreadable_failure", what);
            }
            (ExpectedOutcome::Settle | ExpectedOutcome::Any, PaymentOutcome::Partial)
                if !lost_a_part(cx, &payment.order.hash) =>
            {
                cx.report("partial_payment", format!("{what}: {:?}", payment.parts));
            }
            _ => {}
        }
    }
}

/// Checks that a valid payment with enough blocks until expiry is not immediately rejected as incorrect.
///
/// Ignores later failures, which a timeout, the application or LND may cause, and payments in which the channel of any
/// part was closed.
pub(super) fn honest_payments_are_taken(cx: &mut CheckContext<'_>) {
    let honest =
        |payment: &&PaymentRecord| payment.order.expect == ExpectedOutcome::Settle && !payment.order.foreign;
    for payment in cx.payments.iter().filter(honest) {
        let entries = cx.htlcs(&payment.order.hash);
        if entries.iter().any(|(_, entry)| entry.closing_unix_ms > 0) {
            continue;
        }
        let expiry = entries.iter().map(|(_, entry)| entry.outgoing_expiry).min().unwrap_or(0);
        // A held part is failed with the height at which it was accepted, so only another part shows the blocks since then.
        let heights = payment.parts.iter().filter_map(|part| match &part.end {
            Some(PartOutcome::Failed(failure)) => failure.height(),
            _ => None,
        });
        let highest = heights.max().unwrap_or(0);
        for part in &payment.parts {
            let Some(PartOutcome::Failed(failure)) = &part.end else { continue };
            let at_once = part.ended_unix_ms.saturating_sub(part.sent_unix_ms) < REFUSED_AT_ONCE_MS;
            let Some(height) = at_once.then(|| failure.height()).flatten() else { continue };
            if expiry >= highest + FINAL_BLOCKS_MIN {
                let (label, hash, front) = (&payment.order.label, payment.order.hash, part.front.short());
                let evidence = format!(
                    "{label}, hash {hash}: part {front} {}/{} was rejected at height {height}, although no part expires before {expiry}",
                    part.chan_id, part.htlc_id
                );
                cx.report("honest_payment_refused", evidence);
            }
        }
    }
}

/// Checks that the failures of blinded payments do not reveal their cause.
pub(super) fn blinded_failures_are_alike(cx: &mut CheckContext<'_>) {
    for evidence in cx.payments.iter().filter_map(PaymentRecord::revealing_failure) {
        cx.report("revealing_failure", evidence);
    }
}

/// Checks that at most one payment settles per hash.
pub(super) fn one_paid_payment_per_hash(cx: &mut CheckContext<'_>) {
    let mut paid = BTreeMap::new();
    for payment in cx.payments {
        if payment.ends.first() == Some(&PaymentOutcome::Settled) {
            *paid.entry(payment.order.hash).or_insert(0_u32) += 1;
        }
    }
    for (hash, times) in paid.into_iter().filter(|(_, times)| *times > 1) {
        cx.report("paid_twice", format!("hash {hash}: {times} payments settled"));
    }
}

/// Checks that the payer has the preimage if and only if the cluster decided to settle.
pub(super) fn preimage_means_decided(cx: &mut CheckContext<'_>) {
    for hash in cx.hashes() {
        let has_preimage = cx
            .payments
            .iter()
            .filter(|payment| payment.order.hash == hash)
            .any(super::PaymentRecord::has_preimage);
        let revealed = cx.htlcs(&hash).iter().any(|(_, htlc)| htlc.preimage_revealed);
        let invoice = cx.invoice(&hash);
        let decided = invoice.is_some_and(crate::ledger::InvoiceView::is_decided);
        let state = invoice.map(|invoice| invoice.state);
        if (has_preimage || revealed) && !decided {
            cx.report("revealed_without_decision", format!("hash {hash}: the cluster reports {state:?}"));
        }
        if decided && !has_preimage && !lost_a_part(cx, &hash) {
            cx.report("decided_without_preimage", format!("hash {hash}: the cluster reports {state:?}"));
        }
    }
}

fn lost_a_part(cx: &CheckContext<'_>, hash: &PaymentHash) -> bool {
    let invoice = cx.invoice(hash);
    invoice.is_some_and(|invoice| cx.htlcs(hash).iter().any(|(_, htlc)| cx.is_lost(hash, htlc, invoice)))
}
