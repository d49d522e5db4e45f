//! The front nodes through which only the cluster pays, from feature level 12 on.
//!
//! The cluster has a record of every hash that such a node has paid, so a lookup does not need the node.

use super::SendingHandler;
use super::command::NewPayment;
use crate::machine::model::payment::{AttemptRequest, OutgoingPayment};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::types::NodePubkey;

impl SendingHandler<'_> {
    pub(super) fn set_exclusive(&mut self, node: NodePubkey, is_exclusive: bool) -> Reply {
        if !is_exclusive {
            self.sending.exclusive_nodes.remove(&node);
        } else if let Some(refusal) = self.refuse_adoption(&node) {
            return refusal;
        } else {
            self.sending.exclusive_nodes.insert(node);
        }
        Reply::Done
    }

    pub(super) fn adopt_foreign_payment(&mut self, new: &NewPayment, node: NodePubkey) -> Reply {
        if let Some(refusal) = self.refuse_adoption(&node) {
            return refusal;
        }
        let latest = self.sending.payment_in_flight(&new.hash).or(self.loaded.payment.as_ref());
        if latest.is_none_or(OutgoingPayment::has_failed) {
            let payment = self.new_payment(new);
            self.open_attempt(payment, AttemptRequest::tracking(node, new.id));
        }
        Reply::Done
    }

    fn refuse_adoption(&self, node: &NodePubkey) -> Option<Reply> {
        if self.sending.needs_payment_reconciliation(self.restored) {
            return Some(invalid(Reason::NotReconciled));
        }
        self.cluster.front_node(node).is_none().then(|| invalid(Reason::NodeNotInCluster(*node)))
    }
}
