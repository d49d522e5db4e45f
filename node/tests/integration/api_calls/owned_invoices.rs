//! The subscriptions, lists and balance of an application whose invoices lie between those of others.

use super::server::{Server, ServerOptions, soon};
use bytes::Bytes;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::lnrpc::{ChannelBalanceRequest, Invoice, InvoiceSubscription};
use mux_proto::mux::v1 as mux;
use mux_proto::mux::v1::application_service_client::ApplicationServiceClient;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_raft::machine::Reply;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::command::{Command, FinalOutcome, NewInvoice};
use mux_raft::types::PaymentHash;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// A client with the macaroon of the application "shop".
struct Shop {
    channel: Channel,
    macaroon: String,
}

impl Shop {
    async fn start() -> (Server, Self) {
        let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
        let request = mux::AddApplicationRequest { name: "shop".into(), ..Default::default() };
        let added =
            ApplicationServiceClient::new(server.link().await).add_application(request).await.unwrap();
        let shop =
            Self { channel: server.channel().await, macaroon: hex::encode(added.into_inner().macaroon) };
        (server, shop)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("macaroon", self.macaroon.parse().unwrap());
        request
    }

    fn invoices(&self) -> InvoiceServiceClient<Channel> {
        InvoiceServiceClient::new(self.channel.clone())
    }

    async fn add(&self, stateless: bool) -> mux::AddInvoiceResponse {
        let request =
            self.request(mux::AddInvoiceRequest { amount_msat: 7_000, stateless, ..Default::default() });
        self.invoices().add_invoice(request).await.unwrap().into_inner()
    }

    async fn subscribe(&self, add_index: u64, settle_index: u64) -> Result<Streaming<Invoice>, Status> {
        let request = self.request(InvoiceSubscription { add_index, settle_index });
        Ok(LightningClient::new(self.channel.clone()).subscribe_invoices(request).await?.into_inner())
    }

    async fn balance_msat(&self) -> u64 {
        let request = self.request(ChannelBalanceRequest {});
        let balance = LightningClient::new(self.channel.clone()).channel_balance(request).await.unwrap();
        balance.into_inner().local_balance.unwrap().msat
    }
}

async fn next(stream: &mut Streaming<Invoice>) -> (InvoiceState, Bytes) {
    let invoice = soon(stream.message()).await.unwrap().unwrap();
    (invoice.state(), invoice.r_hash)
}

#[tokio::test]
async fn an_application_resumes_from_another_nodes_index_once_the_indexes_are_raised() {
    let (server, shop) = Shop::start().await;
    let refused = shop.subscribe(500, 0).await.unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange);
    assert!(refused.message().contains("muxcli cluster raise-indexes"), "{refused}");
    let raise = ApplicationCommand::RaiseIndexes { add_index: 900, settle_index: 900, payment_index: 0 };
    assert_eq!(server.run(Command::Application(Box::new(raise))), Reply::Done);
    let live = shop.subscribe(500, 0).await.unwrap();
    server.add_and_pay().await;
    server.finish(1, 1, FinalOutcome::Settled);
    let own = shop.add(true).await;
    server.deliver(1, 2, &own.payment_request, 7_000, 7_000);
    server.finish(1, 2, FinalOutcome::Settled);
    for mut stream in [live, shop.subscribe(500, 0).await.unwrap(), shop.subscribe(500, 400).await.unwrap()] {
        assert_eq!(next(&mut stream).await, (InvoiceState::Open, own.hash.clone()));
        assert_eq!(next(&mut stream).await, (InvoiceState::Settled, own.hash.clone()));
    }
    assert_eq!(shop.balance_msat().await, 7_000);
}

#[tokio::test]
async fn a_settlement_without_an_event_is_streamed_and_added_to_the_balance_once() {
    let (server, shop) = Shop::start().await;
    let mut stream = shop.subscribe(0, 0).await.unwrap();
    let own = shop.add(true).await;
    server.deliver(1, 1, &own.payment_request, 7_000, 7_000);
    assert_eq!(next(&mut stream).await.0, InvoiceState::Open);
    assert_eq!(shop.balance_msat().await, 0);
    let settings = Some(mux::Settings { lnd_settled_at_decision: Some(true), ..Default::default() });
    server.cluster().await.update_settings(mux::UpdateSettingsRequest { settings }).await.unwrap();
    assert_eq!(next(&mut stream).await, (InvoiceState::Settled, own.hash));
    assert_eq!(shop.balance_msat().await, 7_000);
    server.finish(1, 1, FinalOutcome::Settled);
    assert_eq!(shop.balance_msat().await, 7_000);
}

/// Adds so many invoices without an owner that the earlier events move to the archive.
async fn archive_events(server: &Server) {
    let model = server.part(1, &server.add(1_000).await.payment_request, 1_000, 1_000);
    for number in 0..4_400_u16 {
        let reply = server.run(Command::AddInvoice(Box::new(NewInvoice {
            hash: PaymentHash(std::array::from_fn(|at| number.to_be_bytes()[at % 2])),
            secret: model.secret.clone(),
            terms: model.terms,
            payment_request: String::new(),
            description: String::new(),
            description_hash: None,
        })));
        assert!(matches!(reply, Reply::InvoiceAdded { .. }), "{reply:?}");
    }
    server.wait_for(|state| state.receiving.first_event_in_memory() > 1).await;
}

#[tokio::test]
async fn recent_and_archived_records_name_their_owner() {
    let (server, shop) = Shop::start().await;
    let old = shop.add(false).await.hash;
    archive_events(&server).await;
    let hashes = [old, shop.add(false).await.hash];
    let mut operator = server.invoices().await;
    let request = shop.request(mux::SubscribeEventsRequest::default());
    let mut own = shop.invoices().subscribe_events(request).await.unwrap().into_inner();
    for hash in &hashes {
        let request = mux::SubscribeEventsRequest { hash: hash.clone(), ..Default::default() };
        let mut all = operator.subscribe_events(request).await.unwrap().into_inner();
        let event = soon(all.message()).await.unwrap().unwrap();
        assert_eq!(event.application, "shop");
        assert_eq!(soon(own.message()).await.unwrap(), Some(event));
    }
    let of = |name: &str| mux::ListInvoicesRequest { application: name.into(), ..Default::default() };
    let listed = operator.list_invoices(of("shop")).await.unwrap().into_inner().invoices;
    let listed: Vec<_> = listed.into_iter().map(|invoice| (invoice.hash, invoice.application)).collect();
    assert_eq!(listed, hashes.map(|hash| (hash, "shop".to_owned())));
    assert_eq!(operator.list_invoices(of("desk")).await.unwrap_err().code(), Code::NotFound);
}
