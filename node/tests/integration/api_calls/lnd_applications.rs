//! Tests the requests with which particular applications use the LND-compatible API.

use super::lnd::{PREIMAGE, add, hold};
use super::server::{NOW_MS, Server, ServerOptions, front_node, soon};
use http_body_util::BodyExt as _;
use mux_proto::invoicesrpc::LookupInvoiceMsg;
use mux_proto::invoicesrpc::lookup_invoice_msg::InvoiceRef;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::{Invoice, InvoiceHtlcState, InvoiceSubscription, ListInvoiceRequest};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::Command;
use mux_raft::machine::command::{FinalOutcome, NewInvoice};
use mux_raft::machine::model::parts::CustomRecords;
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms};
use mux_raft::types::{Msat, PaymentHash, PaymentSecret};
use tonic::{Code, Request, Status, Streaming};
use tower::ServiceExt as _;

/// Stores invoices without payment requests, which is much faster than signing them.
fn store_blank_invoices(server: &Server, count: u32) {
    let (kind, expires_at_ms) = (InvoiceKind::Stored, NOW_MS + 3_600_000);
    let terms = InvoiceTerms { kind, amount_msat: Msat(1), expires_at_ms, min_final_cltv: 80, key_epoch: 0 };
    for _ in 0..count {
        server.run(Command::AddInvoice(Box::new(NewInvoice {
            hash: PaymentHash(rand::random()),
            secret: PaymentSecret([1; 32]),
            terms,
            payment_request: String::new(),
            description: String::new(),
            description_hash: None,
        })));
    }
}

#[tokio::test]
async fn lndhub_subscribes_with_the_highest_add_index_and_receives_new_payments() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    server.add_and_pay().await;
    server.finish(1, 1, FinalOutcome::Settled);
    let request = InvoiceSubscription { add_index: u64::MAX, settle_index: 0 };
    let mut stream = server.lightning().await.subscribe_invoices(request).await.unwrap().into_inner();
    let made = add(&server, Invoice { value: 1, ..Default::default() }).await.unwrap();
    server.deliver(1, 2, &made.payment_request, 1_000, 1_000);
    server.finish(1, 2, FinalOutcome::Settled);
    let first = soon(stream.message()).await.unwrap().unwrap();
    assert_eq!((first.state(), first.r_hash), (InvoiceState::Settled, made.r_hash));
}

/// Opens a stream with an empty request. The generated client has only the released methods.
async fn subscribe(server: &Server, path: &str) -> Result<Streaming<()>, Status> {
    let mut client = tonic::client::Grpc::new(server.link().await);
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    Ok(client.server_streaming(Request::new(()), path.parse().unwrap(), codec).await?.into_inner())
}

#[tokio::test]
async fn subscriptions_to_peers_and_transactions_stay_open_until_the_replica_stops() {
    let server = Server::start().await;
    let peers = subscribe(&server, "/lnrpc.Lightning/SubscribePeerEvents").await.unwrap();
    let transactions = subscribe(&server, "/lnrpc.Lightning/SubscribeTransactions").await.unwrap();
    server.add_and_pay().await;
    server.streams.cancel();
    for mut stream in [peers, transactions] {
        let end = soon(stream.message()).await.unwrap_err();
        assert!(end.code() == Code::Unavailable && end.message().contains("shutting down"), "{end}");
    }
}

#[tokio::test]
async fn an_operators_calls_about_channel_backups_and_mission_control_are_refused_with_their_cause() {
    let server = Server::start().await;
    for (path, cause) in [
        ("/lnrpc.Lightning/SubscribeChannelBackups", "each front node has its own channel backup"),
        ("/routerrpc.Router/ResetMissionControl", "mission control belongs to the paying nodes"),
    ] {
        let refusal = subscribe(&server, path).await.unwrap_err();
        assert!(refusal.code() == Code::Unimplemented && refusal.message().contains(cause), "{refusal}");
    }
}

#[tokio::test]
async fn a_query_for_routes_over_rest_is_read_from_the_path_the_query_and_the_body() {
    let (server, payee) = (Server::start().await, front_node(9));
    let macaroon = hex::encode(std::fs::read(&server.files.lnd_macaroons[0]).unwrap());
    // A valid request gets as far as the paying nodes, of which this cluster has none.
    for (method, path, body, expected) in [
        ("GET", format!("{payee}/5?time_pref=0.9"), "", "sending is off"),
        ("GET", format!("{payee}/5?outgoing_chan_ids=7"), "", "cannot restrict a route by outgoing_chan_ids"),
        ("GET", format!("{payee}/0"), "", "amount must be greater than 0"),
        ("GET", "alice/5".to_owned(), "", "pub_key must be"),
        ("POST", format!("{payee}/5"), r#"{"route_hints":[]}"#, "sending is off"),
        (
            "POST",
            format!("{payee}/5"),
            r#"{"ignored_pairs":[{}]}"#,
            "cannot restrict a route by ignored_pairs",
        ),
    ] {
        let request = http::Request::builder().method(method).uri(format!("/v1/graph/routes/{path}"));
        let request = request.header("grpc-metadata-macaroon", macaroon.as_str());
        let request = request.body(tonic::body::Body::new(body.to_owned())).unwrap();
        let response = server.channel().await.oneshot(request).await.unwrap();
        let text = soon(response.into_body().collect()).await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&text).contains(expected), "{method} {path}: {text:?}");
    }
}

#[tokio::test]
async fn an_add_index_from_after_the_backup_is_refused_because_it_would_hide_payments() {
    let server = Server::start().await;
    let request = InvoiceSubscription { add_index: 7, settle_index: 0 };
    let refused = server.lightning().await.subscribe_invoices(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange, "{refused}");
}

#[tokio::test]
#[ignore = "stores 100,000 invoices"]
async fn aperture_lists_pages_of_100000_invoices() {
    let server = Server::start().await;
    store_blank_invoices(&server, 100_001);
    let mut client = server.lightning().await.max_decoding_message_size(200 << 20);
    let request = ListInvoiceRequest { num_max_invoices: 100_000, ..Default::default() };
    let page = client.list_invoices(request).await.unwrap().into_inner();
    assert_eq!((page.invoices.len(), page.last_index_offset), (100_000, 100_000));
    let reversed = ListInvoiceRequest { num_max_invoices: 2_500, reversed: true, ..request };
    let page = client.list_invoices(reversed).await.unwrap().into_inner();
    assert!(page.invoices.iter().map(|invoice| invoice.add_index).eq(97_502..=100_001));
    let larger = client.list_invoices(ListInvoiceRequest { num_max_invoices: u64::MAX, ..request }).await;
    assert_eq!(larger.err().map(|status| status.code()), Some(Code::ResourceExhausted));
}

#[tokio::test]
async fn a_page_of_several_pieces_is_one_json_document() {
    let server = Server::start().await;
    store_blank_invoices(&server, 700);
    let request = http::Request::get("/v1/invoices?num_max_invoices=600&reversed=true");
    let request = request.header(
        "grpc-metadata-macaroon",
        hex::encode(std::fs::read(&server.files.lnd_macaroons[0]).unwrap()),
    );
    let response =
        server.channel().await.oneshot(request.body(tonic::body::Body::empty()).unwrap()).await.unwrap();
    let text = soon(response.into_body().collect()).await.unwrap().to_bytes();
    let page: serde_json::Value = serde_json::from_slice(&text).unwrap();
    let indexes =
        page["invoices"].as_array().unwrap().iter().map(|one| one["add_index"].as_str().unwrap().to_owned());
    assert!(indexes.eq((101..=700).map(|index| index.to_string())));
    assert_eq!([&page["first_index_offset"], &page["last_index_offset"]], ["101", "700"]);
}

#[tokio::test]
async fn a_hold_invoice_is_found_by_its_payment_address() {
    let server = Server::start().await;
    let mut client = server.lnd_invoices().await;
    let address = client.add_hold_invoice(hold(1)).await.unwrap().into_inner().payment_addr;
    store_blank_invoices(&server, 1_500);
    let by = |address| LookupInvoiceMsg {
        invoice_ref: Some(InvoiceRef::PaymentAddr(address)),
        ..Default::default()
    };
    let found = client.lookup_invoice_v2(by(address.clone())).await.unwrap().into_inner();
    assert_eq!(found.r_hash, PREIMAGE.payment_hash().0.to_vec());
    // This changes only the encrypted amount, so the address still looks like that of a hold invoice.
    let mut other = address.to_vec();
    other[23] ^= 1;
    assert_eq!(client.lookup_invoice_v2(by(other.into())).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn an_invoice_that_expires_after_a_second_is_stored_although_log_time_moves_on() {
    let server = Server::start().await;
    let made = add(&server, Invoice { expiry: 1, ..Default::default() }).await.unwrap();
    assert_eq!(super::lnd::look_up(&server, &made.r_hash).await.unwrap().expiry, 1);
    let hash = PaymentHash::try_from(&*made.r_hash).unwrap();
    let stored = server.consensus.state().find_invoice(&hash).unwrap().unwrap().invoice;
    assert!(stored.terms.expires_at_ms > NOW_MS + 2_000);
}

#[tokio::test]
async fn the_htlcs_have_the_payers_records_and_include_those_that_were_failed_back() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let made = add(&server, Invoice { value: 2, ..Default::default() }).await.unwrap();
    server.deliver(1, 1, &made.payment_request, 1_000, 2_000);
    server.finish(1, 1, FinalOutcome::Failed);
    let parts = vec![server.part(2, &made.payment_request, 2_000, 2_000)];
    let records = vec![CustomRecords(vec![(7_629_169, b"boost".to_vec())])];
    server.run(Command::OfferHtlcsWithRecords { node: front_node(1), session: 1, offers: parts, records });
    server.finish(1, 2, FinalOutcome::Settled);
    let found = super::lnd::look_up(&server, &made.r_hash).await.unwrap();
    let htlcs: Vec<_> = found.htlcs.iter().map(|htlc| (htlc.state(), htlc.amt_msat)).collect();
    assert_eq!(htlcs, [(InvoiceHtlcState::Canceled, 1_000), (InvoiceHtlcState::Settled, 2_000)]);
    assert_eq!((found.amt_paid_msat, &found.htlcs[1].custom_records[&7_629_169][..]), (2_000, &b"boost"[..]));
    let page = server.lightning().await.list_invoices(ListInvoiceRequest::default()).await.unwrap();
    assert_eq!(page.into_inner().invoices, [found]);
}
