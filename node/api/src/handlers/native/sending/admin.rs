//! The calls that need the budget admin macaroon.

use super::{history, view};
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{self, resolve_payment_request::Outcome as Requested};
use mux_raft::machine::applications::{ApplicationCommand, NewRootKey};
use mux_raft::machine::sending::{BudgetLimits, FailureReason, Outcome, SendingCommand, Success};
use mux_raft::machine::{Command, State};
use mux_raft::types::{ApplicationId, Msat, Preimage};
use muxd_access::macaroon::PaymentCaller;
use muxd_replica::macaroon::{Permission, Standard};
use muxd_replica::sending::records::failure;
use tonic::{Request, Status};

/// Refuses every credential but the budget admin macaroon. Permissions are not enough, because an administrator can
/// bake any permission.
pub(in crate::handlers) fn require_budget_admin<T>(request: &Request<T>) -> Result<(), Status> {
    if PaymentCaller::of(request).is_budget_admin {
        return Ok(());
    }
    Err(Status::permission_denied(
        "this call needs the budget admin macaroon: create it with `muxd bake-budget-admin` on a replica's host",
    ))
}

pub(super) async fn set_budget(
    context: &Context,
    request: Request<v1::SetBudgetRequest>,
) -> Result<v1::Budget, ApiError> {
    let deadline = deadline(request.metadata());
    let v1::SetBudgetRequest { root_key_id: root_key, name, limits } = request.into_inner();
    let limits = limits.ok_or_else(|| ApiError::Invalid("limits is required".into()))?;
    refuse_application_budget(context, root_key, "set")?;
    if Standard::ALL.iter().any(|standard| standard.root_key_id() == root_key) {
        return Err(ApiError::Invalid(format!(
            "root key {root_key} is in use: only a new root key can get a budget"
        )));
    }
    if name.chars().any(char::is_control) || name.len() > mux_raft::machine::sending::BUDGET_NAME_BYTES_MAX {
        return Err(ApiError::Invalid("a budget's name must be one line of at most 64 bytes".into()));
    }
    let limits = budget_limits(limits);
    let permissions = Permission::of_spending().iter().map(ToString::to_string).collect();
    let note = NewRootKey { id: root_key, name: name.clone(), permissions, ..NewRootKey::default() };
    let command = Command::Sending(Box::new(SendingCommand::SetBudget { root_key, name, limits }));
    // The request id keeps a delayed duplicate from undoing a later change.
    context.submit(command, crate::handlers::shared::context::fresh_request(), deadline).await?;
    let command = Command::Application(Box::new(ApplicationCommand::PutRootKey(note)));
    // The budget is set, so the call must not fail for a note that only `macaroon list` shows.
    if let Err(error) = context.submit(command, None, deadline).await {
        tracing::warn!("could not record the name of root key {root_key}: {error}");
    }
    context.read_cluster(|state| view::budget(state, root_key)).ok_or_else(|| no_budget(root_key))
}

/// Refuses an application's budget key, whose macaroons would see the whole cluster and could not be revoked.
fn refuse_application_budget(context: &Context, root_key: u64, subcommand: &str) -> Result<(), ApiError> {
    let Some(owner) = ApplicationId::of_budget_key(root_key) else { return Ok(()) };
    let name = context.application_name(Some(owner));
    Err(ApiError::Invalid(format!(
        "this is the budget of application {name}: use `muxcli app {subcommand} {name}`"
    )))
}

pub(in crate::handlers) fn budget_limits(limits: v1::BudgetLimits) -> BudgetLimits {
    BudgetLimits {
        payment_max_msat: Msat(limits.payment_max_msat),
        day_max_msat: Msat(limits.day_max_msat),
        fee_base_msat: Msat(limits.fee_base_msat),
        fee_ppm: limits.fee_ppm,
    }
}

fn no_budget(root_key: u64) -> ApiError {
    ApiError::NotFound(format!("root key {root_key} has no budget, or is revoked"))
}

pub(super) async fn bake(
    context: &Context,
    root_key: u64,
) -> Result<v1::BakeSpendingMacaroonResponse, ApiError> {
    context.consensus.read_barrier().await?;
    refuse_application_budget(context, root_key, "rotate")?;
    if context.read_cluster(|state| state.active_budget(root_key).is_none()) {
        return Err(no_budget(root_key));
    }
    let macaroon = context.bakery()?.bake_spending(root_key, &rand::random());
    Ok(v1::BakeSpendingMacaroonResponse { macaroon: macaroon.to_bytes().to_vec().into() })
}

pub(super) async fn resolve(
    context: &Context,
    request: Request<v1::ResolvePaymentRequest>,
) -> Result<v1::OutgoingPayment, ApiError> {
    let deadline = deadline(request.metadata());
    let request = request.into_inner();
    let (outcome, sent_msat) = match request.outcome {
        Some(Requested::Preimage(preimage)) => (success(&preimage, request.fee_msat)?, None),
        Some(Requested::PartlySettled(part)) => {
            (success(&part.preimage, request.fee_msat)?, Some(Msat(part.sent_msat)))
        }
        Some(Requested::Failed(true)) => (
            Outcome::Failed(failure(FailureReason::Resolved, "an operator resolved the payment as failed")),
            None,
        ),
        Some(Requested::Failed(false)) | None => {
            return Err(ApiError::Invalid("set preimage or failed".into()));
        }
    };
    let is_failure = matches!(outcome, Outcome::Failed(_));
    let payment = history::find(context, &request.hash).await?;
    if let Some(sent_msat) = sent_msat {
        check_sent_amount(sent_msat, payment.amount_msat)?;
    }
    if payment.is_internal() && payment.end.is_none() {
        let why =
            "an internal payment ends by itself, once its invoice is decided and a proxy's journal works";
        return Err(ApiError::Precondition(why.into()));
    }
    if let Some(attempt) = payment.open_attempt() {
        if is_failure && !context.sender.doubts().contains_key(&payment.hash) {
            return Err(ApiError::Precondition(
                "the payment is not in doubt: its front node has confirmed it within the last two minutes, or this \
                 replica has just started"
                    .into(),
            ));
        }
        let command = SendingCommand::Resolve { hash: payment.hash, tag: attempt.request.tag, outcome };
        context.sender.commit_end(command, sent_msat, deadline).await?;
    }
    let payment = history::find(context, &request.hash).await?;
    let has_other_amount = sent_msat.is_some_and(|msat| msat != payment.sent_msat());
    if payment.end.is_none() || payment.has_failed() != is_failure || has_other_amount {
        return Err(ApiError::Precondition(
            "the payment has another outcome or a new attempt: look at it again".into(),
        ));
    }
    Ok(view::payment(context, &payment, &Default::default()))
}

fn success(preimage: &[u8], fee_msat: u64) -> Result<Outcome, ApiError> {
    let preimage =
        preimage.try_into().map_err(|_| ApiError::Invalid("the preimage must have 32 bytes".into()))?;
    let (preimage, fee_msat) = (Preimage(preimage), Msat(fee_msat));
    Ok(Outcome::Succeeded(Success { preimage, fee_msat, htlcs: Vec::new(), is_foreign: false }))
}

fn check_sent_amount(Msat(sent_msat): Msat, Msat(amount_msat): Msat) -> Result<(), ApiError> {
    if !(1..=amount_msat).contains(&sent_msat) {
        return Err(ApiError::Invalid(format!("the settled amount must be from 1 to {amount_msat} msat")));
    }
    Ok(())
}

pub(in crate::handlers) async fn reconcile(
    context: &Context,
    former_replicas_stopped: bool,
    payers: &[String],
) -> Result<v1::ReconcilePaymentsResponse, ApiError> {
    context.consensus.read_barrier().await?;
    if !former_replicas_stopped && context.read_cluster(State::needs_payment_reconciliation) {
        return Err(ApiError::Precondition(
            "stop every replica of the original cluster, or revoke its paying macaroons in LND, and confirm that".into(),
        ));
    }
    let adopted = context.stop.run_until_cancelled(Box::pin(context.sender.reconcile(payers))).await;
    let adopted = adopted.ok_or_else(|| ApiError::Unavailable("this replica is shutting down".into()))??;
    Ok(v1::ReconcilePaymentsResponse { adopted })
}

pub(super) async fn set_exclusive(
    context: &Context,
    request: v1::SetExclusiveRequest,
) -> Result<v1::SetExclusiveResponse, ApiError> {
    let node = request.pub_key.as_ref().try_into();
    let node = node.map_err(|_| ApiError::Invalid("pub_key must have 33 bytes".into()))?;
    context.consensus.read_barrier().await?;
    let set = Box::pin(context.sender.set_exclusive(node, request.exclusive));
    let adopted = context.stop.run_until_cancelled(set).await;
    let adopted = adopted.ok_or_else(|| ApiError::Unavailable("this replica is shutting down".into()))??;
    Ok(v1::SetExclusiveResponse { adopted })
}
