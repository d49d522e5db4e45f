use super::server::{Server, soon};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::local::SimulatedOutcome;
use std::error::Error as _;
use tokio::net::TcpStream;
use tonic::Code;

#[tokio::test]
async fn a_call_in_flight_at_shutdown_fails_with_outcome_unknown() {
    let server = Server::start().await;
    server.consensus.set_weather(SimulatedOutcome::AnswerLate);
    let mut client = server.invoices().await;
    let waiting = tokio::spawn(async move { client.add_invoice(AddInvoiceRequest::default()).await });
    server.wait_for(|state| state.books.resting_count() > 0).await;
    server.streams.cancel();
    soon(server.api.stop()).await;
    let error = soon(waiting).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::Aborted, "{error}");
    assert!(error.message().starts_with("outcome unknown"), "{error}");
    assert!(error.source().is_none(), "the server said so, not the connection: {error:?}");
}

/// A client may send its call before it learns that the replica is shutting down.
#[tokio::test]
async fn a_client_that_connected_before_the_shutdown_gets_a_response() {
    // Retry, because the handshake may complete too late on a busy machine.
    soon(async { while !is_answered_at_the_end().await {} }).await;
}

async fn is_answered_at_the_end() -> bool {
    let server = Server::start().await;
    let mut client = server.invoices_over(TcpStream::connect(server.address).await.unwrap());
    let stopping = tokio::spawn(server.api.stop());
    while TcpStream::connect(server.address).await.is_ok() {}
    let answer = client.add_invoice(AddInvoiceRequest::default()).await;
    soon(stopping).await.unwrap();
    answer.is_ok()
}
