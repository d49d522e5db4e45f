use super::server::{Server, ServerOptions, error_by_deadline, front_node, pays, soon};
use mux_proto::mux::v1::{
    CancelInvoiceRequest, InvoiceState, ListInvoicesRequest, RemoveFrontNodeRequest, SettleInvoiceRequest,
    SettleInvoiceResponse,
};
use mux_raft::local::SimulatedOutcome;
use mux_raft::machine::command::{Command, FinalOutcome};
use mux_raft::types::PaymentHash;
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::{Code, Response, Status};

fn settle(hash: &[u8]) -> SettleInvoiceRequest {
    SettleInvoiceRequest { hash: hash.to_vec().into(), ..Default::default() }
}

/// Creates a complete two-part set on two front nodes. An inactive channel prevents its settlement.
async fn with_blocked_set() -> (Server, prost::bytes::Bytes) {
    let server = Server::start_with(ServerOptions { front_nodes: 2, ..Default::default() }).await;
    let made = server.add(2_000).await;
    server.deliver(1, 1, &made.payment_request, 1_000, 2_000);
    server.deliver(2, 1, &made.payment_request, 1_000, 2_000);
    server.report(2, vec![7]);
    assert_eq!(server.get(&made.hash).await.state(), InvoiceState::Accepted);
    (server, made.hash)
}

/// Calls `SettleInvoice` in a task, and waits until the request is recorded.
async fn start_settling(
    server: &Server,
    hash: &[u8],
) -> JoinHandle<Result<Response<SettleInvoiceResponse>, Status>> {
    let (mut client, request) = (server.invoices().await, settle(hash));
    let waiting = tokio::spawn(async move { client.settle_invoice(request).await });
    intent_is_kept(server, hash).await;
    waiting
}

/// Waits until the client's request to settle is recorded in the replicated state.
pub(crate) async fn intent_is_kept(server: &Server, hash: &[u8]) {
    let hash = PaymentHash::try_from(hash).unwrap();
    server
        .wait_for(|state| {
            let set = state.receiving.invoice(&hash).and_then(|invoice| invoice.set.as_ref());
            set.is_some_and(|set| set.settle_intent)
        })
        .await;
}

#[tokio::test]
async fn a_preimage_is_shown_after_the_decision_and_never_before() {
    let server = Server::start().await;
    let made = server.add(1_000).await;
    let lists_none = async || {
        let page = server.invoices().await.list_invoices(ListInvoicesRequest::default()).await;
        let invoices = page.unwrap().into_inner().invoices;
        assert!(invoices.iter().all(|invoice| invoice.preimage.is_empty()));
        assert!(server.get(&made.hash).await.preimage.is_empty());
    };
    lists_none().await;
    server.deliver(1, 1, &made.payment_request, 1_000, 1_000);
    assert_eq!(server.get(&made.hash).await.state(), InvoiceState::Accepted);
    lists_none().await;
    let answer = server.invoices().await.settle_invoice(settle(&made.hash)).await.unwrap().into_inner();
    assert_eq!(answer.decision_index, 1);
    let shown = server.get(&made.hash).await;
    assert_eq!(shown.state(), InvoiceState::Settling);
    assert!(pays(&shown.preimage, &made.hash));
    server.finish(1, 1, FinalOutcome::Settled);
    let shown = server.get(&made.hash).await;
    assert_eq!((shown.state(), shown.amount_received_msat), (InvoiceState::Settled, 1_000));
    assert_eq!(shown.htlcs[0].r#final, "settled");
}

#[tokio::test]
async fn a_cancelled_invoice_never_shows_its_preimage() {
    let server = Server::start().await;
    let made = server.add_and_pay().await;
    let request = CancelInvoiceRequest { hash: made.hash.clone(), ..Default::default() };
    server.invoices().await.cancel_invoice(request).await.unwrap();
    assert!(server.get(&made.hash).await.preimage.is_empty());
    let error = server.invoices().await.settle_invoice(settle(&made.hash)).await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn settling_twice_gives_the_same_answer_and_cancelling_then_is_too_late() {
    let server = Server::start().await;
    let made = server.add_and_pay().await;
    let mut client = server.invoices().await;
    let first = client.settle_invoice(settle(&made.hash)).await.unwrap().into_inner();
    let again = client.settle_invoice(settle(&made.hash)).await.unwrap().into_inner();
    assert_eq!(first, again);
    let request = CancelInvoiceRequest { hash: made.hash.clone(), ..Default::default() };
    assert_eq!(client.cancel_invoice(request).await.unwrap_err().code(), Code::FailedPrecondition);
    server.finish(1, 1, FinalOutcome::Failed);
    assert_eq!(server.get(&made.hash).await.state(), InvoiceState::Partial, "lost, and it says so");
}

#[tokio::test]
async fn only_the_named_set_is_settled() {
    let server = Server::start().await;
    let made = server.add_and_pay().await;
    let set_id = server.get(&made.hash).await.set_id;
    let mut client = server.invoices().await;
    let other = SettleInvoiceRequest { set_id: vec![9; 32].into(), ..settle(&made.hash) };
    assert_eq!(client.settle_invoice(other).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(server.get(&made.hash).await.state(), InvoiceState::Accepted);
    client.settle_invoice(SettleInvoiceRequest { set_id, ..settle(&made.hash) }).await.unwrap();
    let unknown = settle(&[8; 32]);
    assert_eq!(client.settle_invoice(unknown).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn settle_waits_for_the_settlement_preconditions_and_returns_after_the_decision() {
    let (server, hash) = with_blocked_set().await;
    let waiting = start_settling(&server, &hash).await;
    assert!(server.get(&hash).await.preimage.is_empty(), "the intent decides nothing");
    assert!(!waiting.is_finished());
    server.report(2, Vec::new());
    let answer = soon(waiting).await.unwrap().unwrap().into_inner();
    assert_eq!(answer.decision_index, 1);
    assert_eq!(server.get(&hash).await.state(), InvoiceState::Settling);
}

#[tokio::test]
async fn settle_times_out_at_the_callers_deadline_but_the_set_is_still_settled_later() {
    let (server, hash) = with_blocked_set().await;
    let mut client = server.invoices().await;
    let call = async |request| client.settle_invoice(request).await;
    let error = error_by_deadline(Duration::from_millis(1_500), &settle(&hash), call).await;
    assert_eq!(error.code(), Code::Unavailable, "{error}");
    assert!(error.message().starts_with("not decided"), "{error}");
    assert!(error.message().contains("channel is not active"), "it says what is in the way: {error}");
    server.report(2, Vec::new());
    assert_eq!(server.get(&hash).await.state(), InvoiceState::Settling);
}

#[tokio::test]
async fn cancel_wins_over_an_undecided_settle() {
    let (server, hash) = with_blocked_set().await;
    let waiting = start_settling(&server, &hash).await;
    let request = CancelInvoiceRequest { hash: hash.clone(), ..Default::default() };
    server.invoices().await.cancel_invoice(request).await.unwrap();
    let error = soon(waiting).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
    server.report(2, Vec::new());
    let shown = server.get(&hash).await;
    assert_eq!(shown.state(), InvoiceState::Canceled);
    assert!(shown.preimage.is_empty());
}

#[tokio::test]
async fn settle_reports_a_front_node_removal_that_happened_before_its_raft_reply() {
    let (server, hash) = with_blocked_set().await;
    server.consensus.set_weather(SimulatedOutcome::AnswerLate);
    let waiting = start_settling(&server, &hash).await;
    server.run(Command::RemoveFrontNode { node: front_node(2), force: true });
    // Release the delayed Raft reply. The `SettleInvoice` call continues only now, after the removal has failed the
    // HTLC set.
    server.consensus.set_weather(SimulatedOutcome::Fair);
    let error = soon(waiting).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert!(error.message().contains("a front node that held one of its parts was removed"), "{error}");
}

#[tokio::test]
async fn force_removing_a_front_node_fails_a_waiting_settle_with_the_reason() {
    let (server, hash) = with_blocked_set().await;
    let waiting = start_settling(&server, &hash).await;
    let pub_key = front_node(2).0.to_vec().into();
    let request = RemoveFrontNodeRequest { pub_key, force: true };
    server.cluster().await.remove_front_node(request).await.unwrap();
    let error = soon(waiting).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert!(error.message().contains("a front node that held one of its parts was removed"), "{error}");
    assert_eq!(server.get(&hash).await.state(), InvoiceState::Open, "payable over the other node");
}
