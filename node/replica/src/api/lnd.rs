//! The LND-compatible API: `lnrpc.Lightning`, `lnrpc.State`, `invoicesrpc.Invoices` and `verrpc.Versioner`. An
//! application that is written for LND can use a replica without changes. Each file implements one call or a few
//! related calls.
//!
//! * Status codes and error texts match LND's (see `error`). `mux.v1` has its own.
//! * By default, an invoice is SETTLED only after its final resolution. `view` maps the cluster's states to LND's four
//!   states.
//! * A preimage is returned only after the settle decision is committed, even if the client supplied it.
//! * Outgoing payments fail (see `payments`).
//! * `elsewhere` responds to the LND calls that a replica does not implement.

mod add;
mod balances;
mod decode;
mod delete;
mod elsewhere;
mod error;
mod feed;
mod info;
mod invoice_stream;
mod list;
mod lookup;
mod macaroons;
mod payments;
mod resolution;
mod settle;
mod single;
mod state;
mod version;
mod view;

pub(crate) use elsewhere::answer_elsewhere;
pub(super) use feed::Feed;
pub(crate) use payments::fail_payments;

use super::context::{Context, deadline};
use crate::macaroon::calls;
use invoice_stream::InvoiceStream;
use mux_proto::lndapi::invoicesrpc::invoices_server::Invoices;
use mux_proto::lndapi::lnrpc::lightning_server::Lightning;
use mux_proto::lndapi::lnrpc::state_server::State;
use mux_proto::lndapi::verrpc::versioner_server::Versioner;
use mux_proto::lndapi::{invoicesrpc, lnrpc, verrpc};
use state::StateStream;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The implementation of the LND-compatible services.
#[derive(Clone)]
pub struct LndServices(pub Arc<Context>);

#[tonic::async_trait]
impl Lightning for LndServices {
    type SubscribeInvoicesStream = InvoiceStream;

    async fn get_info(
        &self,
        _request: Request<lnrpc::GetInfoRequest>,
    ) -> Result<Response<lnrpc::GetInfoResponse>, Status> {
        Ok(Response::new(info::get_info(&self.0)))
    }

    async fn channel_balance(
        &self,
        _request: Request<lnrpc::ChannelBalanceRequest>,
    ) -> Result<Response<lnrpc::ChannelBalanceResponse>, Status> {
        balances::channel_balance(&self.0)
    }

    async fn wallet_balance(
        &self,
        _request: Request<lnrpc::WalletBalanceRequest>,
    ) -> Result<Response<lnrpc::WalletBalanceResponse>, Status> {
        Ok(Response::new(balances::wallet_balance()))
    }

    async fn add_invoice(
        &self,
        request: Request<lnrpc::Invoice>,
    ) -> Result<Response<lnrpc::AddInvoiceResponse>, Status> {
        add::add_invoice(&self.0, request).await
    }

    async fn list_invoices(
        &self,
        request: Request<lnrpc::ListInvoiceRequest>,
    ) -> Result<Response<lnrpc::ListInvoiceResponse>, Status> {
        list::list_invoices(&self.0, request.into_inner()).await
    }

    async fn lookup_invoice(
        &self,
        request: Request<lnrpc::PaymentHash>,
    ) -> Result<Response<lnrpc::Invoice>, Status> {
        lookup::lookup_invoice(&self.0, request.get_ref(), deadline(request.metadata())).await
    }

    async fn subscribe_invoices(
        &self,
        request: Request<lnrpc::InvoiceSubscription>,
    ) -> Result<Response<InvoiceStream>, Status> {
        invoice_stream::subscribe_invoices(&self.0, request.into_inner()).await
    }

    async fn delete_canceled_invoice(
        &self,
        request: Request<lnrpc::DelCanceledInvoiceReq>,
    ) -> Result<Response<lnrpc::DelCanceledInvoiceResp>, Status> {
        delete::delete_canceled_invoice(&self.0, request).await
    }

    async fn decode_pay_req(
        &self,
        request: Request<lnrpc::PayReqString>,
    ) -> Result<Response<lnrpc::PayReq>, Status> {
        let decoded = decode::decode(self.0.config.network, &request.into_inner().pay_req)?;
        Ok(Response::new(decoded))
    }

    async fn bake_macaroon(
        &self,
        request: Request<lnrpc::BakeMacaroonRequest>,
    ) -> Result<Response<lnrpc::BakeMacaroonResponse>, Status> {
        macaroons::bake_macaroon(&self.0, request).await
    }

    async fn list_macaroon_i_ds(
        &self,
        _request: Request<lnrpc::ListMacaroonIDsRequest>,
    ) -> Result<Response<lnrpc::ListMacaroonIDsResponse>, Status> {
        macaroons::list_macaroon_ids(&self.0).await
    }

    async fn delete_macaroon_id(
        &self,
        request: Request<lnrpc::DeleteMacaroonIdRequest>,
    ) -> Result<Response<lnrpc::DeleteMacaroonIdResponse>, Status> {
        macaroons::delete_macaroon_id(&self.0, request).await
    }

    async fn list_permissions(
        &self,
        _request: Request<lnrpc::ListPermissionsRequest>,
    ) -> Result<Response<lnrpc::ListPermissionsResponse>, Status> {
        Ok(Response::new(calls::list_permissions()))
    }

    async fn check_macaroon_permissions(
        &self,
        request: Request<lnrpc::CheckMacPermRequest>,
    ) -> Result<Response<lnrpc::CheckMacPermResponse>, Status> {
        macaroons::check_macaroon_permissions(&self.0, request).await
    }
}

#[tonic::async_trait]
impl State for LndServices {
    type SubscribeStateStream = StateStream;

    async fn subscribe_state(
        &self,
        _request: Request<lnrpc::SubscribeStateRequest>,
    ) -> Result<Response<StateStream>, Status> {
        Ok(state::subscribe_state(&self.0))
    }

    async fn get_state(
        &self,
        _request: Request<lnrpc::GetStateRequest>,
    ) -> Result<Response<lnrpc::GetStateResponse>, Status> {
        Ok(state::get_state(&self.0))
    }
}

#[tonic::async_trait]
impl Invoices for LndServices {
    type SubscribeSingleInvoiceStream = InvoiceStream;

    async fn subscribe_single_invoice(
        &self,
        request: Request<invoicesrpc::SubscribeSingleInvoiceRequest>,
    ) -> Result<Response<InvoiceStream>, Status> {
        single::subscribe_single_invoice(&self.0, &request.into_inner()).await
    }

    async fn cancel_invoice(
        &self,
        request: Request<invoicesrpc::CancelInvoiceMsg>,
    ) -> Result<Response<invoicesrpc::CancelInvoiceResp>, Status> {
        settle::cancel_invoice(&self.0, request).await
    }

    async fn add_hold_invoice(
        &self,
        request: Request<invoicesrpc::AddHoldInvoiceRequest>,
    ) -> Result<Response<invoicesrpc::AddHoldInvoiceResp>, Status> {
        add::add_hold_invoice(&self.0, request).await
    }

    async fn settle_invoice(
        &self,
        request: Request<invoicesrpc::SettleInvoiceMsg>,
    ) -> Result<Response<invoicesrpc::SettleInvoiceResp>, Status> {
        settle::settle_invoice(&self.0, request).await
    }

    async fn lookup_invoice_v2(
        &self,
        request: Request<invoicesrpc::LookupInvoiceMsg>,
    ) -> Result<Response<lnrpc::Invoice>, Status> {
        let deadline = deadline(request.metadata());
        lookup::lookup_invoice_v2(&self.0, request.into_inner(), deadline).await
    }
}

#[tonic::async_trait]
impl Versioner for LndServices {
    async fn get_version(
        &self,
        _request: Request<verrpc::VersionRequest>,
    ) -> Result<Response<verrpc::Version>, Status> {
        Ok(Response::new(version::get_version()))
    }
}
