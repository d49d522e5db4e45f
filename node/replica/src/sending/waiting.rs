//! Lets a payment wait within its timeout while the paying nodes are disabled, as for a restart.
//!
//! The payment is in the Raft log, so that its caller cannot track it to NOT_FOUND and refund it. Its first attempt sends nothing.
//! Only the process that started the payment continues it, because no other knows that it was committed while its call was open.
//! If that process has died, the others fail the payment.

use super::Sender;
use super::nodes::PayingNodes;
use super::records::failure;
use super::timers::{CALL_TIMEOUT, CHECK_MAX};
use mux_raft::machine::model::FrontNodeMode;
use mux_raft::machine::sending::{AttemptRequest, AttemptTag, Cause, FailureReason, Outcome};
use mux_raft::types::{NodePubkey, PaymentHash};
use tokio::time::{Instant, sleep};

impl Sender {
    /// Returns a disabled paying node, unless an enabled one is connected.
    pub(super) fn node_to_wait_for(&self) -> Option<NodePubkey> {
        let nodes = self.nodes().filter(|nodes| !self.has_enabled_node(nodes))?;
        let disabled = self.members_in(nodes, FrontNodeMode::Disabled).pop();
        disabled.filter(|_| self.read(|state| state.rules.waiting_payments))
    }

    fn members_in(&self, nodes: &PayingNodes, mode: FrontNodeMode) -> Vec<NodePubkey> {
        self.read(|state| {
            nodes
                .members(state)
                .into_iter()
                .filter(|node| state.cluster.front_node_mode(node) == mode)
                .collect()
        })
    }

    fn has_enabled_node(&self, nodes: &PayingNodes) -> bool {
        self.members_in(nodes, FrontNodeMode::Active).iter().any(|node| nodes.link_client(node).is_some())
    }

    /// Returns the end of a waiting attempt once this process may continue the payment, or once no attempt can follow.
    pub(super) async fn wait_for_node(
        &self,
        hash: &PaymentHash,
        tag: AttemptTag,
        is_starter: bool,
    ) -> Outcome {
        let (outcome, mut usable_since) = (Outcome::Failed(Cause::Disabled.failure()), None);
        while let Some(payment) = self.open_payment(hash, tag) {
            // Only a restore marks such an attempt.
            if payment.open_attempt().is_some_and(|open| open.is_seen) {
                self.watches.lock().doubt(tag, "the original cluster may have sent it after the backup");
            } else {
                self.watches.lock().confirm(tag);
                let is_over = self.read(|state| {
                    state.time_ms() >= payment.retry_until_ms || state.sending.is_payment_canceled(&payment)
                });
                if is_over || (is_starter && self.permits.is_draining()) {
                    break;
                }
                // A node's report of another client's payment must be followed, so it is no reason to fail.
                let next = self.next_attempt(hash, tag, &outcome).await;
                if next.is_none_or(|next| next.only_tracks() && !is_starter) {
                    usable_since = None;
                } else if is_starter {
                    break;
                } else if usable_since.get_or_insert_with(Instant::now).elapsed() > CALL_TIMEOUT {
                    let why = "the replica at which the payment waited has stopped";
                    return Outcome::Failed(failure(FailureReason::Fenced, why));
                }
            }
            sleep(CHECK_MAX).await;
        }
        outcome
    }

    /// A node that was just enabled may still be starting.
    async fn next_attempt(
        &self,
        hash: &PaymentHash,
        tag: AttemptTag,
        outcome: &Outcome,
    ) -> Option<AttemptRequest> {
        self.nodes().filter(|nodes| self.has_enabled_node(nodes))?;
        Box::pin(self.plan_next(hash, tag, outcome)).await
    }
}
