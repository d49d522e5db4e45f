use super::server::{Server, ServerOptions, error_by_deadline, soon};
use mux_proto::mux::v1::{
    AddInvoiceRequest, Consistency, GetInvoiceRequest, HtlcResolution, ListHtlcsRequest, ListInvoicesRequest,
    ResolveHtlcRequest, Settings, SettleInvoiceRequest, TransferLeaderRequest, UpdateSettingsRequest,
};
use mux_raft::consensus::Consensus as _;
use mux_raft::local::SimulatedOutcome;
use std::time::Duration;
use tonic::Code;

#[tokio::test]
async fn without_a_quorum_writes_and_fresh_reads_are_unavailable() {
    let server = Server::start().await;
    let made = server.add(1_000).await;
    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    let mut client = server.invoices().await;
    let error = client.add_invoice(AddInvoiceRequest::default()).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    let error = client
        .settle_invoice(SettleInvoiceRequest { hash: made.hash.clone(), ..Default::default() })
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    let fresh = GetInvoiceRequest { hash: made.hash.clone(), consistency: 0 };
    assert_eq!(client.get_invoice(fresh.clone()).await.unwrap_err().code(), Code::Unavailable);
    let stale = GetInvoiceRequest { consistency: Consistency::Stale.into(), ..fresh };
    assert_eq!(client.get_invoice(stale).await.unwrap().into_inner().invoice.unwrap().hash, made.hash);
}

#[tokio::test]
async fn a_stateless_invoice_needs_no_quorum() {
    let server = Server::start().await;
    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    let request = AddInvoiceRequest { amount_msat: 1_000, stateless: true, ..Default::default() };
    let made = server.invoices().await.add_invoice(request).await.unwrap().into_inner();
    assert!(made.payment_request.starts_with("lnbcrt"));
}

#[tokio::test]
async fn a_lost_raft_reply_is_an_unknown_outcome_and_a_retry_with_the_key_finds_the_invoice() {
    let server = Server::start().await;
    let asked =
        AddInvoiceRequest { amount_msat: 1_000, idempotency_key: "order 7".into(), ..Default::default() };
    let mut client = server.invoices().await;
    server.consensus.set_weather(SimulatedOutcome::AnswerLost);
    let call = async |request| client.add_invoice(request).await;
    let error = error_by_deadline(Duration::from_millis(800), &asked, call).await;
    assert_eq!(error.code(), Code::Aborted, "{error}");
    assert!(error.message().starts_with("outcome unknown"), "{error}");
    server.consensus.set_weather(SimulatedOutcome::Fair);
    let found = client.add_invoice(asked).await.unwrap().into_inner();
    assert_eq!(found.add_index, 1, "it was the first call that made it");
    let list = client.list_invoices(ListInvoicesRequest::default()).await.unwrap().into_inner();
    assert_eq!(list.invoices.len(), 1, "repeating made no second one");
}

#[tokio::test]
async fn add_invoice_without_a_key_retries_after_a_lost_raft_reply_and_adds_one_invoice() {
    let server = Server::start().await;
    server.consensus.set_weather(SimulatedOutcome::AnswerLost);
    let mut client = server.invoices().await;
    let waiting = tokio::spawn(async move { client.add_invoice(AddInvoiceRequest::default()).await });
    server.wait_for(|state| state.books.resting_count() > 0).await;
    server.consensus.set_weather(SimulatedOutcome::Fair);
    let made = soon(waiting).await.unwrap().unwrap().into_inner();
    let added = server.consensus.state().read(|state| state.books.resting_count());
    assert_eq!((made.add_index, added), (1, 1), "once, although proposed more than once");
}

#[tokio::test]
async fn a_settle_whose_answer_was_lost_may_be_repeated() {
    let server = Server::start().await;
    let made = server.add_and_pay().await;
    server.consensus.set_weather(SimulatedOutcome::AnswerLost);
    let mut client = server.invoices().await;
    let asked = SettleInvoiceRequest { hash: made.hash.clone(), ..Default::default() };
    let call = async |request| client.settle_invoice(request).await;
    let error = error_by_deadline(Duration::from_millis(800), &asked, call).await;
    assert_eq!(error.code(), Code::Aborted, "{error}");
    server.consensus.set_weather(SimulatedOutcome::Fair);
    assert_eq!(client.settle_invoice(asked).await.unwrap().into_inner().decision_index, 1);
}

#[tokio::test]
async fn update_settings_changes_only_the_given_fields() {
    let server = Server::start().await;
    let mut client = server.cluster().await;
    let before = client.get_status(mux_proto::mux::v1::GetStatusRequest {}).await.unwrap().into_inner();
    let changes = Settings { margin_blocks: Some(9), ..Default::default() };
    let request = UpdateSettingsRequest { settings: Some(changes) };
    let after = client.update_settings(request).await.unwrap().into_inner().settings.unwrap();
    assert_eq!(after, Settings { margin_blocks: Some(9), ..before.settings.unwrap() });
    let wrong = Settings { margin_blocks: Some(0), ..Default::default() };
    let error = client.update_settings(UpdateSettingsRequest { settings: Some(wrong) }).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn concurrent_updates_of_different_settings_all_take_effect() {
    let server = Server::start().await;
    let client = server.cluster().await;
    let update = async |changes| {
        let request = UpdateSettingsRequest { settings: Some(changes) };
        client.clone().update_settings(request).await.unwrap().into_inner().settings.unwrap()
    };
    for value in 9..20 {
        tokio::join!(
            update(Settings { margin_blocks: Some(value), ..Default::default() }),
            update(Settings { max_parts_per_set: Some(value), ..Default::default() })
        );
        let after = update(Settings::default()).await;
        assert_eq!((after.margin_blocks, after.max_parts_per_set), (Some(value), Some(value)));
    }
}

#[tokio::test]
async fn the_status_reports_front_nodes_members_and_invoice_counts() {
    let server = Server::start_with(ServerOptions { front_nodes: 2, ..Default::default() }).await;
    server.add_and_pay().await;
    let request = mux_proto::mux::v1::GetStatusRequest {};
    let status = server.cluster().await.get_status(request).await.unwrap().into_inner();
    assert_eq!((status.leader, status.replica_id, status.quorum), (1, 1, true));
    assert_eq!(status.pub_key, server.keys.node_pubkey().0.to_vec());
    assert_eq!(status.front_nodes.len(), 2);
    assert!(status.front_nodes.iter().all(|node| node.healthy && node.session_confirmed));
    let held: Vec<_> = status.front_nodes.iter().map(|node| (node.alias.as_str(), node.held_htlcs)).collect();
    assert!(held.contains(&("n1", 1)) && held.contains(&("n2", 0)), "{held:?}");
    assert_eq!((status.invoices_by_state["accepted"], status.invoices_by_state["open"]), (1, 0));
    assert_eq!(status.members.len(), 1);
}

#[tokio::test]
async fn a_held_htlc_is_listed_but_cannot_be_resolved_manually() {
    let server = Server::start().await;
    let made = server.add_and_pay().await;
    let mut client = server.cluster().await;
    let list = ListHtlcsRequest { hash: made.hash.clone(), only_unresolved: true, ..Default::default() };
    let htlcs = client.list_htlcs(list).await.unwrap().into_inner().htlcs;
    assert_eq!(htlcs.len(), 1);
    assert_eq!((htlcs[0].verdict.as_str(), htlcs[0].r#final.as_str()), ("held", "open"));
    let mut resolve = ResolveHtlcRequest {
        front_node: htlcs[0].front_node.clone(),
        chan_id: htlcs[0].chan_id,
        htlc_id: htlcs[0].htlc_id,
        resolution: HtlcResolution::Settled.into(),
    };
    let error = client.resolve_htlc(resolve.clone()).await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
    resolve.resolution = 0;
    assert_eq!(client.resolve_htlc(resolve).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_leadership_transfer_fails_for_a_non_member_or_without_another_voter() {
    let server = Server::start().await;
    let mut client = server.cluster().await;
    let error = client.transfer_leader(TransferLeaderRequest { target: 9 }).await.unwrap_err();
    assert_eq!(error.code(), Code::NotFound);
    let error = client.transfer_leader(TransferLeaderRequest { target: 0 }).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable, "there is nobody else");
}

#[tokio::test]
async fn missing_front_nodes_are_unavailable_without_a_quorum_and_a_failed_precondition_with_it() {
    let server = Server::start_with(ServerOptions { front_nodes: 0, ..Default::default() }).await;
    let mut client = server.invoices().await;
    for stateless in [false, true] {
        let request = AddInvoiceRequest { amount_msat: 1_000, stateless, ..Default::default() };
        server.consensus.set_weather(SimulatedOutcome::NoQuorum);
        let error = client.add_invoice(request.clone()).await.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable, "{error}");
        assert!(error.message().contains("use another replica"), "{error}");
        server.consensus.set_weather(SimulatedOutcome::Fair);
        let error = client.add_invoice(request).await.unwrap_err();
        assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
        assert!(error.message().contains("no front node is registered"), "{error}");
    }
}
