//! Settles accepted invoices. A call returns OK only after the settle decision is committed. If the settlement
//! preconditions are not met, the settle intent is recorded in the Raft log and the call waits.

use super::context::{Context, deadline};
use super::error::ApiError;
use super::identifiers::{optional_set_id, payment_hash};
use super::{RpcResult, view};
use futures::future::join_all;
use mux_proto::mux::v1 as proto;
use mux_raft::consensus::ProposeError;
use mux_raft::machine::State;
use mux_raft::machine::command::Command;
use mux_raft::machine::model::reply::{Reply, SettleReply};
use mux_raft::machine::model::{FailReason, Invoice, InvoiceState, TemporaryCause, Verdict};
use mux_raft::types::{LogIndex, PaymentHash, Preimage, SetId};
use std::collections::BTreeSet;
use tokio::time::Instant;
use tonic::{Request, Response};

pub(crate) async fn settle_invoice(
    context: &Context,
    request: Request<proto::SettleInvoiceRequest>,
) -> RpcResult<proto::SettleInvoiceResponse> {
    let deadline = deadline(request.metadata());
    let request = request.into_inner();
    let hash = payment_hash(&request.hash)?;
    let set_id = optional_set_id(&request.set_id)?;
    let preimage = match request.preimage.len() {
        0 => None,
        32 => request.preimage.as_ref().try_into().ok().map(Preimage),
        _ => return Err(ApiError::Invalid("the preimage must be 32 bytes long".into()).into()),
    };
    let decision_index = context.settle(hash, set_id, preimage, deadline).await?;
    Ok(Response::new(proto::SettleInvoiceResponse { decision_index }))
}

/// Maximum number of unmet preconditions in an error message. More would make the message unreadable.
const OBSTACLES_SHOWN: usize = 4;

const NO_RESPONSE: &str = "a front node of the payment does not respond, or its proxy cannot write";
const NOT_JOURNALED: &str = "an internal payment needs a proxy with a working journal, and a backup that is newer than its gaps (`muxcli doctor`)";

/// The status of a settle intent: a settle request that is recorded in the Raft log until the settlement preconditions
/// are met.
enum SettleIntentStatus {
    Waiting,
    Decided(u64),
    Gone(String),
}

impl Context {
    /// Settles an invoice like [`Self::decide`], and waits until the decision is known to take effect. A cluster that a
    /// restore has replaced can commit it before it learns of the fence, but cannot collect the payment. And
    /// only a proxy that has the decision can collect it without the replicas.
    pub(crate) async fn settle(
        &self,
        hash: PaymentHash,
        set_id: Option<SetId>,
        preimage: Option<Preimage>,
        deadline: Instant,
    ) -> Result<u64, ApiError> {
        let decision_index = Box::pin(self.decide(hash, set_id, preimage, deadline)).await?;
        let Some(links) = self.running_links.get() else { return Ok(decision_index) };
        let mut applied = self.consensus.state().watch();
        let unresolved_at = || {
            self.read(|state| {
                let invoice =
                    state.invoice(&hash).filter(|invoice| invoice.state == InvoiceState::Settling)?;
                Some(invoice.set.as_ref()?.parts.iter().map(|part| part.node).collect::<BTreeSet<_>>())
            })
        };
        let time_ms = self.read_cluster(State::time_ms);
        let confirmed = join_all(
            unresolved_at().into_iter().flatten().map(|node| links.confirm_settle(node, hash, time_ms)),
        );
        // This replica may be the only one that does not reach a front node. An internal part has none, and just finishes.
        let finished = async { while unresolved_at().is_some() && applied.changed().await.is_ok() {} };
        let why = tokio::select! {
            biased;
            () = finished => return Ok(decision_index),
            _ = confirmed => return Ok(decision_index),
            () = self.stop.cancelled() => "this replica is shutting down".into(),
            () = tokio::time::sleep_until(deadline) => {
                let is_internal = self.read(|state| state.invoice(&hash).is_some_and(Invoice::is_paid_internally));
                self.consensus.suspension().unwrap_or_else(|| if is_internal { NOT_JOURNALED } else { NO_RESPONSE }.into())
            }
        };
        Err(ProposeError::Unknown(format!("the settle is decided, but not confirmed: {why}")).into())
    }

    /// Settles an invoice, and waits for the decision if the settlement preconditions are not met yet.
    ///
    /// # Errors
    /// Returns [`ApiError::Unavailable`] with "not decided" at the deadline; the intent stays recorded. Returns
    /// [`ApiError::Precondition`] if the HTLC set is cancelled or failed first.
    async fn decide(
        &self,
        hash: PaymentHash,
        set_id: Option<SetId>,
        preimage: Option<Preimage>,
        deadline: Instant,
    ) -> Result<u64, ApiError> {
        let mut applied = self.consensus.state().watch();
        // No request id is needed: settling the same set again returns the same reply.
        let command = Command::SettleInvoice { hash, set_id, preimage, keep_intent: true };
        let committed = self.submit(command, None, deadline).await?;
        match committed.reply {
            Reply::Settle(SettleReply::Decided { decision_index }) => return Ok(decision_index),
            Reply::Settle(SettleReply::GateClosed) => {}
            other => return Err(ApiError::unexpected(&other)),
        }
        let found = self.find_invoice(hash).await?;
        let attempt = found.as_ref().map_or(0, |found| found.invoice.attempt);
        let set = found.and_then(|found| found.invoice.set);
        let part = set.and_then(|set| set.parts.first().copied());
        loop {
            // Mark the state as seen before reading it, so that no change is missed.
            applied.mark_unchanged();
            let intent = match self.read(|state| state.invoice(&hash).map(|invoice| intent(invoice, attempt)))
            {
                Some(intent) => intent,
                // The invoice was archived or deleted in the meantime.
                None => match self.find_invoice(hash).await? {
                    Some(found) => intent(&found.invoice, attempt),
                    None => SettleIntentStatus::Gone(format!("invoice {hash} no longer exists")),
                },
            };
            match intent {
                SettleIntentStatus::Decided(decision_index) => return Ok(decision_index),
                SettleIntentStatus::Gone(why) => {
                    // `part` is `None` if the HTLC set was failed before this call could read its parts.
                    let reason = self.read_cluster(|state| match part {
                        Some(part) => failure(state.receiving.verdict(&part)?),
                        None => first_failure_after(state, &hash, committed.at.index),
                    });
                    return Err(ApiError::Precondition(
                        reason.map_or_else(|| why.clone(), |reason| format!("{why}: {reason}")),
                    ));
                }
                SettleIntentStatus::Waiting => {}
            }
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Err(not_decided("this replica is shutting down")),
                () = tokio::time::sleep_until(deadline) => {
                    return Err(not_decided(&self.read_cluster(|state| obstacles(state, &hash))));
                }
                // This cannot fail: the sender lives as long as the state that `self` holds.
                _ = applied.changed() => {}
            }
        }
    }
}

fn intent(invoice: &Invoice, attempt: u32) -> SettleIntentStatus {
    let hash = invoice.hash;
    if invoice.state.is_decided() {
        return if invoice.attempt == attempt {
            SettleIntentStatus::Decided(invoice.decision_index)
        } else {
            SettleIntentStatus::Gone(format!(
                "the HTLC set of invoice {hash} was failed back; another payment attempt settled the invoice"
            ))
        };
    }
    // When a set loses an HTLC, its pending settle request is cleared, even if the set later becomes complete again.
    let has_intent = invoice.set.as_ref().is_some_and(|set| set.settle_intent);
    if has_intent && invoice.state == InvoiceState::Accepted && invoice.attempt == attempt {
        return SettleIntentStatus::Waiting;
    }
    SettleIntentStatus::Gone(format!(
        "the HTLC set of invoice {hash} was cancelled or failed before the settle decision"
    ))
}

/// Returns a human-readable reason why a set was failed, given the decision for one of its parts.
fn failure(verdict: Verdict) -> Option<String> {
    match verdict {
        Verdict::Settle => None,
        Verdict::Fail(FailReason::Temporary { cause: TemporaryCause::FrontNodeRemoved }) => {
            Some("a front node that held one of its parts was removed; the invoice may be paid again".into())
        }
        Verdict::Fail(reason) => Some(view::fail_reason(reason)),
    }
}

/// Returns a human-readable reason for the first HTLC of this invoice that was failed after log entry `index`.
fn first_failure_after(state: &State, hash: &PaymentHash, index: LogIndex) -> Option<String> {
    let all = state.cluster.all_front_nodes().flat_map(|front| state.receiving.htlcs_of(&front.node));
    let failed = all.filter(|htlc| {
        htlc.hash == *hash && htlc.decided_at_index > index && matches!(htlc.verdict, Some(Verdict::Fail(_)))
    });
    failure(failed.min_by_key(|htlc| htlc.decided_at_index)?.verdict?)
}

/// Returns a human-readable list of the unmet settlement preconditions.
fn obstacles(state: &State, hash: &PaymentHash) -> String {
    let report = state.sets().gate_report(hash);
    let obstacles = report.iter().flat_map(|report| &report.obstacles);
    let texts: Vec<_> =
        obstacles.take(OBSTACLES_SHOWN).map(|at| format!("{}: {}", at.key, at.cause)).collect();
    if texts.is_empty() { "the settlement preconditions are not met yet".into() } else { texts.join(", ") }
}

fn not_decided(why: &str) -> ApiError {
    ApiError::Unavailable(format!(
        "not decided: {why}; the settle request stays pending: repeat this call or cancel the HTLC set"
    ))
}
