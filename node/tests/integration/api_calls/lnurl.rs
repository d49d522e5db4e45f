//! Tests the path from a Lightning address to a paid invoice that reports the address to the application.

use super::server::{Server, ServerOptions, pays, soon};
use super::webhooks::{granted, receiver, webhooks};
use lightning_invoice::{Bolt11Invoice, Bolt11InvoiceDescriptionRef};
use mux_proto::lnrpc;
use mux_proto::mux::v1::address_service_client::AddressServiceClient;
use mux_proto::mux::v1::ledger_service_client::LedgerServiceClient;
use mux_proto::mux::v1::{
    AddAddressRequest, AddWebhookRequest, ExportLedgerRequest, Invoice, ListAddressesRequest,
    ListInvoicesRequest, RedeliverEventRequest, RemoveAddressRequest, SubscribeEventsRequest,
};
use mux_raft::machine::applications::{ApplicationCommand, ApplicationSettings, LightningAddress, Privilege};
use mux_raft::machine::command::FinalOutcome;
use mux_raft::machine::{Command, Reply};
use mux_raft::types::ApplicationId;
use muxd_replica::config::{Lnurl, LnurlName};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tonic::Code;

async fn start() -> Server {
    let name = |name: &str| LnurlName {
        name: name.into(),
        description: "tea".into(),
        min_sat: 1,
        max_sat: 100,
        comment_max: 20,
        success_message: String::new(),
        success_url: String::new(),
    };
    let names = vec![name("shop"), name("bar"), LnurlName { comment_max: 0, ..name("quiet") }];
    let lnurl = Lnurl { domain: "pay.example".into(), names, ..Lnurl::default() };
    Server::start_with(ServerOptions { auto_settle: true, lnurl, ..Default::default() }).await
}

/// Requests an invoice as a wallet does, and returns the payment request. `comment` must be URL-encoded.
async fn ask(server: &Server, name: &str, comment: &str) -> String {
    let described = server.lnurl(&format!("/.well-known/lnurlp/{name}")).await;
    let callback = described["callback"].as_str().unwrap().strip_prefix("https://pay.example").unwrap();
    let answer = server.lnurl(&format!("{callback}?amount=5000&comment={comment}")).await;
    let text = answer["pr"].as_str().unwrap();
    let invoice: Bolt11Invoice = text.parse().unwrap();
    assert_eq!(invoice.amount_milli_satoshis(), Some(5_000));
    let Bolt11InvoiceDescriptionRef::Hash(hash) = invoice.description() else { panic!("{text}") };
    let metadata = described["metadata"].as_str().unwrap();
    assert_eq!(hash.0.to_string(), hex::encode(Sha256::digest(metadata)));
    text.to_owned()
}

async fn listed(server: &Server) -> Vec<Invoice> {
    let request = ListInvoicesRequest::default();
    server.invoices().await.list_invoices(request).await.unwrap().into_inner().invoices
}

#[tokio::test]
async fn an_invoice_reports_the_lightning_address_that_was_paid() {
    let server = start().await;
    let mut lookups = Vec::new();
    for (at, (name, comment, address, description, memo)) in (1..).zip([
        ("shop", "", "shop@pay.example", "", "shop@pay.example"),
        ("bar", "", "bar@pay.example", "", "bar@pay.example"),
        ("shop", "for%20me", "shop@pay.example", "for me", "for me"),
        ("shop+table5", "", "shop+table5@pay.example", "", "shop+table5@pay.example"),
        ("Shop+Table5", "for%20me", "shop+table5@pay.example", "for me", "for me"),
        // A payer's comment that looks like a Lightning address must not be reported as the address that was paid.
        ("shop", "bar%2Bx@pay.example", "shop@pay.example", "bar+x@pay.example", "bar+x@pay.example"),
        ("shop", "shop@pay.example", "shop@pay.example", "shop@pay.example", "shop@pay.example"),
    ]) {
        let text = ask(&server, name, comment).await;
        assert_eq!(listed(&server).await.len(), at - 1, "{name} {comment}: before it is paid");
        server.deliver(1, at as u64, &text, 5_000, 5_000);
        if at % 2 == 0 {
            // Recording the HTLC's final resolution moves the invoice to the archive.
            server.finish(1, at as u64, FinalOutcome::Settled);
        }

        let found = listed(&server).await.into_iter().find(|invoice| invoice.add_index == at as u64).unwrap();
        assert_eq!((found.lightning_address.as_str(), found.description.as_str()), (address, description));
        assert_eq!(server.get(&found.hash).await, found);
        let request = lnrpc::PaymentHash { r_hash: found.hash.clone(), ..Default::default() };
        // The lookup of an invoice with an unresolved HTLC waits for seconds, so the lookups run together at the end.
        let mut lightning = server.lightning().await;
        lookups.push(async move {
            assert_eq!(lightning.lookup_invoice(request).await.unwrap().into_inner().memo, memo)
        });
        let request = SubscribeEventsRequest { hash: found.hash, ..Default::default() };
        let mut events = server.invoices().await.subscribe_events(request).await.unwrap().into_inner();
        assert_eq!(events.message().await.unwrap().unwrap().lightning_address, address);
    }
    futures::future::join_all(lookups).await;
    let (mut api, (url, mut got)) = (webhooks(&server).await, receiver().await);
    api.add_webhook(AddWebhookRequest { url, ..Default::default() }).await.unwrap();
    api.redeliver_event(RedeliverEventRequest { id: 1, sequence: 1, payment: false }).await.unwrap();
    assert!(soon(got.recv()).await.unwrap().contains(r#""lightning_address":"shop@pay.example""#));
}

#[tokio::test]
async fn an_invoice_created_through_the_api_has_no_address_regardless_of_its_memo() {
    let server = start().await;
    for (memo, description_hash) in
        [("shop+table5@pay.example", vec![]), ("shop+x@pay.example\nhi", vec![7; 32])]
    {
        let description_hash = description_hash.into();
        let request = lnrpc::Invoice { memo: memo.into(), value: 1, description_hash, ..Default::default() };
        let made = server.lightning().await.add_invoice(request).await.unwrap().into_inner();
        let found = server.get(&made.r_hash).await;
        assert_eq!((found.lightning_address.as_str(), found.description.as_str()), ("", memo));
    }
}

#[tokio::test]
async fn a_comment_is_dropped_if_the_address_accepts_none() {
    let server = start().await;
    ask(&server, "quiet", "thanks").await;
    assert_eq!(listed(&server).await, [], "the invoice is stateless, because it has no comment");
}

#[tokio::test]
async fn a_payment_to_an_address_is_an_ordinary_invoice_in_lnds_api() {
    let server = start().await;
    let text = ask(&server, "shop", "").await;
    server.consensus.advance(2_000);
    server.report(1, Vec::new());
    server.deliver(1, 1, &text, 5_000, 5_000);
    server.finish(1, 1, FinalOutcome::Settled);
    let issued: Bolt11Invoice = text.parse().unwrap();
    let found = super::lnd::look_up(&server, issued.payment_hash().as_ref()).await.unwrap();
    assert!(!found.is_keysend && found.description_hash.len() == 32 && !found.features.is_empty());
    let shown: Bolt11Invoice = found.payment_request.parse().unwrap();
    let terms = |invoice: &Bolt11Invoice| {
        let keys = (*invoice.payment_hash(), *invoice.payment_secret(), invoice.get_payee_pub_key());
        (keys, invoice.amount_milli_satoshis(), invoice.expires_at(), invoice.route_hints())
    };
    assert_eq!((terms(&shown), shown.description()), (terms(&issued), issued.description()));
}

#[tokio::test]
async fn the_verify_url_reveals_the_preimage_only_once_the_invoice_is_settled() {
    let server = start().await;
    for (htlc_id, query, outcome) in [
        (1, "amount=5000", FinalOutcome::Settled),
        (2, "amount=5000&comment=hi", FinalOutcome::Settled),
        (3, "amount=5000", FinalOutcome::Failed),
    ] {
        let issued = server.lnurl(&format!("/.well-known/lnurlp/shop/invoice?{query}")).await;
        let text = issued["pr"].as_str().unwrap();
        let url = issued["verify"].as_str().unwrap().strip_prefix("https://pay.example").unwrap();
        let unpaid = json!({ "status": "OK", "settled": false, "preimage": null, "pr": text });
        assert_eq!(server.lnurl(url).await, unpaid);
        server.deliver(1, htlc_id, text, 5_000, 5_000);
        assert_eq!(server.lnurl(url).await, unpaid, "the invoice is only SETTLING");
        server.finish(1, htlc_id, outcome);
        let status = server.lnurl(url).await;
        if outcome == FinalOutcome::Settled {
            let preimage = hex::decode(status["preimage"].as_str().unwrap()).unwrap();
            assert!(pays(&preimage, text.parse::<Bolt11Invoice>().unwrap().payment_hash().as_ref()));
            assert_eq!((&status["settled"], &status["pr"]), (&json!(true), &json!(text)));
        } else {
            assert_eq!(status, unpaid, "the invoice is PARTIAL");
        }
        let other = server.add(1_000).await.payment_request;
        let guessed = format!("/.well-known/lnurlp/shop/verify/{}/{text}", "0".repeat(32));
        for wrong in [url.replace(text, &other), guessed] {
            assert_eq!(server.lnurl(&wrong).await["status"], "ERROR");
        }
    }
}

#[tokio::test]
async fn an_existing_description_and_a_payers_comment_may_have_control_characters() {
    let server = start().await;
    let request = AddAddressRequest { description: "a\nb".into(), ..new_address("tips", "") };
    let existing = LightningAddress {
        name: request.name.clone(),
        owner: None,
        description: request.description.clone(),
        min_sat: 1,
        max_sat: 100,
        comment_max: 20,
        success_message: String::new(),
        success_url: String::new(),
    };
    server.run(Command::Application(Box::new(ApplicationCommand::PutAddress(existing))));
    ask(&server, "tips", "x%0Ay%E2%80%8Dz").await;
    AddressServiceClient::new(server.link().await).add_address(request).await.unwrap();
}

fn new_address(name: &str, application: &str) -> AddAddressRequest {
    AddAddressRequest {
        name: name.into(),
        application: application.into(),
        comment_max: 20,
        ..Default::default()
    }
}

#[tokio::test]
async fn an_added_address_gives_its_invoices_to_its_application_even_after_its_removal() {
    let server = start().await;
    let mut own = AddressServiceClient::new(granted(&server, 1, Privilege::Administration).await);
    let mut other = AddressServiceClient::new(granted(&server, 2, Privilege::Administration).await);
    let mut operator = AddressServiceClient::new(server.link().await);
    operator.add_address(new_address(" Tips@Pay.Example", "app1")).await.unwrap();
    let mut texts = Vec::new();
    for (name, comment) in [("tips", "hi"), ("Tips+table5", ""), ("tips", "")] {
        texts.push(ask(&server, name, comment).await);
    }
    for (client, expected) in [(&mut own, "tips"), (&mut other, ""), (&mut operator, "bar quiet shop tips")] {
        let found = client.list_addresses(ListAddressesRequest {}).await.unwrap().into_inner().addresses;
        assert_eq!(found.into_iter().map(|one| one.name).collect::<Vec<_>>().join(" "), expected);
    }
    let remove = RemoveAddressRequest { name: "tips".into() };
    assert_eq!(other.add_address(new_address("tips", "")).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(other.remove_address(remove.clone()).await.unwrap_err().code(), Code::NotFound);
    own.remove_address(remove).await.unwrap();
    assert_eq!(server.lnurl("/.well-known/lnurlp/tips").await["status"], "ERROR");

    for (htlc_id, text) in (1..).zip(&texts) {
        server.deliver(1, htlc_id, text, 5_000, 5_000);
    }
    let invoices = listed(&server).await;
    assert!(invoices.iter().all(|one| one.application == "app1"), "{invoices:?}");
    let addresses: Vec<_> = invoices.iter().map(|one| one.lightning_address.as_str()).collect();
    assert_eq!(addresses, ["tips@pay.example", "tips+table5@pay.example", "tips@pay.example"]);

    server.finish(1, 3, FinalOutcome::Settled);
    let ledger =
        LedgerServiceClient::new(server.link().await).export_ledger(ExportLedgerRequest::default()).await;
    assert!(ledger.unwrap().get_ref().text.contains("tips@pay.example"));
}

#[tokio::test]
async fn an_address_that_cannot_be_served_is_refused_with_the_reason() {
    let (server, without_domain) = (start().await, Server::start().await);
    let tips = || new_address("tips", "");
    for (server, request, code, why) in [
        (&without_domain, tips(), Code::FailedPrecondition, "lnurl.domain"),
        (&server, new_address("Shop", ""), Code::FailedPrecondition, "[[lnurl.names]]"),
        (&server, new_address("tips@other.example", ""), Code::InvalidArgument, "pay.example"),
        (&server, new_address("tips+a", ""), Code::InvalidArgument, "not a valid name"),
        (&server, new_address("tips", "nobody"), Code::NotFound, "nobody"),
        (&server, AddAddressRequest { max_sat: Some(0), ..tips() }, Code::InvalidArgument, "range"),
        (
            &server,
            AddAddressRequest { description: "a\nb".into(), ..tips() },
            Code::InvalidArgument,
            "U+000A",
        ),
    ] {
        let error = AddressServiceClient::new(server.link().await).add_address(request).await.unwrap_err();
        assert!(error.code() == code && error.message().contains(why), "{why}: {error}");
    }
}

#[tokio::test]
async fn payers_use_none_of_an_applications_limit_of_open_invoices() {
    let server = start().await;
    let mut own = AddressServiceClient::new(granted(&server, 1, Privilege::Administration).await);
    own.add_address(new_address("tips", "")).await.unwrap();
    let settings = ApplicationSettings { open_invoices_max: Some(4), ..Default::default() };
    let limit = ApplicationCommand::Configure { id: ApplicationId::new(1).unwrap(), settings };
    assert_eq!(server.run(Command::Application(Box::new(limit))), Reply::Done);
    futures::future::join_all((0..5).map(|_| ask(&server, "tips+a", "hi"))).await;
    assert_eq!(listed(&server).await, []);
}
