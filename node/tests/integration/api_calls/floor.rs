//! A cluster that an old release has left below the serving floor.

use super::server::{Server, ServerOptions, pays};
use mux_proto::mux::v1::{
    AddInvoiceRequest, CancelInvoiceRequest, GetStatusRequest, InvoiceState, SettleInvoiceRequest,
};
use mux_raft::machine::command::{Command, FinalOutcome};
use mux_raft::machine::level::{FIRST, FLOOR};
use mux_raft::machine::model::{InvoiceState as Stored, Settings};
use tonic::Code;

async fn at_level(level: u16) -> Server {
    let server = Server::start_with(ServerOptions { is_new: true, ..Default::default() }).await;
    server.run(Command::raise_feature_level_to(level));
    server.run(Command::Configure(Settings { auto_settle: false, ..Settings::default() }));
    server.connect_front_node(1);
    server
}

#[tokio::test]
async fn accepted_payments_are_settled_and_canceled_at_every_level() {
    for level in FIRST..FLOOR {
        let server = at_level(level).await;
        let [settled, canceled] = [1, 2].map(|number| {
            let invoice = server.add_as_0_10_0("", &number.to_string());
            server.deliver(1, number, &invoice.payment_request, 1_000, 1_000);
            invoice.hash
        });
        let mut invoices = server.invoices().await;
        let cancel = CancelInvoiceRequest { hash: canceled.0.to_vec().into(), ..Default::default() };
        invoices.cancel_invoice(cancel).await.unwrap();
        let settle = SettleInvoiceRequest { hash: settled.0.to_vec().into(), ..Default::default() };
        let (response, ()) = tokio::join!(invoices.settle_invoice(settle), async {
            server
                .wait_for(|state| state.receiving.invoice(&settled).unwrap().state == Stored::Settling)
                .await;
            server.finish(1, 1, FinalOutcome::Settled);
        });
        response.unwrap();
        let invoice = server.get(&settled.0).await;
        assert!(invoice.state() == InvoiceState::Settled && pays(&invoice.preimage, &settled.0), "{level}");
        assert_eq!(server.get(&canceled.0).await.state(), InvoiceState::Canceled);
        let status = server.cluster().await.get_status(GetStatusRequest::default()).await.unwrap();
        assert_eq!(status.into_inner().feature_level, u32::from(level));
    }
}

#[tokio::test]
async fn a_new_invoice_waits_briefly_for_the_level() {
    let server = at_level(FLOOR - 1).await;
    let request = AddInvoiceRequest { amount_msat: 1_000, ..Default::default() };
    let refused = server.invoices().await.add_invoice(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("start every replica with this version"), "{refused}");

    let (invoice, ()) = tokio::join!(server.add(1_000), async {
        tokio::task::yield_now().await;
        server.run(Command::raise_feature_level_to(FLOOR));
    });
    assert_eq!(server.get(&invoice.hash).await.state(), InvoiceState::Open);
}
