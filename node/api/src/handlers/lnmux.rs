//! `lnmux.Service`: the API of lnmux, the single-instance predecessor, for applications that were written for it.
//!
//! Where lnmux has no equivalent, PARTIAL is reported as FAILED, and CancelInvoice cancels the HTLC set but leaves the
//! invoice payable. SettleInvoice also works with the cluster setting `auto_settle`, so an application that settles
//! every accepted set does not depend on that setting.

mod accepted;
mod decided;

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::add_invoice::InvoiceParams;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::{payment_hash, set_id};
use crate::handlers::shared::view::bytes;
use accepted::AcceptedStream;
use mux_proto::lnmux as proto;
use mux_proto::lnmux::service_server::Service;
use mux_raft::machine::Command;
use mux_raft::machine::command::CancelScope;
use muxd_access::audit;
use muxd_access::macaroon::RevocableKey;
use muxd_lightning::invoice::{self, InvoiceDescription};
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of `lnmux.Service`.
#[derive(Clone)]
pub struct LnmuxService(pub Arc<Context>);

#[tonic::async_trait]
impl Service for LnmuxService {
    type SubscribeInvoiceAcceptedStream = AcceptedStream;

    async fn get_info(&self, _: Request<proto::GetInfoRequest>) -> RpcResult<proto::GetInfoResponse> {
        let context = &self.0;
        let info = context.read_cluster(|state| proto::GetInfoResponse {
            pub_key: bytes(&context.keys.node_pubkey().0),
            network: context.config.network.name().into(),
            nodes: state
                .cluster
                .front_nodes()
                .map(|f| proto::NodeInfo { pub_key: bytes(&f.node.0) })
                .collect(),
            auto_settle: state.cluster.settings().auto_settle,
        });
        Ok(Response::new(info))
    }

    async fn add_invoice(
        &self,
        request: Request<proto::AddInvoiceRequest>,
    ) -> RpcResult<proto::AddInvoiceResponse> {
        let deadline = deadline(request.metadata());
        let caller = request.extensions().get::<RevocableKey>().copied();
        let wanted = InvoiceParams { caller, ..wanted(request.into_inner())? };
        let created = self.0.create_invoice(&wanted, deadline).await?;
        let mut preimage = bytes::Bytes::new();
        if self.0.config.return_preimage {
            // Revealing the preimage before the payment lets a node on the route steal it, so the operator must opt in.
            let own = self.0.keys.secrets().preimage(&created.hash, &created.secret);
            preimage = own.map_or_else(Default::default, |own| bytes(&own.0));
        }
        Ok(Response::new(proto::AddInvoiceResponse {
            payment_request: created.payment_request,
            preimage,
            hash: bytes(&created.hash.0),
        }))
    }

    async fn subscribe_invoice_accepted(
        &self,
        _: Request<proto::SubscribeInvoiceAcceptedRequest>,
    ) -> RpcResult<AcceptedStream> {
        accepted::subscribe(&self.0).await
    }

    async fn wait_for_invoice_final_status(
        &self,
        request: Request<proto::WaitForInvoiceFinalStatusRequest>,
    ) -> RpcResult<proto::WaitForInvoiceFinalStatusResponse> {
        decided::wait_for_final(&self.0, &request.into_inner()).await
    }

    async fn settle_invoice(
        &self,
        request: Request<proto::SettleInvoiceRequest>,
    ) -> RpcResult<proto::SettleInvoiceResponse> {
        let deadline = deadline(request.metadata());
        let request = request.into_inner();
        let (hash, set_id) = (payment_hash(&request.hash)?, set_id(&request.set_id)?);
        self.0.settle(hash, Some(set_id), None, deadline).await?;
        Ok(Response::new(proto::SettleInvoiceResponse {}))
    }

    async fn cancel_invoice(
        &self,
        request: Request<proto::CancelInvoiceRequest>,
    ) -> RpcResult<proto::CancelInvoiceResponse> {
        audit::describe(&request, |call| format!("invoice {}", hex::encode(&call.hash)));
        let deadline = deadline(request.metadata());
        let request = request.into_inner();
        let hash = payment_hash(&request.hash)?;
        let scope = CancelScope::Set(Some(set_id(&request.set_id)?));
        self.0.submit(Command::CancelInvoice { hash, scope }, fresh_request(), deadline).await?;
        Ok(Response::new(proto::CancelInvoiceResponse {}))
    }

    async fn list_invoices(
        &self,
        request: Request<proto::ListInvoicesRequest>,
    ) -> RpcResult<proto::ListInvoicesResponse> {
        decided::list(&self.0, &request.into_inner()).await
    }
}

fn wanted(request: proto::AddInvoiceRequest) -> Result<InvoiceParams, ApiError> {
    let amount_msat =
        invoice::amount_msat(request.amt_msat).map_err(|error| ApiError::Invalid(error.to_string()))?;
    let description = match (request.description.is_empty(), request.description_hash.as_ref()) {
        (_, []) => InvoiceDescription::Plain(request.description),
        (true, hash) => InvoiceDescription::Hash(
            hash.try_into().map_err(|_| ApiError::Invalid("description_hash must have 32 bytes".into()))?,
        ),
        (false, _) => {
            return Err(ApiError::Invalid("set either description or description_hash, not both".into()));
        }
    };
    let expiry_secs = u64::try_from(request.expiry_secs)
        .map_err(|_| ApiError::Invalid(format!("expiry_secs is negative: {}", request.expiry_secs)))?;
    Ok(InvoiceParams { amount_msat, description, expiry_secs, ..InvoiceParams::default() })
}
