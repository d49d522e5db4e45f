//! Connects the router's decisions to the journal and to LND.

use super::SlotTaskEvent;
use super::task::SlotTask;
use crate::fence::Caller;
use crate::routing::id_of;
use crate::telemetry::ProxyMetrics;
use mux_proto::mux::proxy::v1::{Decision, HandOverRequest, HandOverResponse, HandedDecision};
use muxd_common::task;
use muxd_front_node::stream::AnswerSender;
use muxd_front_node::{LndClient, rescue};
use tokio::sync::oneshot;
use tonic::Status;

impl SlotTask {
    /// Keeps the decisions, and replies once they and their receipts are synced.
    pub(super) fn hand_over(
        &mut self,
        caller: Caller,
        request: HandOverRequest,
        reply: oneshot::Sender<Result<HandOverResponse, Status>>,
    ) {
        let Some(journal) = self.journal() else { return };
        if let Err(refusal) = self.fence.admit(caller) {
            return drop(reply.send(Err(refusal)));
        }
        self.rewrite_decisions();
        let (mut news, mut on_chain) = (Vec::new(), Vec::new());
        for HandedDecision { decision, receipt } in request.decisions {
            let Some(decision) = decision.filter(|one| is_settle(one) && receipt.is_some()) else { continue };
            if self.router.keep(self.now(), decision.clone(), true) {
                news.push((receipt, decision.clone()));
            }
            on_chain.push(self.router.is_settled_on_chain(id_of(&decision)));
        }
        let (revision, written) = (self.journal_revision, journal.clone());
        journal.keep(news, move || {
            // The journal is locked while it releases its callers.
            task::spawn(async move {
                let is_durable = revision.is_some() && written.revision() == revision;
                drop(reply.send(Ok(HandOverResponse { is_durable, on_chain })));
            });
        });
    }

    /// Writes all decisions again in a new segment, which a start reads, and after a failed write.
    pub(super) fn rewrite_decisions(&mut self) {
        let Some(journal) = self.journal() else { return };
        let revision = journal.revision();
        if std::mem::replace(&mut self.journal_revision, revision) != revision && revision.is_some() {
            let all: Vec<_> = self.router.kept_decisions().map(|decision| (None, decision.clone())).collect();
            if !all.is_empty() {
                journal.keep(all, || {});
            }
        }
    }

    /// Sends the proxy's own responses after the next sync, which has their receipts and decisions.
    pub(super) fn send_durable_responses(&mut self, answers: Option<&AnswerSender>) {
        for (decision, response) in self.router.take_durable_responses() {
            let (Some(journal), Some(answers)) = (self.journal(), answers.cloned()) else { return };
            journal.keep(decision.map(|decision| (None, decision)), move || {
                ProxyMetrics::answered(&response.action);
                answers.send(response);
            });
        }
    }

    pub(super) fn close_endangered_channels(&mut self, client: &LndClient) {
        for (chan_id, htlcs) in self.router.begin_closes(self.now()) {
            let (client, events) = (client.clone(), self.events.clone());
            task::spawn(async move {
                let found = Box::pin(rescue::force_close(&client, client.endpoint(), chan_id, htlcs)).await;
                let _ = events.send(SlotTaskEvent::CloseEnded(chan_id, found)).await;
            });
        }
    }
}

/// A replica can only decide to settle.
pub(crate) fn is_settle(decision: &Decision) -> bool {
    decision.preimage.len() == 32
}
