//! The LND-compatible API: `lnrpc.Lightning`, `lnrpc.State`, `invoicesrpc.Invoices` and `verrpc.Versioner`. An
//! application that is written for LND can use a replica without changes. Each file implements one call or a few
//! related calls.
//!
//! * Status codes and error texts match LND's (see `error`). `mux.v1` has its own.
//! * By default, an invoice is SETTLED only after its final resolution. `view` maps the cluster's states to LND's four
//!   states.
//! * A preimage is returned only after the settle decision is committed, even if the client supplied it.
//! * Outgoing payments fail (see `payments`).
//! * `relay` passes read-only calls about channels, peers and the graph on to the front nodes.
//! * `elsewhere` responds to the LND calls that a replica does not implement.

mod add;
mod balances;
mod bech32;
mod blocks;
mod by_path;
mod channel_events;
mod channels;
mod decode;
mod delete;
mod elsewhere;
mod error;
mod feed;
mod graph;
mod htlcs;
mod info;
mod invoice_stream;
mod list;
mod lookup;
mod macaroons;
mod payments;
mod relay;
mod resolution;
mod settle;
mod signatures;
mod single;
mod state;
mod stateless;
mod version;
mod view;

pub(crate) use by_path::serve_by_path;
pub(crate) use elsewhere::answer_elsewhere;
pub(super) use feed::InvoiceEventFeed;
pub(crate) use payments::serve_payments;
pub(super) use relay::Relay;

use super::RpcResult;
use super::context::{Context, deadline};
use crate::macaroon::calls;
use invoice_stream::InvoiceStream;
use mux_proto::lndapi::chainrpc::BlockEpoch;
use mux_proto::lndapi::chainrpc::chain_notifier_server::ChainNotifier;
use mux_proto::lndapi::invoicesrpc::invoices_server::Invoices;
use mux_proto::lndapi::lnrpc::lightning_server::Lightning;
use mux_proto::lndapi::lnrpc::state_server::State;
use mux_proto::lndapi::verrpc::versioner_server::Versioner;
use mux_proto::lndapi::{invoicesrpc, lnrpc, verrpc};
use state::StateStream;
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of the LND-compatible services.
#[derive(Clone)]
pub struct LndServices(pub Arc<Context>);

#[tonic::async_trait]
impl Lightning for LndServices {
    type SubscribeInvoicesStream = InvoiceStream;

    async fn get_info(&self, _: Request<lnrpc::GetInfoRequest>) -> RpcResult<lnrpc::GetInfoResponse> {
        Ok(Response::new(info::get_info(&self.0)))
    }

    async fn channel_balance(
        &self,
        _: Request<lnrpc::ChannelBalanceRequest>,
    ) -> RpcResult<lnrpc::ChannelBalanceResponse> {
        balances::channel_balance(&self.0)
    }

    async fn wallet_balance(
        &self,
        _: Request<lnrpc::WalletBalanceRequest>,
    ) -> RpcResult<lnrpc::WalletBalanceResponse> {
        // The balance is zero, because the cluster has no on-chain wallet.
        Ok(Response::new(lnrpc::WalletBalanceResponse::default()))
    }

    async fn add_invoice(&self, request: Request<lnrpc::Invoice>) -> RpcResult<lnrpc::AddInvoiceResponse> {
        add::add_invoice(&self.0, request).await
    }

    async fn list_invoices(
        &self,
        request: Request<lnrpc::ListInvoiceRequest>,
    ) -> RpcResult<lnrpc::ListInvoiceResponse> {
        list::list_invoices(&self.0, request.get_ref()).await?.decoded()
    }

    async fn lookup_invoice(&self, request: Request<lnrpc::PaymentHash>) -> RpcResult<lnrpc::Invoice> {
        lookup::lookup_invoice(&self.0, request.get_ref(), deadline(request.metadata())).await
    }

    async fn subscribe_invoices(
        &self,
        request: Request<lnrpc::InvoiceSubscription>,
    ) -> RpcResult<InvoiceStream> {
        invoice_stream::subscribe_invoices(&self.0, request.into_inner()).await
    }

    async fn delete_canceled_invoice(
        &self,
        request: Request<lnrpc::DelCanceledInvoiceReq>,
    ) -> RpcResult<lnrpc::DelCanceledInvoiceResp> {
        delete::delete_canceled_invoice(&self.0, request).await
    }

    async fn decode_pay_req(&self, request: Request<lnrpc::PayReqString>) -> RpcResult<lnrpc::PayReq> {
        let decoded = decode::decode(self.0.config.network, &request.into_inner().pay_req)?;
        Ok(Response::new(decoded))
    }

    async fn bake_macaroon(
        &self,
        request: Request<lnrpc::BakeMacaroonRequest>,
    ) -> RpcResult<lnrpc::BakeMacaroonResponse> {
        macaroons::bake_macaroon(&self.0, request).await
    }

    async fn list_macaroon_i_ds(
        &self,
        request: Request<lnrpc::ListMacaroonIDsRequest>,
    ) -> RpcResult<lnrpc::ListMacaroonIDsResponse> {
        macaroons::list_macaroon_ids(&self.0, request).await
    }

    async fn delete_macaroon_id(
        &self,
        request: Request<lnrpc::DeleteMacaroonIdRequest>,
    ) -> RpcResult<lnrpc::DeleteMacaroonIdResponse> {
        macaroons::delete_macaroon_id(&self.0, request).await
    }

    async fn list_permissions(
        &self,
        _: Request<lnrpc::ListPermissionsRequest>,
    ) -> RpcResult<lnrpc::ListPermissionsResponse> {
        Ok(Response::new(calls::list_permissions()))
    }

    async fn check_macaroon_permissions(
        &self,
        request: Request<lnrpc::CheckMacPermRequest>,
    ) -> RpcResult<lnrpc::CheckMacPermResponse> {
        macaroons::check_macaroon_permissions(&self.0, request).await
    }
}

#[tonic::async_trait]
impl State for LndServices {
    type SubscribeStateStream = StateStream;

    async fn subscribe_state(&self, _: Request<lnrpc::SubscribeStateRequest>) -> RpcResult<StateStream> {
        Ok(state::subscribe_state(&self.0))
    }

    async fn get_state(&self, _: Request<lnrpc::GetStateRequest>) -> RpcResult<lnrpc::GetStateResponse> {
        Ok(state::get_state(&self.0))
    }
}

#[tonic::async_trait]
impl Invoices for LndServices {
    type SubscribeSingleInvoiceStream = InvoiceStream;

    async fn subscribe_single_invoice(
        &self,
        request: Request<invoicesrpc::SubscribeSingleInvoiceRequest>,
    ) -> RpcResult<InvoiceStream> {
        single::subscribe_single_invoice(&self.0, &request.into_inner()).await
    }

    async fn cancel_invoice(
        &self,
        request: Request<invoicesrpc::CancelInvoiceMsg>,
    ) -> RpcResult<invoicesrpc::CancelInvoiceResp> {
        settle::cancel_invoice(&self.0, request).await
    }

    async fn add_hold_invoice(
        &self,
        request: Request<invoicesrpc::AddHoldInvoiceRequest>,
    ) -> RpcResult<invoicesrpc::AddHoldInvoiceResp> {
        add::add_hold_invoice(&self.0, request).await
    }

    async fn settle_invoice(
        &self,
        request: Request<invoicesrpc::SettleInvoiceMsg>,
    ) -> RpcResult<invoicesrpc::SettleInvoiceResp> {
        settle::settle_invoice(&self.0, request).await
    }

    async fn lookup_invoice_v2(
        &self,
        request: Request<invoicesrpc::LookupInvoiceMsg>,
    ) -> RpcResult<lnrpc::Invoice> {
        let deadline = deadline(request.metadata());
        lookup::lookup_invoice_v2(&self.0, request.into_inner(), deadline).await
    }
}

#[tonic::async_trait]
impl Versioner for LndServices {
    async fn get_version(&self, _: Request<verrpc::VersionRequest>) -> RpcResult<verrpc::Version> {
        Ok(Response::new(version::get_version()))
    }
}

#[tonic::async_trait]
impl ChainNotifier for LndServices {
    type RegisterBlockEpochNtfnStream = blocks::BlockStream;

    async fn register_block_epoch_ntfn(
        &self,
        request: Request<BlockEpoch>,
    ) -> RpcResult<blocks::BlockStream> {
        Ok(blocks::subscribe(&self.0, request.into_inner()))
    }
}
