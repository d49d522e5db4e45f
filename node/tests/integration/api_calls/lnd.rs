//! Tests the LND-compatible API as LND clients call it.

use super::server::{AuthenticatedChannel, HEIGHT, NOW_MS, Server, ServerOptions, front_node, pays, soon};
use mux_proto::invoicesrpc::lookup_invoice_msg::InvoiceRef;
use mux_proto::invoicesrpc::{
    AddHoldInvoiceRequest, CancelInvoiceMsg, LookupInvoiceMsg, SettleInvoiceMsg,
    SubscribeSingleInvoiceRequest,
};
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::lnrpc::state_client::StateClient;
use mux_proto::lnrpc::{
    AddInvoiceResponse, BakeMacaroonRequest, CheckMacPermRequest, DelCanceledInvoiceReq,
    DeleteMacaroonIdRequest, GetInfoRequest, GetStateRequest, Invoice, InvoiceSubscription,
    ListInvoiceRequest, ListMacaroonIDsRequest, MacaroonPermission, PayReqString, PaymentHash, WalletState,
};
use mux_raft::machine::command::FinalOutcome;
use mux_raft::types::Preimage;
use tonic::{Code, Request, Status, Streaming};

pub(crate) const PREIMAGE: Preimage = Preimage([7; 32]);

pub(crate) fn hold(value: i64) -> AddHoldInvoiceRequest {
    let hash = PREIMAGE.payment_hash().0.to_vec().into();
    AddHoldInvoiceRequest { hash, value, memo: "held".into(), ..Default::default() }
}

pub(crate) async fn add(server: &Server, invoice: Invoice) -> Result<AddInvoiceResponse, Status> {
    Ok(server.lightning().await.add_invoice(invoice).await?.into_inner())
}

pub(crate) async fn look_up(server: &Server, hash: &[u8]) -> Result<Invoice, Status> {
    let request = PaymentHash { r_hash: hash.to_vec().into(), ..Default::default() };
    Ok(server.lightning().await.lookup_invoice(request).await?.into_inner())
}

pub(crate) async fn settle(server: &Server, preimage: &[u8]) -> Result<(), Status> {
    let request = SettleInvoiceMsg { preimage: preimage.to_vec().into() };
    server.lnd_invoices().await.settle_invoice(request).await.map(|_| ())
}

async fn cancel(server: &Server, hash: &[u8]) -> Result<(), Status> {
    let request = CancelInvoiceMsg { payment_hash: hash.to_vec().into() };
    server.lnd_invoices().await.cancel_invoice(request).await.map(|_| ())
}

fn error_of<T: std::fmt::Debug>(answer: Result<T, Status>) -> (Code, String) {
    let status = answer.unwrap_err();
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn an_invoice_is_added_looked_up_and_decoded_as_in_lnd() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let address = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080";
    let asked = Invoice {
        memo: "tea".into(),
        value: 5,
        expiry: 600,
        cltv_expiry: 60,
        fallback_addr: address.into(),
        private: true,
        ..Default::default()
    };
    let made = add(&server, asked).await.unwrap();
    assert_eq!((made.add_index, made.payment_addr.len()), (1, 32));
    let found = look_up(&server, &made.r_hash).await.unwrap();
    assert_eq!((found.memo.as_str(), found.value, found.value_msat), ("tea", 5, 5_000));
    assert_eq!((found.expiry, found.cltv_expiry, found.private), (600, 60, true));
    assert_eq!((found.fallback_addr.as_str(), found.state()), (address, InvoiceState::Open));
    assert_eq!(found.creation_date, i64::try_from(NOW_MS / 1_000).unwrap());
    assert_eq!((&found.payment_request, &found.r_hash), (&made.payment_request, &made.r_hash));
    assert_eq!(found.payment_addr, made.payment_addr);
    assert_eq!(found.route_hints[0].hop_hints[0].node_id, front_node(1).to_string());
    assert!(found.r_preimage.is_empty() && found.htlcs.is_empty());
    let by_address = LookupInvoiceMsg {
        invoice_ref: Some(InvoiceRef::PaymentAddr(made.payment_addr.clone())),
        ..Default::default()
    };
    let also = server.lnd_invoices().await.lookup_invoice_v2(by_address).await.unwrap().into_inner();
    assert_eq!(also, found);
    let request = PayReqString { pay_req: made.payment_request.clone() };
    let decoded = server.lightning().await.decode_pay_req(request).await.unwrap().into_inner();
    assert_eq!((decoded.num_satoshis, decoded.cltv_expiry, decoded.expiry), (5, 60, 600));
    assert_eq!((decoded.payment_hash, decoded.fallback_addr.as_str()), (hex::encode(&made.r_hash), address));

    server.deliver(1, 1, &made.payment_request, 5_000, 5_000);
    let decided = look_up(&server, &made.r_hash).await.unwrap();
    assert_eq!(decided.state(), InvoiceState::Accepted, "the money is not there for good");
    server.finish(1, 1, FinalOutcome::Settled);
    let paid = look_up(&server, &made.r_hash).await.unwrap();
    assert_eq!((paid.state(), paid.amt_paid_sat, paid.settle_index), (InvoiceState::Settled, 5, 1));
    assert!(pays(&paid.r_preimage, &paid.r_hash) && paid.settle_date > 0);
}

#[tokio::test]
async fn an_invoice_with_a_supplied_preimage_auto_settles_and_hides_the_preimage_until_then() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let asked = Invoice { r_preimage: PREIMAGE.0.to_vec().into(), value_msat: 2_000, ..Default::default() };
    let made = add(&server, asked.clone()).await.unwrap();
    assert_eq!(made.r_hash, PREIMAGE.payment_hash().0.to_vec());
    assert!(look_up(&server, &made.r_hash).await.unwrap().r_preimage.is_empty());
    let again = (Code::Unknown, "invoice with payment hash already exists".to_owned());
    assert_eq!(error_of(add(&server, asked).await), again);
    server.deliver(1, 1, &made.payment_request, 2_000, 2_000);
    server.finish(1, 1, FinalOutcome::Settled);
    let paid = look_up(&server, &made.r_hash).await.unwrap();
    assert_eq!((paid.state(), paid.r_preimage.as_ref()), (InvoiceState::Settled, &PREIMAGE.0[..]));
}

#[tokio::test]
async fn a_lost_part_with_an_early_expiry_does_not_hide_the_deadline() {
    let server = Server::start().await;
    let made = server.lnd_invoices().await.add_hold_invoice(hold(2)).await.unwrap().into_inner();
    let mut parts = [1, 2].map(|htlc_id| server.part(htlc_id, &made.payment_request, 1_000, 2_000)).to_vec();
    parts[1].incoming_expiry += 500;
    let deadline = parts[0].incoming_expiry - 28;
    server.run(mux_raft::machine::Command::OfferHtlcs { node: front_node(1), session: 1, offers: parts });
    server.finish(1, 1, FinalOutcome::Failed);
    let held = look_up(&server, &PREIMAGE.payment_hash().0).await.unwrap();
    let reported: Vec<_> = held.htlcs.iter().map(|htlc| htlc.expiry_height.cast_unsigned()).collect();
    assert_eq!((held.state(), reported), (InvoiceState::Accepted, vec![deadline + 12; 2]));
}

#[tokio::test]
async fn a_hold_invoice_paid_over_two_front_nodes_is_settled_with_the_preimage() {
    let server =
        Server::start_with(ServerOptions { front_nodes: 2, auto_settle: true, ..Default::default() }).await;
    let made = server.lnd_invoices().await.add_hold_invoice(hold(2)).await.unwrap().into_inner();
    let hash = PREIMAGE.payment_hash().0;
    assert_eq!(error_of(settle(&server, &PREIMAGE.0).await), (Code::Unknown, "invoice still open".into()));
    server.deliver(1, 1, &made.payment_request, 1_000, 2_000);
    server.deliver(2, 2, &made.payment_request, 1_000, 2_000);
    let held = look_up(&server, &hash).await.unwrap();
    assert_eq!((held.state(), held.amt_paid_msat, held.htlcs.len()), (InvoiceState::Accepted, 2_000, 2));
    for (number, htlc) in (1..).zip(&held.htlcs) {
        let data: serde_json::Value = serde_json::from_slice(&htlc.custom_channel_data).unwrap();
        assert_eq!(data["front_node"], front_node(number).to_string());
        assert_eq!(data["front_node_alias"], format!("n{number}"));
        assert!(htlc.accept_height > 0, "ln-service takes 0 for a broken answer");
        let blocks = data["settle_deadline_height"].as_u64().unwrap() - u64::from(HEIGHT);
        assert_eq!(data["settle_deadline_time"], NOW_MS / 1_000 + blocks * 600);
        assert_eq!(
            data["settle_deadline_height"],
            htlc.expiry_height - 12,
            "as an LND application computes it"
        );
        assert_eq!(data["incoming_expiry"], htlc.expiry_height + 16);
    }
    assert!(held.r_preimage.is_empty());
    let unknown = (Code::Unknown, "unable to locate invoice".to_owned());
    assert_eq!(error_of(settle(&server, &[8; 32]).await), unknown);
    assert_eq!(error_of(settle(&server, &[8; 31]).await).1, "invalid preimage length of 31, want 32");
    settle(&server, &PREIMAGE.0).await.unwrap();
    assert_eq!(error_of(cancel(&server, &hash).await), (Code::Unknown, "invoice already settled".into()));
    assert_eq!(look_up(&server, &hash).await.unwrap().state(), InvoiceState::Accepted);
    server.finish(1, 1, FinalOutcome::Settled);
    server.finish(2, 2, FinalOutcome::Settled);
    assert_eq!(look_up(&server, &hash).await.unwrap().state(), InvoiceState::Settled);
    settle(&server, &PREIMAGE.0).await.unwrap();
}

#[tokio::test]
async fn a_canceled_invoice_cannot_be_settled_and_can_be_deleted() {
    let server = Server::start().await;
    let made = server.lnd_invoices().await.add_hold_invoice(hold(1)).await.unwrap().into_inner();
    let hash = PREIMAGE.payment_hash().0;
    let delete = async || {
        let request = DelCanceledInvoiceReq { invoice_hash: hex::encode(hash) };
        server.lightning().await.delete_canceled_invoice(request).await.map(|done| done.into_inner().status)
    };
    assert_eq!(error_of(delete().await), (Code::Unknown, "invoice not canceled".into()));
    server.deliver(1, 1, &made.payment_request, 1_000, 1_000);
    cancel(&server, &hash).await.unwrap();
    cancel(&server, &hash).await.unwrap();
    assert_eq!(look_up(&server, &hash).await.unwrap().state(), InvoiceState::Canceled);
    assert_eq!(
        error_of(settle(&server, &PREIMAGE.0).await),
        (Code::Unknown, "invoice already canceled".into())
    );
    let text = format!("canceled invoice deleted successfully: invoice hash {}", hex::encode(hash));
    assert_eq!(delete().await.unwrap(), text);
    assert_eq!(error_of(look_up(&server, &hash).await), (Code::NotFound, "unable to locate invoice".into()));
    let page = server.lightning().await.list_invoices(ListInvoiceRequest::default()).await.unwrap();
    assert_eq!(page.into_inner().invoices, []);
    let missing = (Code::Unknown, "unable to locate invoice".to_owned());
    assert_eq!(error_of(settle(&server, &PREIMAGE.0).await), missing);
    assert_eq!(
        (error_of(delete().await), error_of(cancel(&server, &hash).await)),
        (missing.clone(), missing)
    );
}

/// An invoice with a supplied preimage settles automatically, but a hold invoice waits for the application. A request
/// for one kind must never return the other.
#[tokio::test]
async fn an_idempotency_key_never_confuses_a_hold_invoice_with_a_supplied_preimage_invoice() {
    let r_preimage = PREIMAGE.0.to_vec().into();
    let given = Invoice { value: 1, memo: "held".into(), r_preimage, ..Default::default() };
    for given_first in [true, false] {
        let server = Server::start().await;
        let (mut lightning, mut invoices) = (server.lightning().await, server.lnd_invoices().await);
        let (mut one, mut other) = (Request::new(given.clone()), Request::new(hold(1)));
        one.metadata_mut().insert("idempotency-key", "order-7".parse().unwrap());
        other.metadata_mut().insert("idempotency-key", "order-7".parse().unwrap());
        let refused = if given_first {
            lightning.add_invoice(one).await.unwrap();
            error_of(invoices.add_hold_invoice(other).await)
        } else {
            invoices.add_hold_invoice(other).await.unwrap();
            error_of(lightning.add_invoice(one).await)
        };
        assert_eq!(refused.0, Code::AlreadyExists, "{refused:?}");
    }
}

#[tokio::test]
async fn list_invoices_paginates_and_filters_as_lnd_does() {
    let server = Server::start().await;
    for value in 1..=5 {
        add(&server, Invoice { value, ..Default::default() }).await.unwrap();
    }
    let second = look_up_by_index(&server, 2).await;
    cancel(&server, &second.r_hash).await.unwrap();
    for (index_offset, num_max_invoices, reversed, pending_only, expected) in [
        (0, 0, false, false, vec![1, 2, 3, 4, 5]),
        (0, 2, false, false, vec![1, 2]),
        (2, 2, false, false, vec![3, 4]),
        (5, 2, false, false, vec![]),
        (0, 2, true, false, vec![4, 5]),
        (4, 2, true, false, vec![2, 3]),
        (1, 2, true, false, vec![]),
        (9, 2, true, false, vec![4, 5]),
        (0, 2, false, true, vec![1, 3]),
        (4, 3, true, true, vec![1, 3]),
    ] {
        let request = ListInvoiceRequest {
            index_offset,
            num_max_invoices,
            reversed,
            pending_only,
            ..Default::default()
        };
        let page = server.lightning().await.list_invoices(request).await.unwrap().into_inner();
        let indexes: Vec<_> = page.invoices.iter().map(|invoice| invoice.add_index).collect();
        assert_eq!(indexes, expected, "{request:?}");
        let ends = (expected.first().copied().unwrap_or(0), expected.last().copied().unwrap_or(0));
        assert_eq!((page.first_index_offset, page.last_index_offset), ends, "{request:?}");
    }
    let now_s = NOW_MS / 1_000;
    let dated = |creation_date_start, creation_date_end| ListInvoiceRequest {
        creation_date_start,
        creation_date_end,
        ..Default::default()
    };
    for (request, many) in [(dated(now_s, now_s + 1), 5), (dated(now_s + 1, 0), 0), (dated(0, now_s - 1), 0)]
    {
        let page = server.lightning().await.list_invoices(request).await.unwrap().into_inner();
        assert_eq!(page.invoices.len(), many, "{request:?}");
    }
    let error = server.lightning().await.list_invoices(dated(5, 5)).await;
    assert_eq!(error_of(error).1, "start date(5) must be before end date(5)");
}

async fn look_up_by_index(server: &Server, index: u64) -> Invoice {
    let request = ListInvoiceRequest { index_offset: index - 1, num_max_invoices: 1, ..Default::default() };
    server.lightning().await.list_invoices(request).await.unwrap().into_inner().invoices.remove(0)
}

/// Returns the `add_index` and state of the next message.
async fn next(stream: &mut Streaming<Invoice>) -> (u64, InvoiceState) {
    let invoice = soon(stream.message()).await.unwrap().unwrap();
    (invoice.add_index, invoice.state())
}

async fn follow(
    client: &mut LightningClient<AuthenticatedChannel>,
    add_index: u64,
    settle_index: u64,
) -> Streaming<Invoice> {
    client.subscribe_invoices(InvoiceSubscription { add_index, settle_index }).await.unwrap().into_inner()
}

#[tokio::test]
async fn subscribers_receive_added_and_settled_invoices_and_resume_from_their_indexes() {
    use InvoiceState::{Open, Settled};
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let mut client = server.lightning().await;
    let mut made = vec![add(&server, Invoice { value: 1, ..Default::default() }).await.unwrap()];
    let mut live = follow(&mut client, 0, 0).await;
    for _ in 0..2 {
        made.push(add(&server, Invoice { value: 1, ..Default::default() }).await.unwrap());
    }
    assert_eq!((next(&mut live).await, next(&mut live).await), ((2, Open), (3, Open)));
    cancel(&server, &made[1].r_hash).await.unwrap();
    for (id, at) in [(1, 2), (2, 0)] {
        server.deliver(1, id, &made[at].payment_request, 1_000, 1_000);
        server.finish(1, id, FinalOutcome::Settled);
    }
    assert_eq!((next(&mut live).await, next(&mut live).await), ((3, Settled), (1, Settled)));
    drop(live);
    let mut resumed = follow(&mut client, 1, 1).await;
    let all = [next(&mut resumed).await, next(&mut resumed).await];
    assert_eq!(all, [(3, Open), (1, Settled)], "each as it was then, and none that was cancelled");
    let error = client.subscribe_invoices(InvoiceSubscription { add_index: 1, settle_index: 9 }).await;
    assert_eq!(error_of(error).0, Code::OutOfRange);
    server.streams.cancel();
    let status = soon(resumed.message()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("add_index=3 and settle_index=2"), "{status}");
}

#[tokio::test]
async fn a_subscriber_that_resumes_with_settle_index_0_misses_no_payment() {
    use InvoiceState::{Open, Settled};
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let mut client = server.lightning().await;
    let mut seen = follow(&mut client, 0, 0).await;
    let mut pay = async |number: u64| {
        server.consensus.advance(10);
        let made = add(&server, Invoice { value: 1, ..Default::default() }).await.unwrap();
        server.deliver(1, number, &made.payment_request, 1_000, 1_000);
        server.finish(1, number, FinalOutcome::Settled);
        assert_eq!(next(&mut seen).await, (number, Open));
        assert_eq!(next(&mut seen).await, (number, Settled));
    };
    for number in 1..=5 {
        pay(number).await;
    }
    for added in 1..=5 {
        let mut resumed = follow(&mut client, added, 0).await;
        assert_eq!(next(&mut resumed).await, (added, Settled));
        for later in added + 1..=5 {
            let both = [next(&mut resumed).await, next(&mut resumed).await];
            assert_eq!(both, [(later, Open), (later, Settled)], "after {added}");
        }
    }
}

/// Wherever its stream breaks, a client can resume from the last `add_index` and `settle_index` that it saw.
#[tokio::test]
async fn a_subscriber_that_resumes_after_a_break_at_any_point_misses_no_payment() {
    use InvoiceState::Settled;
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let mut made = Vec::new();
    // `None` adds the next invoice, and `Some(n)` pays invoice `n`.
    for (id, paid) in (1..).zip([None, None, None, Some(2), None, Some(0), None, Some(4), Some(1)]) {
        server.consensus.advance(10);
        match paid {
            None => made.push(add(&server, Invoice { value: 1, ..Default::default() }).await.unwrap()),
            Some(at) => {
                let invoice: &AddInvoiceResponse = &made[at];
                server.deliver(1, id, &invoice.payment_request, 1_000, 1_000);
                server.finish(1, id, FinalOutcome::Settled);
            }
        }
    }
    let mut client = server.lightning().await;
    for breaks_after in 0..8 {
        // Initially, the client has seen only the first invoice.
        let (mut seen, mut paid) = ((1, 0), Vec::new());
        let mut stream = follow(&mut client, seen.0, seen.1).await;
        for message in 0.. {
            if message == breaks_after {
                stream = follow(&mut client, seen.0, seen.1).await;
            }
            let invoice = soon(stream.message()).await.unwrap().unwrap();
            if invoice.state() == Settled {
                seen.1 = invoice.settle_index;
                paid.push(invoice.add_index);
                if invoice.settle_index == 4 {
                    break;
                }
            } else {
                seen.0 = invoice.add_index;
            }
        }
        assert_eq!(paid, [3, 1, 5, 2], "broken after {breaks_after}");
    }
}

#[tokio::test]
async fn a_slow_or_late_subscriber_misses_no_invoice() {
    // More invoices than fit into a subscriber's queue or the shared cache.
    const MANY: u64 = 300;
    let server = Server::start().await;
    let mut client = server.lightning().await;
    let mut early = follow(&mut client, 0, 0).await;
    for _ in 0..MANY {
        client.add_invoice(Invoice::default()).await.unwrap();
    }
    let mut late = follow(&mut client, 1, 0).await;
    assert_eq!(next(&mut early).await, (1, InvoiceState::Open));
    for add_index in 2..=MANY {
        for stream in [&mut early, &mut late] {
            assert_eq!(next(stream).await, (add_index, InvoiceState::Open));
        }
    }
}

#[tokio::test]
async fn a_single_invoice_subscription_delivers_every_state_and_closes_after_settlement() {
    use InvoiceState::{Accepted, Open, Settled};
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let mut client = server.lnd_invoices().await;
    let hash = PREIMAGE.payment_hash().0.to_vec();
    let request = SubscribeSingleInvoiceRequest { r_hash: hash.into() };
    // Subscribe before the invoice exists.
    let mut early = client.subscribe_single_invoice(request.clone()).await.unwrap().into_inner();
    let made = client.add_hold_invoice(hold(1)).await.unwrap().into_inner();
    let mut late = client.subscribe_single_invoice(request).await.unwrap().into_inner();
    for stream in [&mut early, &mut late] {
        assert_eq!(next(stream).await, (1, Open));
    }
    server.deliver(1, 1, &made.payment_request, 1_000, 1_000);
    settle(&server, &PREIMAGE.0).await.unwrap();
    server.finish(1, 1, FinalOutcome::Settled);
    for stream in [&mut early, &mut late] {
        assert_eq!((next(stream).await, next(stream).await), ((1, Accepted), (1, Settled)));
        assert!(soon(stream.message()).await.unwrap().is_none(), "it is over");
    }
}

#[tokio::test]
async fn an_idempotency_key_is_refused_if_any_field_of_the_request_differs() {
    let server = Server::start().await;
    let with_key = |invoice: &Invoice| {
        let mut request = Request::new(invoice.clone());
        request.metadata_mut().insert("idempotency-key", "order-7".parse().unwrap());
        request
    };
    let mut client = server.lightning().await;
    let asked = Invoice { value: 5, memo: "tea".into(), expiry: 600, ..Default::default() };
    let first = client.add_invoice(with_key(&asked)).await.unwrap().into_inner();
    let again = client.add_invoice(with_key(&asked)).await.unwrap().into_inner();
    assert_eq!(first, again);
    let address = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080";
    for other in [
        Invoice { value: 6, ..asked.clone() },
        Invoice { memo: "coffee".into(), ..asked.clone() },
        Invoice { expiry: 601, ..asked.clone() },
        Invoice { cltv_expiry: 99, ..asked.clone() },
        Invoice { fallback_addr: address.into(), ..asked.clone() },
        Invoice { description_hash: vec![1; 32].into(), ..asked.clone() },
        Invoice { r_preimage: PREIMAGE.0.to_vec().into(), ..asked.clone() },
    ] {
        assert_eq!(error_of(client.add_invoice(with_key(&other)).await).0, Code::AlreadyExists, "{other:?}");
    }
}

#[tokio::test]
async fn node_only_calls_fail_with_unimplemented_and_name_the_front_nodes() {
    let server = Server::start_with(ServerOptions { front_nodes: 2, ..Default::default() }).await;
    for path in ["/lnrpc.Lightning/OpenChannel", "/chainrpc.ChainKit/GetBlock"] {
        let mut client = tonic::client::Grpc::new(server.link().await);
        client.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<GetInfoRequest, GetInfoRequest>::default();
        let call = client.unary(Request::new(GetInfoRequest {}), path.parse().unwrap(), codec.clone());
        let (code, text) = error_of(call.await);
        assert_eq!(code, Code::Unimplemented);
        assert!(text.contains("front nodes (n1, n2)"), "{text}");
        let mut stranger = tonic::client::Grpc::new(server.channel().await);
        stranger.ready().await.unwrap();
        let call = stranger.unary(Request::new(GetInfoRequest {}), path.parse().unwrap(), codec);
        assert_eq!(error_of(call.await), (Code::Unknown, "expected 1 macaroon, got 0".into()));
    }
}

#[tokio::test]
async fn get_info_and_get_state_describe_the_virtual_node() {
    let server = Server::start().await;
    let info = server.lightning().await.get_info(GetInfoRequest {}).await.unwrap().into_inner();
    assert_eq!(info.identity_pubkey, server.keys.node_pubkey().to_string());
    assert_eq!((info.block_height, info.synced_to_chain), (HEIGHT, true));
    assert_eq!((info.chains[0].network.as_str(), info.block_hash.len()), ("regtest", 64));
    // The state service works without a macaroon.
    let mut state = StateClient::new(server.channel().await);
    let state = state.get_state(GetStateRequest {}).await.unwrap().into_inner();
    assert_eq!(state.state(), WalletState::ServerActive);
}

#[tokio::test]
async fn macaroons_are_baked_listed_and_revoked_through_the_lnd_api() {
    let server = Server::start().await;
    let mut client = server.lightning().await;
    let permission =
        |entity: &str, action: &str| MacaroonPermission { entity: entity.into(), action: action.into() };
    let bake = BakeMacaroonRequest {
        permissions: vec![permission("invoices", "read")],
        root_key_id: 700,
        ..Default::default()
    };
    let baked = client.bake_macaroon(bake.clone()).await.unwrap().into_inner().macaroon;
    let check = CheckMacPermRequest {
        macaroon: hex::decode(&baked).unwrap().into(),
        permissions: vec![permission("invoices", "read")],
        ..Default::default()
    };
    assert!(client.check_macaroon_permissions(check.clone()).await.unwrap().into_inner().valid);
    let ids = async |client: &mut LightningClient<AuthenticatedChannel>| {
        client.list_macaroon_i_ds(ListMacaroonIDsRequest {}).await.unwrap().into_inner().root_key_ids
    };
    assert!(ids(&mut client).await.contains(&700));
    let delete = DeleteMacaroonIdRequest { root_key_id: 700 };
    assert!(client.delete_macaroon_id(delete).await.unwrap().into_inner().deleted);
    assert!(!ids(&mut client).await.contains(&700));
    assert!(client.check_macaroon_permissions(check).await.is_err());
    assert_eq!(error_of(client.bake_macaroon(bake).await).0, Code::FailedPrecondition);
}
