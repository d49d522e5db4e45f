//! Compares what the payers and payees of the cluster's own invoices were told with a replica's and the nodes' records.

use super::own::{AMOUNT_MSAT, OwnOrder, OwnPayments};
use crate::check::sending::{Payout, ReportedStatus};
use crate::sim::{coverage::Condition, lnd::LndHost};
use mux_proto::lndsim::v1::HtlcEntry;
use mux_raft::consensus::StateCell;
use mux_raft::machine::model::{InvoiceKind, InvoiceState};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::PaymentHash;
use std::collections::BTreeSet;

impl OwnPayments {
    /// Returns the internal payments that have succeeded.
    #[must_use]
    pub fn paid(&self, cell: &StateCell) -> Vec<OutgoingPayment> {
        let found = self.amounts().into_keys().filter_map(|hash| cell.find_internal_payment(&hash).ok()?);
        found.filter(|payment| payment.success().is_some()).collect()
    }

    /// Returns the violations in these orders, and in all answers to the applications. `payouts` are those of the front nodes.
    #[must_use]
    pub fn check(&self, cell: &StateCell, lnds: &[LndHost], mut payouts: Vec<Payout>) -> Vec<String> {
        let (orders, mut history) = (self.state.lock().orders.clone(), self.sending.history());
        let (paid, coverage, mut problems) = (self.paid(cell), &self.sending.coverage, Vec::new());
        let htlcs = lnds.iter().filter_map(LndHost::running).flat_map(|node| node.ledger().htlcs);
        let paid_outside: Vec<_> = htlcs.filter(|htlc| htlc.node_paid).collect();
        for (hash, order) in &orders {
            let payment = paid.iter().find(|payment| payment.hash == *hash);
            let reports = history.reports.iter().filter(|report| report.hash == *hash);
            let reported = reports.filter(|report| matches!(report.answer, ReportedStatus::Succeeded(..)));
            let indexes: BTreeSet<_> =
                reported.map(|report| report.index).chain(payment.map(|one| one.index)).collect();
            let outside: Vec<_> =
                paid_outside.iter().filter(|htlc| htlc.payment_hash == hash.0[..]).collect();
            let is_paid_outside = !outside.is_empty();
            // A restore that lacks the internal payment must accept a hold invoice's pending HTLCs: its payee may have paid out.
            let is_revived = payment.is_none()
                && outside.iter().all(|htlc| self.was_pending_in_gap(htlc))
                && cell
                    .find_invoice(hash)
                    .ok()
                    .flatten()
                    .is_none_or(|found| found.invoice.terms.kind == InvoiceKind::Hold);
            if indexes.len() + usize::from(is_paid_outside && !is_revived) > 1 {
                problems.push(format!(
                    "{hash} was paid twice: by the payments {indexes:?}, and outside: {is_paid_outside}"
                ));
            }
            problems.extend(
                self.check_payee(cell, hash, order, payment.is_some())
                    .err()
                    .map(|why| format!("{hash} {why}")),
            );
            coverage.met_if(Condition::InternalPaid, payment.is_some());
            coverage.met_if(Condition::InternalHoldPaid, payment.is_some() && order.was_accepted);
            coverage.met_if(Condition::InternalLostInGap, payment.is_none() && !indexes.is_empty());
        }
        let node = || "the cluster".to_owned();
        payouts.extend(paid.iter().map(|one| Payout {
            node: node(),
            hash: one.hash,
            amount_msat: one.sent_msat().0,
            fee_msat: 0,
            sent_ms: u64::MAX,
        }));
        history.reports.retain(|report| orders.get(&report.hash).is_none_or(|order| !order.is_in_gap));
        let problems = problems.into_iter().chain(history.check(&payouts));
        problems.map(|problem| format!("internal: {problem}")).collect()
    }

    /// Returns whether a restore with a gap found this HTLC without a SETTLE.
    fn was_pending_in_gap(&self, htlc: &HtlcEntry) -> bool {
        let settles = htlc.answers.iter().filter(|answer| answer.action == "SETTLE");
        let pending = htlc.added_unix_ms..settles.map(|answer| answer.unix_ms).min().unwrap_or(0);
        self.state.lock().gap_ends_ms.iter().any(|end_ms| pending.contains(end_ms))
    }

    fn check_payee(
        &self,
        cell: &StateCell,
        hash: &PaymentHash,
        order: &OwnOrder,
        is_paid: bool,
    ) -> Result<(), String> {
        let found = cell.find_invoice(hash).map_err(|error| format!("cannot be read: {error}"))?;
        let invoice = found.as_ref().map(|found| &found.invoice);
        let outcome = invoice.map(|one| (one.terms.kind, one.state, one.received_msat.0));
        let is_settled = matches!(outcome, Some((_, InvoiceState::Settled, AMOUNT_MSAT)));
        if is_paid != (is_settled && invoice.is_some_and(|one| one.is_paid_internally())) {
            return Err(format!("is {outcome:?}, but its internal payment has succeeded: {is_paid}"));
        }
        if order.is_canceled && is_settled {
            return Err("was paid although it was canceled".into());
        }
        let is_hold = matches!(outcome, Some((InvoiceKind::Hold, ..)));
        let must_settle = order.was_accepted && !order.cancels && !order.is_in_gap;
        if must_settle && self.state.lock().squatter.is_some() && !(is_hold && is_settled) {
            return Err(format!("was an ACCEPTED hold invoice that its payee settled, but is {outcome:?}"));
        }
        let (is_shared, coverage) = (order.requests[0] != order.requests[1], &self.sending.coverage);
        coverage.met_if(Condition::SquatterDisplaced, is_shared && is_settled && !is_hold);
        coverage.met_if(Condition::SquatterKept, is_shared && is_settled && is_hold);
        Ok(())
    }
}
