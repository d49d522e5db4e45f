//! `Pay`: one call that is safe to repeat.
//!
//! The entry that starts a payment also binds its idempotency key, and the state machine ignores a second start with that key.
//! So whatever happened to this call's own start, the key's payment is the answer.

use super::destination::{Destination, given_amount};
use super::view;
use crate::handlers::shared::context::{Context, deadline, record_payment_hash};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::idempotency_key;
use crate::handlers::shared::payments::earlier;
use crate::handlers::shared::payments::order::order;
use crate::handlers::shared::payments::outcome::{already_sent, audit, final_state, require_own};
use crate::sharing::RunningPlace;
use mux_proto::mux::v1::{self, PayRequest};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::model::{Annotation, PayDetails, PaymentKey};
use mux_raft::machine::sending::{FailureReason, ORDER_BYTES_MAX, OutgoingPayment};
use mux_raft::types::{Msat, Scope};
use muxd_access::audit::CallRecord;
use muxd_access::macaroon::PaymentCaller;
use muxd_replica::sending::{START_WITHIN, Started, not_reconciled};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status};

const TIMEOUT_S_DEFAULT: u32 = 60;

/// How long a call without a deadline may last beyond the payment's timeout.
const WAIT_MARGIN: Duration = Duration::from_secs(35);

const NO_BUDGET: &str = "this macaroon has no budget for outgoing payments: see `muxcli budget add`, or `muxcli app set` \
                         for an application";
const NEEDS_KEY: &str = "this destination gives a new invoice each time, so a repeated call would pay twice: pass an \
                         idempotency_key";
const LOST_KEYS: &str = "the cluster was restored without its whole Raft log, so this idempotency key may have paid already: \
                         check the application's pending payments, and then run `muxcli restore accept --lost-keys`";

/// A validated call.
struct Call<'a> {
    context: &'a Arc<Context>,
    caller: PaymentCaller,
    root_key: u64,
    request: &'a PayRequest,
    details: PayDetails,
    deadline: Instant,
}

pub(super) async fn pay(
    context: &Arc<Context>,
    call: Request<PayRequest>,
) -> Result<v1::OutgoingPayment, Status> {
    let (caller, request) = (PaymentCaller::of(&call), call.get_ref());
    let root_key = caller.spending_key.ok_or_else(|| Status::permission_denied(NO_BUDGET))?;
    let destination = Destination::parse(&request.destination)?;
    let amount = destination.amount(given_amount(request)?)?;
    let annotation =
        Annotation::new(request.reference.clone(), request.metadata.clone()).map_err(ApiError::from)?;
    let key = idempotency_key(&request.idempotency_key, call.metadata())?;
    if key.is_empty() && !matches!(destination, Destination::Invoice(_)) {
        return Err(ApiError::Invalid(NEEDS_KEY.into()).into());
    }
    let key = (!key.is_empty()).then(|| payment_key(context, &key, request, amount, annotation.as_deref()));
    let own_deadline = caller.arrived + Duration::from_secs(timeout_s(request).into()) + WAIT_MARGIN;
    let deadline =
        if call.metadata().contains_key("grpc-timeout") { deadline(call.metadata()) } else { own_deadline };
    let details = PayDetails { key, annotation, recipient: None };
    let this = Call { context, caller, root_key, request, details, deadline: deadline.min(own_deadline) };
    let payment = match this.earlier_payment().await? {
        Some(earlier) => earlier,
        None => match Box::pin(this.start(destination, amount)).await {
            Ok(payment) => {
                audit(context, &Arc::new(CallRecord::of_payer(&call)), &payment);
                payment
            }
            // Another call with the key may have been faster.
            Err(error) => this.earlier_payment().await.transpose().unwrap_or(Err(error))?,
        },
    };
    record_payment_hash(&payment.hash);
    // A payee can hold the payment for hours, which must not block the application's other calls.
    RunningPlace::leave(&call);
    let ended = timeout_at(this.deadline, final_state(context, payment.clone(), true)).await;
    Ok(view::payment(context, &require_own(ended.unwrap_or(Ok(payment))?)?, &context.sender.doubts()))
}

fn timeout_s(request: &PayRequest) -> u32 {
    if request.timeout_seconds == 0 { TIMEOUT_S_DEFAULT } else { request.timeout_seconds }
}

/// Derives the stored form of a key, which must never change. Keys belong to an application's name, so that one that is
/// removed and added again cannot pay twice.
fn payment_key(
    context: &Context,
    key: &str,
    request: &PayRequest,
    amount: Msat,
    own: Option<&Annotation>,
) -> PaymentKey {
    let digest = |values: serde_json::Value| Sha256::digest(values.to_string()).into();
    let owner = context.own_application().map(|application| application.name);
    let own = own.map(|own| (&own.reference, &own.metadata));
    PaymentKey {
        id: digest(serde_json::json!([owner, key])),
        request: digest(serde_json::json!([
            request.destination.trim(),
            amount.0,
            request.fee_limit_msat,
            own
        ])),
    }
}

impl Call<'_> {
    /// Returns the payment that the call's key has started, or `None` if the key may start one.
    async fn earlier_payment(&self) -> Result<Option<OutgoingPayment>, Status> {
        let (context, Some(key)) = (self.context, self.details.key) else { return Ok(None) };
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let (is_unreconciled, may_lack_keys) =
            context.read_cluster(|state| (state.needs_payment_reconciliation(), state.restore.may_lack_keys));
        let error = match context.look_up_cluster(move |cell| cell.find_keyed_payment(&key.id)).await? {
            // The reconciliation may still find that keys are missing.
            None if is_unreconciled => not_reconciled().into(),
            None if may_lack_keys => ApiError::Precondition(LOST_KEYS.into()),
            None => return Ok(None),
            Some(payment) if payment.details.key != Some(key) => ApiError::Exists(
                "the idempotency key was already used for a payment with different parameters".into(),
            ),
            Some(payment) if self.may_see(&payment) => return Ok(Some(payment)),
            Some(_) => ApiError::Exists("the idempotency key was already used by another credential".into()),
        };
        Err(error.into())
    }

    fn may_see(&self, payment: &OutgoingPayment) -> bool {
        payment.root_key == self.root_key
            || (self.caller.may_read && payment.is_trackable_in(self.context.scope()))
    }

    async fn start(&self, destination: Destination, amount: Msat) -> Result<OutgoingPayment, Status> {
        let context = self.context;
        let (invoice, recipient) = destination.invoice(context, self.root_key, amount, self.deadline).await?;
        Box::pin(earlier::require_unsent(context, invoice.text(), &[])).await?;
        let signed = |msat: u64| i64::try_from(msat).unwrap_or(i64::MAX);
        let request = SendPaymentRequest {
            payment_request: invoice.text().to_owned(),
            amt_msat: if invoice.amount_msat.is_some() { 0 } else { signed(amount.0) },
            fee_limit_msat: signed(self.request.fee_limit_msat.unwrap_or(u64::MAX)),
            timeout_seconds: i32::try_from(timeout_s(self.request)).unwrap_or(i32::MAX),
            ..Default::default()
        };
        let is_fetched = recipient.is_some();
        let refuse = |why: &str| match &recipient {
            Some(recipient) => ApiError::Precondition(format!("{recipient} gave an unusable invoice: {why}")),
            None => ApiError::Invalid(format!("destination: {why}")),
        };
        let mut order = order(context, self.root_key, request).map_err(|why| refuse(why.message()))?;
        let added = self.details.annotation.as_deref().map_or(0, Annotation::size);
        if order.payment_request.len() + added > ORDER_BYTES_MAX {
            return Err(refuse(&format!(
                "with the reference and the metadata, it exceeds {ORDER_BYTES_MAX} bytes"
            ))
            .into());
        }
        let hash = order.hash;
        if is_fetched
            && context
                .look_up_cluster(move |cell| cell.scoped(Scope::Cluster).payment_to_follow(&hash))
                .await?
                != 0
        {
            return Err(refuse("the cluster has already sent its payment hash").into());
        }
        order.details = PayDetails { recipient, ..self.details.clone() };
        // As for LND's calls, a lookup of the hash must be able to rule out a start after this time.
        let deadline =
            self.deadline.min(if is_fetched { Instant::now() } else { self.caller.arrived } + START_WITHIN);
        match context.sender.start(order, deadline).await.map_err(ApiError::from)? {
            Started::Payment(payment) => Ok(*payment),
            // Without a record, the key stays unused, so this must not read as a failed payment.
            Started::Declined(why) if why.reason == FailureReason::Refused => {
                Err(ApiError::Precondition(why.detail).into())
            }
            Started::Declined(why) => Err(ApiError::TooMany(why.detail).into()),
            blocked @ (Started::InFlight | Started::Paid) => Err(already_sent(&blocked)),
        }
    }
}
