//! Carries an outgoing payment to another simulated node, so that one application of a cluster can pay another.

use super::{super::core::Input, node::NodeRuntime};
use crate::payer::{FrontPeer, LndPeer, Payer, PaymentPlan, RetryPolicy, invoice::PayableInvoice};
use mux_proto::{
    lndsim::v1::{GetLedgerRequest, outcome},
    lnrpc::{Payment, payment::PaymentStatus},
};
use mux_raft::types::{PaymentHash, Preimage};
use std::sync::{Arc, atomic::Ordering};
use tokio::sync::broadcast;

/// The route of one payment through the node's neighbour.
pub(super) struct NeighbourRoute {
    neighbour: Arc<LndPeer>,
    hash: PaymentHash,
    updates: broadcast::Receiver<Arc<Payment>>,
}

impl NeighbourRoute {
    /// Returns a route if the node has a running neighbour, and a route hint of the invoice names it.
    pub(super) async fn find(node: &NodeRuntime, payment_request: &str) -> Option<Self> {
        let port = Some(node.neighbour_port.load(Ordering::Relaxed)).filter(|port| *port != 0)?;
        let invoice = PayableInvoice::parse(payment_request).ok()?;
        let neighbour = Arc::new(LndPeer::connect(&format!("127.0.0.1:{port}")).await.ok()?);
        let is_named = invoice.hints.iter().any(|hint| hint.front == neighbour.node());
        is_named.then(|| Self { neighbour, hash: invoice.hash, updates: node.payment_updates.subscribe() })
    }

    /// Waits for the HTLC of the payment with this index, passes it on, and gives the node its result.
    pub(super) async fn relay(mut self, node: Arc<NodeRuntime>, index: u64) {
        while let Ok(payment) = self.updates.recv().await {
            if payment.payment_index != index {
                continue;
            }
            if !payment.htlcs.is_empty() {
                let preimage = Box::pin(self.pay(&payment)).await;
                return drop(node.apply(Input::PaymentRelayed(self.hash, preimage)));
            }
            if payment.status() == PaymentStatus::Failed {
                return;
            }
        }
    }

    async fn pay(&self, payment: &Payment) -> Option<Preimage> {
        let peer: Arc<dyn FrontPeer> = self.neighbour.clone();
        let payer = Payer::new(vec![peer], Arc::default(), RetryPolicy::default(), payment.payment_index);
        let mut plan = PaymentPlan::new("relayed", payment.payment_request.clone(), 1);
        plan.amount_msat = Some(payment.value_msat.unsigned_abs());
        let id = payer.pay(&plan).await.ok()?;
        if !payer.ledger().payment(id).has_preimage() {
            return None;
        }
        // A payer does not keep the preimage.
        let htlcs = self.neighbour.control().get_ledger(GetLedgerRequest {}).await.ok()?.into_inner().htlcs;
        let mut own = htlcs.into_iter().filter(|htlc| htlc.payment_hash.as_ref() == self.hash.0);
        own.find_map(|htlc| match htlc.outcome?.result? {
            outcome::Result::SettledPreimage(bytes) => <[u8; 32]>::try_from(&bytes[..]).ok().map(Preimage),
            outcome::Result::Failed(_) => None,
        })
    }
}
