//! Stub services whose responses depend only on the request. The same stubs ran behind LND's gateway when its responses
//! were recorded.

use futures::stream::{self, BoxStream, StreamExt as _};
use mux_proto::invoicesrpc::invoices_server::{Invoices, InvoicesServer};
use mux_proto::invoicesrpc::{
    AddHoldInvoiceRequest, AddHoldInvoiceResp, CancelInvoiceMsg, CancelInvoiceResp, LookupInvoiceMsg,
    SettleInvoiceMsg, SettleInvoiceResp, SubscribeSingleInvoiceRequest, lookup_invoice_msg::InvoiceRef,
};
use mux_proto::lnrpc::lightning_server::{Lightning, LightningServer};
use mux_proto::lnrpc::state_server::{State, StateServer};
use mux_proto::lnrpc::*;
use std::collections::HashMap;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;
type Stream<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Clone, Copy)]
pub(super) struct StubServices;

pub(super) fn routes() -> Routes {
    Routes::new(LightningServer::new(StubServices))
        .add_service(StateServer::new(StubServices))
        .add_service(InvoicesServer::new(StubServices))
}

fn answer<T>(message: T) -> RpcResult<T> {
    Ok(Response::new(message))
}

fn several<T: Send + 'static>(messages: Vec<Result<T, Status>>) -> RpcResult<Stream<T>> {
    answer(stream::iter(messages).boxed())
}

fn invoice(memo: &str) -> Invoice {
    let hint = HopHint { node_id: "02".into(), chan_id: 12_345_678_901_234_567_890, ..HopHint::default() };
    let htlc = InvoiceHtlc {
        chan_id: 1,
        state: InvoiceHtlcState::Settled as i32,
        custom_records: HashMap::from([(5_482_373_484, vec![1, 2].into())]),
        ..InvoiceHtlc::default()
    };
    Invoice {
        memo: memo.into(),
        r_hash: vec![0xfb, 0xff, 0xfe].into(),
        state: invoice::InvoiceState::Accepted as i32,
        value_msat: 1_000,
        route_hints: vec![RouteHint { hop_hints: vec![hint] }],
        htlcs: vec![htlc],
        blinded_path_config: Some(BlindedPathConfig { num_hops: Some(0), ..BlindedPathConfig::default() }),
        ..Invoice::default()
    }
}

#[tonic::async_trait]
impl Lightning for StubServices {
    async fn get_info(&self, request: Request<GetInfoRequest>) -> RpcResult<GetInfoResponse> {
        let mut seen: Vec<String> = ["macaroon", "other", "idempotency-key"]
            .iter()
            .filter_map(|name| Some(format!("{name}={}", request.metadata().get(*name)?.to_str().ok()?)))
            .collect();
        seen.sort();
        let feature = |name: &str, is_known| Feature { name: name.into(), is_known, ..Feature::default() };
        let features = [(17, feature("mpp", true)), (9, feature("tlv", false)), (100, Feature::default())];
        #[allow(deprecated)]
        answer(GetInfoResponse {
            version: seen.join(";"),
            identity_pubkey: "02ab".into(),
            alias: "a<b>&\"c\"\\/\u{2028}\u{e9}\u{1}\u{7f}\n".into(),
            block_height: 7,
            best_header_timestamp: -1,
            chains: vec![Chain { chain: "bitcoin".into(), network: "regtest".into() }],
            uris: vec!["x".into(), "y".into()],
            features: features.into_iter().collect(),
            ..GetInfoResponse::default()
        })
    }

    async fn channel_balance(&self, _: Request<ChannelBalanceRequest>) -> RpcResult<ChannelBalanceResponse> {
        let local_balance = Some(Amount { sat: 1, msat: u64::MAX });
        answer(ChannelBalanceResponse { local_balance, ..ChannelBalanceResponse::default() })
    }

    async fn wallet_balance(
        &self,
        request: Request<WalletBalanceRequest>,
    ) -> RpcResult<WalletBalanceResponse> {
        let request = request.into_inner();
        answer(WalletBalanceResponse {
            confirmed_balance: request.min_confs.into(),
            account_balance: HashMap::from([(request.account, WalletAccountBalance::default())]),
            ..WalletBalanceResponse::default()
        })
    }

    async fn add_invoice(&self, request: Request<Invoice>) -> RpcResult<AddInvoiceResponse> {
        let asked = request.into_inner();
        if let Some(code) = asked.memo.strip_prefix("fail ").and_then(|code| code.parse().ok()) {
            return Err(Status::new(Code::from_i32(code), format!("told to {}", asked.memo)));
        }
        let said = format!(
            "{},{},{},{},{},{},{}",
            asked.memo,
            asked.value,
            asked.expiry,
            asked.private,
            asked.state,
            asked.cltv_expiry,
            asked.route_hints.len()
        );
        answer(AddInvoiceResponse {
            r_hash: asked.r_hash,
            payment_request: said,
            add_index: asked.add_index,
            payment_addr: asked.r_preimage,
        })
    }

    async fn list_invoices(&self, request: Request<ListInvoiceRequest>) -> RpcResult<ListInvoiceResponse> {
        let asked = request.into_inner();
        answer(ListInvoiceResponse {
            invoices: vec![invoice(&format!("{} {}", asked.pending_only, asked.reversed))],
            last_index_offset: asked.index_offset,
            first_index_offset: asked.num_max_invoices,
        })
    }

    async fn lookup_invoice(&self, request: Request<PaymentHash>) -> RpcResult<Invoice> {
        let asked = request.into_inner();
        #[allow(deprecated)]
        let memo = asked.r_hash_str;
        if memo == "00" {
            return Err(Status::not_found("unable to locate invoice"));
        }
        answer(Invoice { memo, r_hash: asked.r_hash, ..Invoice::default() })
    }

    async fn subscribe_invoices(&self, request: Request<InvoiceSubscription>) -> RpcResult<Stream<Invoice>> {
        let asked = request.into_inner();
        if asked.add_index == 9 {
            return Err(Status::unavailable("not at once"));
        }
        if asked.add_index == 10 {
            return answer(stream::pending().boxed());
        }
        let mut all = vec![Ok(invoice("<a&b>"))];
        if asked.settle_index == 9 {
            all.push(Err(Status::aborted("gone <1>")));
        }
        several(all)
    }

    async fn delete_canceled_invoice(
        &self,
        request: Request<DelCanceledInvoiceReq>,
    ) -> RpcResult<DelCanceledInvoiceResp> {
        answer(DelCanceledInvoiceResp { status: request.into_inner().invoice_hash })
    }

    async fn decode_pay_req(&self, request: Request<PayReqString>) -> RpcResult<PayReq> {
        answer(PayReq { description: request.into_inner().pay_req, ..PayReq::default() })
    }

    async fn bake_macaroon(&self, request: Request<BakeMacaroonRequest>) -> RpcResult<BakeMacaroonResponse> {
        let asked = request.into_inner();
        answer(BakeMacaroonResponse {
            macaroon: format!("{} {}", asked.permissions.len(), asked.root_key_id),
        })
    }

    async fn list_macaroon_i_ds(
        &self,
        _: Request<ListMacaroonIDsRequest>,
    ) -> RpcResult<ListMacaroonIDsResponse> {
        answer(ListMacaroonIDsResponse { root_key_ids: vec![0, 1] })
    }

    async fn delete_macaroon_id(
        &self,
        request: Request<DeleteMacaroonIdRequest>,
    ) -> RpcResult<DeleteMacaroonIdResponse> {
        answer(DeleteMacaroonIdResponse { deleted: request.into_inner().root_key_id == 16 })
    }

    async fn list_permissions(
        &self,
        _: Request<ListPermissionsRequest>,
    ) -> RpcResult<ListPermissionsResponse> {
        let read = MacaroonPermission { entity: "info".into(), action: "read".into() };
        let list = |permissions| MacaroonPermissionList { permissions };
        let all = [("/b".to_owned(), list(vec![read])), ("/a".to_owned(), list(vec![]))];
        answer(ListPermissionsResponse { method_permissions: all.into_iter().collect() })
    }

    async fn check_macaroon_permissions(
        &self,
        request: Request<CheckMacPermRequest>,
    ) -> RpcResult<CheckMacPermResponse> {
        answer(CheckMacPermResponse { valid: request.into_inner().full_method == "x" })
    }
}

#[tonic::async_trait]
impl State for StubServices {
    async fn subscribe_state(
        &self,
        _: Request<SubscribeStateRequest>,
    ) -> RpcResult<Stream<SubscribeStateResponse>> {
        let states = [WalletState::RpcActive as i32, 77];
        several(states.map(|state| Ok(SubscribeStateResponse { state })).into())
    }

    async fn get_state(&self, _: Request<GetStateRequest>) -> RpcResult<GetStateResponse> {
        answer(GetStateResponse { state: WalletState::ServerActive as i32 })
    }
}

#[tonic::async_trait]
impl Invoices for StubServices {
    async fn subscribe_single_invoice(
        &self,
        request: Request<SubscribeSingleInvoiceRequest>,
    ) -> RpcResult<Stream<Invoice>> {
        several(vec![Ok(Invoice { r_hash: request.into_inner().r_hash, ..Invoice::default() })])
    }

    async fn cancel_invoice(&self, request: Request<CancelInvoiceMsg>) -> RpcResult<CancelInvoiceResp> {
        Err(Status::failed_precondition(hex::encode(request.into_inner().payment_hash)))
    }

    async fn add_hold_invoice(
        &self,
        request: Request<AddHoldInvoiceRequest>,
    ) -> RpcResult<AddHoldInvoiceResp> {
        answer(AddHoldInvoiceResp {
            payment_addr: request.into_inner().hash,
            ..AddHoldInvoiceResp::default()
        })
    }

    async fn settle_invoice(&self, _: Request<SettleInvoiceMsg>) -> RpcResult<SettleInvoiceResp> {
        answer(SettleInvoiceResp {})
    }

    async fn lookup_invoice_v2(&self, request: Request<LookupInvoiceMsg>) -> RpcResult<Invoice> {
        let asked = request.into_inner();
        let modifier = asked.lookup_modifier().as_str_name();
        let (name, r_hash, payment_addr) = match asked.invoice_ref {
            Some(InvoiceRef::PaymentHash(hash)) => ("PaymentHash", hash, Default::default()),
            Some(InvoiceRef::PaymentAddr(address)) => ("PaymentAddr", Default::default(), address),
            Some(InvoiceRef::SetId(_)) => ("SetId", Default::default(), Default::default()),
            None => ("nothing", Default::default(), Default::default()),
        };
        answer(Invoice { memo: format!("{name} {modifier}"), r_hash, payment_addr, ..Invoice::default() })
    }
}
