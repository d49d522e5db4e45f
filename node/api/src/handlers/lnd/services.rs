//! Maps each of LND's RPCs to its handler.

use super::payments::{self, each, estimate, legacy, once, routes, send, track};
use super::{
    LndServices, add, balances, blocks, channel_events, channels, decode, delete, graph, info,
    invoice_stream, list, lookup, macaroons, offers, peer_events, settle, signatures, silent, single, state,
    version,
};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use futures::Stream;
use mux_proto::chainrpc::BlockEpoch;
use mux_proto::chainrpc::chain_notifier_server::{ChainNotifier, ChainNotifierServer};
use mux_proto::invoicesrpc::invoices_server::{Invoices, InvoicesServer};
use mux_proto::lnrpc::lightning_server::{Lightning, LightningServer};
use mux_proto::lnrpc::state_server::{State, StateServer};
use mux_proto::routerrpc::router_server::{Router, RouterServer};
use mux_proto::signrpc::signer_server::{Signer, SignerServer};
use mux_proto::verrpc::versioner_server::{Versioner, VersionerServer};
use mux_proto::walletrpc::list_sweeps_response::Sweeps;
use mux_proto::walletrpc::wallet_kit_server::{WalletKit, WalletKitServer};
use mux_proto::{invoicesrpc, lnrpc, routerrpc, signrpc, verrpc, walletrpc};
use muxd_access::macaroon::calls;
use std::sync::Arc;
use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

/// Adds all of LND's services that a replica serves.
pub(crate) fn add_lnd_services(routes: Routes, context: &Arc<Context>) -> Routes {
    let services = LndServices(Arc::clone(context));
    routes
        .add_service(LightningServer::new(services.clone()))
        .add_service(WalletKitServer::new(services.clone()))
        .add_service(SignerServer::new(services.clone()))
        .add_service(RouterServer::new(services.clone()))
        .add_service(StateServer::new(services.clone()))
        .add_service(ChainNotifierServer::new(services.clone()))
        .add_service(VersionerServer::new(services.clone()))
        .add_service(InvoicesServer::new(services))
}

/// Implements a generated service with one expression for each method. The first line names the two variables.
macro_rules! service {
    ($service:ident, |$context:ident, $request:ident|
     $(fn $method:ident($in:ty) -> $out:ty = $body:expr;)*) => {
        #[tonic::async_trait]
        #[allow(unused_variables, reason = "not every method needs both")]
        impl $service for LndServices {
            $(async fn $method(&self, $request: Request<$in>) -> RpcResult<$out> {
                let $context = &self.0;
                $body
            })*
        }
    };
}

fn boxed<S, T>(response: RpcResult<S>) -> RpcResult<BoxStream<T>>
where
    S: Stream<Item = Result<T, Status>> + Send + 'static,
{
    Ok(response?.map(|stream| Box::pin(stream) as BoxStream<T>))
}

/// Responds to a call about the wallet or about forwards, of which the virtual node has neither.
fn empty<T: Default>() -> RpcResult<T> {
    Ok(Response::new(T::default()))
}

/// Returns the empty list in the requested form, because clients reject a response that has neither.
fn no_sweeps(is_verbose: bool) -> walletrpc::ListSweepsResponse {
    let sweeps = if is_verbose {
        Sweeps::TransactionDetails(Default::default())
    } else {
        Sweeps::TransactionIds(Default::default())
    };
    walletrpc::ListSweepsResponse { sweeps: Some(sweeps) }
}

service! { Lightning, |context, request|
    fn get_info(lnrpc::GetInfoRequest) -> lnrpc::GetInfoResponse = Ok(Response::new(info::get_info(context)));
    fn channel_balance(lnrpc::ChannelBalanceRequest) -> lnrpc::ChannelBalanceResponse =
        balances::channel_balance(context);
    fn wallet_balance(lnrpc::WalletBalanceRequest) -> lnrpc::WalletBalanceResponse = empty();
    fn add_invoice(lnrpc::Invoice) -> lnrpc::AddInvoiceResponse = add::add_invoice(context, request).await;
    fn lookup_invoice(lnrpc::PaymentHash) -> lnrpc::Invoice =
        lookup::lookup_invoice(context, request.get_ref(), deadline(request.metadata())).await;
    fn subscribe_invoices(lnrpc::InvoiceSubscription) -> BoxStream<lnrpc::Invoice> =
        boxed(invoice_stream::subscribe_invoices(context, request.into_inner()).await);
    fn delete_canceled_invoice(lnrpc::DelCanceledInvoiceReq) -> lnrpc::DelCanceledInvoiceResp =
        delete::delete_canceled_invoice(context, request).await;
    fn decode_pay_req(lnrpc::PayReqString) -> lnrpc::PayReq =
        Ok(Response::new(decode::decode(context.config.network, &request.get_ref().pay_req)?));
    fn bake_macaroon(lnrpc::BakeMacaroonRequest) -> lnrpc::BakeMacaroonResponse =
        macaroons::bake_macaroon(context, request).await;
    fn list_macaroon_i_ds(lnrpc::ListMacaroonIDsRequest) -> lnrpc::ListMacaroonIDsResponse =
        macaroons::list_macaroon_ids(context, request).await;
    fn delete_macaroon_id(lnrpc::DeleteMacaroonIdRequest) -> lnrpc::DeleteMacaroonIdResponse =
        macaroons::delete_macaroon_id(context, request).await;
    fn list_permissions(lnrpc::ListPermissionsRequest) -> lnrpc::ListPermissionsResponse =
        Ok(Response::new(calls::list_permissions()));
    fn check_macaroon_permissions(lnrpc::CheckMacPermRequest) -> lnrpc::CheckMacPermResponse =
        macaroons::check_macaroon_permissions(context, request).await;
    fn list_invoices(lnrpc::ListInvoiceRequest) -> lnrpc::ListInvoiceResponse =
        list::list_invoices(context, request.get_ref()).await;
    fn list_channels(lnrpc::ListChannelsRequest) -> lnrpc::ListChannelsResponse =
        channels::list_channels(context, request.into_inner()).await;
    fn pending_channels(lnrpc::PendingChannelsRequest) -> lnrpc::PendingChannelsResponse =
        channels::pending_channels(context, request.into_inner()).await;
    fn closed_channels(lnrpc::ClosedChannelsRequest) -> lnrpc::ClosedChannelsResponse =
        channels::closed_channels(context, request.into_inner()).await;
    fn subscribe_channel_events(lnrpc::ChannelEventSubscription) -> BoxStream<lnrpc::ChannelEventUpdate> =
        boxed(channel_events::subscribe(context));
    fn list_peers(lnrpc::ListPeersRequest) -> lnrpc::ListPeersResponse =
        channels::list_peers(context, request.into_inner()).await;
    fn subscribe_peer_events(lnrpc::PeerEventSubscription) -> BoxStream<lnrpc::PeerEvent> =
        boxed(peer_events::subscribe(context).await);
    fn subscribe_channel_backups(lnrpc::ChannelBackupSubscription) -> BoxStream<lnrpc::ChanBackupSnapshot> =
        boxed(silent::subscribe_channel_backups(context));
    fn subscribe_transactions(lnrpc::GetTransactionsRequest) -> BoxStream<lnrpc::Transaction> =
        boxed(silent::subscribe(context));
    fn query_routes(lnrpc::QueryRoutesRequest) -> lnrpc::QueryRoutesResponse =
        once(context, request, routes::query_routes).await;
    fn fee_report(lnrpc::FeeReportRequest) -> lnrpc::FeeReportResponse = channels::fee_report(context).await;
    fn estimate_fee(lnrpc::EstimateFeeRequest) -> lnrpc::EstimateFeeResponse =
        channels::estimate_fee(context, request.into_inner()).await;
    fn get_node_info(lnrpc::NodeInfoRequest) -> lnrpc::NodeInfo =
        graph::get_node_info(context, request.into_inner()).await;
    fn get_chan_info(lnrpc::ChanInfoRequest) -> lnrpc::ChannelEdge =
        graph::get_chan_info(context, request.into_inner()).await;
    fn get_transactions(lnrpc::GetTransactionsRequest) -> lnrpc::TransactionDetails = empty();
    fn forwarding_history(lnrpc::ForwardingHistoryRequest) -> lnrpc::ForwardingHistoryResponse = empty();
    fn sign_message(lnrpc::SignMessageRequest) -> lnrpc::SignMessageResponse =
        signatures::sign_message(context, request.get_ref());
    fn verify_message(lnrpc::VerifyMessageRequest) -> lnrpc::VerifyMessageResponse =
        signatures::verify_message(context, request.into_inner()).await;
    fn list_payments(lnrpc::ListPaymentsRequest) -> lnrpc::ListPaymentsResponse =
        Box::pin(payments::list::list_payments(context, request)).await;
    fn send_payment(Streaming<lnrpc::SendRequest>) -> BoxStream<lnrpc::SendResponse> =
        boxed(each(context, request, legacy::send_payment_sync));
    fn send_payment_sync(lnrpc::SendRequest) -> lnrpc::SendResponse =
        once(context, request, legacy::send_payment_sync).await;
    fn send_to_route(Streaming<lnrpc::SendToRouteRequest>) -> BoxStream<lnrpc::SendResponse> =
        boxed(each(context, request, legacy::send_to_route_sync));
    fn send_to_route_sync(lnrpc::SendToRouteRequest) -> lnrpc::SendResponse =
        once(context, request, legacy::send_to_route_sync).await;
}

service! { Router, |context, request|
    fn send_payment_v2(routerrpc::SendPaymentRequest) -> BoxStream<lnrpc::Payment> =
        boxed(once(context, request, send::send_payment).await);
    fn track_payment_v2(routerrpc::TrackPaymentRequest) -> BoxStream<lnrpc::Payment> =
        boxed(once(context, request, track::track_payment).await);
    fn track_payments(routerrpc::TrackPaymentsRequest) -> BoxStream<lnrpc::Payment> =
        boxed(once(context, request, track::track_payments).await);
    fn estimate_route_fee(routerrpc::RouteFeeRequest) -> routerrpc::RouteFeeResponse =
        once(context, request, estimate::estimate_route_fee).await;
    fn send_to_route_v2(routerrpc::SendToRouteRequest) -> lnrpc::HtlcAttempt =
        once(context, request, legacy::send_to_route_v2).await;
    fn send_payment(routerrpc::SendPaymentRequest) -> BoxStream<routerrpc::PaymentStatus> =
        boxed(once(context, request, legacy::send_payment).await);
    fn track_payment(routerrpc::TrackPaymentRequest) -> BoxStream<routerrpc::PaymentStatus> =
        boxed(once(context, request, legacy::track_payment).await);
    fn send_to_route(routerrpc::SendToRouteRequest) -> routerrpc::SendToRouteResponse =
        once(context, request, legacy::send_to_route).await;
}

service! { WalletKit, |context, request|
    fn list_sweeps(walletrpc::ListSweepsRequest) -> walletrpc::ListSweepsResponse =
        Ok(Response::new(no_sweeps(request.get_ref().verbose)));
}

service! { Signer, |context, request|
    fn verify_message(signrpc::VerifyMessageReq) -> signrpc::VerifyMessageResp =
        Ok(Response::new(signrpc::VerifyMessageResp { valid: signatures::verify_with_key(request.get_ref())? }));
}

service! { State, |context, request|
    fn subscribe_state(lnrpc::SubscribeStateRequest) -> BoxStream<lnrpc::SubscribeStateResponse> =
        boxed(Ok(state::subscribe_state(context)));
    fn get_state(lnrpc::GetStateRequest) -> lnrpc::GetStateResponse = Ok(state::get_state(context));
}

service! { Invoices, |context, request|
    fn subscribe_single_invoice(invoicesrpc::SubscribeSingleInvoiceRequest) -> BoxStream<lnrpc::Invoice> =
        boxed(single::subscribe_single_invoice(context, request.get_ref()).await);
    fn cancel_invoice(invoicesrpc::CancelInvoiceMsg) -> invoicesrpc::CancelInvoiceResp =
        settle::cancel_invoice(context, request).await;
    fn add_hold_invoice(invoicesrpc::AddHoldInvoiceRequest) -> invoicesrpc::AddHoldInvoiceResp =
        add::add_hold_invoice(context, request).await;
    fn settle_invoice(invoicesrpc::SettleInvoiceMsg) -> invoicesrpc::SettleInvoiceResp =
        settle::settle_invoice(context, request).await;
    fn lookup_invoice_v2(invoicesrpc::LookupInvoiceMsg) -> lnrpc::Invoice =
        lookup::lookup_invoice_v2(context, request.get_ref().clone(), deadline(request.metadata())).await;
    fn create_offer(invoicesrpc::CreateOfferRequest) -> invoicesrpc::CreateOfferResponse =
        offers::create_offer(context, request).await;
    fn decode_offer(invoicesrpc::DecodeOfferRequest) -> invoicesrpc::DecodeOfferResponse =
        offers::decode_offer(context, &request.get_ref().offer);
    fn list_offers(invoicesrpc::ListOffersRequest) -> invoicesrpc::ListOffersResponse =
        offers::list_offers(context, request.into_inner()).await;
    fn disable_offer(invoicesrpc::DisableOfferRequest) -> invoicesrpc::DisableOfferResponse =
        offers::set_disabled(context, request.map(|request| request.offer_hash), true).await;
    fn enable_offer(invoicesrpc::EnableOfferRequest) -> invoicesrpc::EnableOfferResponse =
        offers::set_disabled(context, request.map(|request| request.offer_hash), false).await;
}

service! { Versioner, |context, request|
    fn get_version(verrpc::VersionRequest) -> verrpc::Version = Ok(Response::new(version::get_version()));
}

service! { ChainNotifier, |context, request|
    fn register_block_epoch_ntfn(BlockEpoch) -> BoxStream<BlockEpoch> =
        boxed(Ok(blocks::subscribe(context, request.into_inner())));
}
