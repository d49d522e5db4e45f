//! Outgoing payments after a restore.
//!
//! The original cluster may have paid after the backup was taken. The restored cluster therefore starts no payment and
//! fails none until it has adopted the payments that the front nodes have recorded.

use super::command::NewPayment;
use super::{Sending, SendingHandler};
use crate::machine::model::CopyOnWrite;
use crate::machine::model::payment::{AttemptRequest, Failure, FailureReason};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::restore::status::RestoreStatus;
use crate::types::NodePubkey;
use std::collections::BTreeSet;

impl Sending {
    pub(crate) fn needs_payment_reconciliation(&self, restored: Option<&RestoreStatus>) -> bool {
        restored.is_some_and(|restored| self.reconciled != Some(restored.at))
    }

    /// Records nodes whose attempts may be only in entries that the restore did not replay.
    pub(crate) fn note_used_nodes(&mut self, mut nodes: BTreeSet<NodePubkey>) {
        self.used_nodes.append(&mut nodes);
    }

    /// Keeps a missing record from failing an open attempt. It may have succeeded, and been deleted since.
    pub(crate) fn distrust_missing_records(&mut self) {
        for payment in self.in_flight.values_mut() {
            if let Some(attempt) = payment.make_mut().attempts.last_mut() {
                attempt.is_seen = true;
            }
        }
    }
}

impl SendingHandler<'_> {
    pub(super) fn adopt_payment(&mut self, new: &NewPayment, node: NodePubkey) -> Reply {
        if !self.sending.needs_payment_reconciliation(self.restored) {
            return invalid(Reason::AlreadyReconciled);
        }
        let latest = self.sending.payment_in_flight(&new.hash).or(self.loaded.payment.as_ref());
        let is_known = latest.is_some_and(|latest| {
            let is_same = latest.attempts.last().is_some_and(|attempt| attempt.request.tag == new.id);
            latest.success().is_some() || (is_same && latest.end.is_none())
        });
        if is_known {
            return Reply::Done;
        }
        let mut payment = match self.sending.in_flight.remove(&new.hash) {
            Some(payment) => CopyOnWrite::into_inner(payment),
            None => self.new_payment(new),
        };
        // Another application may have sent the hash after this payment failed, and must be able to track it.
        let is_own_attempt = payment.attempts.iter().any(|attempt| attempt.request.tag == new.id);
        if self.rules.applications && payment.owner().is_some() && !is_own_attempt {
            payment.root_key = new.root_key;
        }
        if let Some(attempt) = payment.attempts.last_mut() {
            let detail = "the original cluster ended this attempt after the backup".to_owned();
            attempt.failure = Some(Failure::new(FailureReason::Canceled, detail));
        }
        (payment.order, payment.amount_msat) = (new.order.clone(), new.amount_msat);
        // The reconciliation has waited for the cutoffs of the original cluster's requests.
        self.open_attempt(payment, AttemptRequest::tracking(node, new.id));
        self.note_attempt_seen(&new.hash, new.id)
    }

    pub(super) fn reconcile_payments(&mut self) -> Reply {
        if self.sending.needs_payment_reconciliation(self.restored) {
            self.sending.reconciled = self.restored.map(|restored| restored.at);
            // An operator may have withdrawn a declaration after the backup.
            self.sending.exclusive_nodes.clear();
            // The original cluster may have reported these payments as failed, so none may get another attempt.
            self.sending.in_flight.values_mut().for_each(|payment| payment.make_mut().retry_until_ms = 0);
        }
        Reply::Done
    }
}
