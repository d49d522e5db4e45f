//! `mux.v1.SendingService`: outgoing payments, their budgets, their history and their administration.

mod admin;
mod destination;
mod history;
mod pay;
mod view;

pub(super) use admin::{budget_limits, reconcile, require_budget_admin};
pub(super) use history::{require_complete, scan, views};
pub(super) use view::budget;

use super::audit_detail::AuditDetail as _;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use futures::stream::BoxStream;
use mux_proto::mux::v1::paying_node_service_server::PayingNodeService;
use mux_proto::mux::v1::resolve_payment_request::Outcome as Requested;
use mux_proto::mux::v1::sending_service_server::SendingService;
use mux_proto::mux::v1::*;
use muxd_access::audit;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The implementation of `mux.v1.SendingService` and `mux.v1.PayingNodeService`.
pub(crate) struct SendingApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl SendingService for SendingApi {
    type SubscribePaymentEventsStream = BoxStream<'static, Result<PaymentEvent, Status>>;

    async fn pay(&self, request: Request<PayRequest>) -> RpcResult<OutgoingPayment> {
        Box::pin(pay::pay(&self.0, request)).await.map(Response::new)
    }

    async fn get_sending_status(
        &self,
        _: Request<GetSendingStatusRequest>,
    ) -> RpcResult<GetSendingStatusResponse> {
        Ok(Response::new(view::status(&self.0)))
    }

    async fn list_outgoing_payments(
        &self,
        request: Request<ListOutgoingPaymentsRequest>,
    ) -> RpcResult<ListOutgoingPaymentsResponse> {
        Ok(Response::new(history::list(&self.0, request.into_inner()).await?))
    }

    async fn get_outgoing_payment(
        &self,
        request: Request<GetOutgoingPaymentRequest>,
    ) -> RpcResult<OutgoingPayment> {
        let payment = history::find(&self.0, &request.get_ref().hash).await?;
        Ok(Response::new(view::payment(&self.0, &payment, &self.0.sender.doubts())))
    }

    async fn subscribe_payment_events(
        &self,
        request: Request<SubscribePaymentEventsRequest>,
    ) -> RpcResult<Self::SubscribePaymentEventsStream> {
        history::subscribe(&self.0, request.into_inner()).await
    }

    async fn set_budget(&self, request: Request<SetBudgetRequest>) -> RpcResult<Budget> {
        audit::describe(&request, |set| {
            format!("root key {}: {}", set.root_key_id, set.limits.unwrap_or_default().detail())
        });
        require_budget_admin(&request)?;
        Ok(Response::new(admin::set_budget(&self.0, request).await?))
    }

    async fn bake_spending_macaroon(
        &self,
        request: Request<BakeSpendingMacaroonRequest>,
    ) -> RpcResult<BakeSpendingMacaroonResponse> {
        audit::describe(&request, |bake| format!("root key {}", bake.root_key_id));
        require_budget_admin(&request)?;
        Ok(Response::new(admin::bake(&self.0, request.get_ref().root_key_id).await?))
    }

    async fn resolve_payment(&self, request: Request<ResolvePaymentRequest>) -> RpcResult<OutgoingPayment> {
        audit::describe(&request, |resolve| {
            let is_paid =
                matches!(resolve.outcome, Some(Requested::Preimage(_) | Requested::PartlySettled(_)));
            format!(
                "payment {}: {}",
                hex::encode(&resolve.hash),
                if is_paid { "succeeded" } else { "failed" }
            )
        });
        require_budget_admin(&request)?;
        Ok(Response::new(admin::resolve(&self.0, request).await?))
    }

    async fn reconcile_payments(
        &self,
        request: Request<ReconcilePaymentsRequest>,
    ) -> RpcResult<ReconcilePaymentsResponse> {
        require_budget_admin(&request)?;
        let is_stopped = request.into_inner().former_replicas_stopped;
        Ok(Response::new(reconcile(&self.0, is_stopped, &[]).await?))
    }
}

#[tonic::async_trait]
impl PayingNodeService for SendingApi {
    async fn set_exclusive(&self, request: Request<SetExclusiveRequest>) -> RpcResult<SetExclusiveResponse> {
        audit::describe(&request, |set| {
            format!("front node {}: {}", hex::encode(&set.pub_key), set.exclusive)
        });
        require_budget_admin(&request)?;
        Ok(Response::new(admin::set_exclusive(&self.0, request.into_inner()).await?))
    }
}
