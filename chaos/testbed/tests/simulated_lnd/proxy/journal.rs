//! The receipt journal of real proxy processes.

use super::standby::{TIMEOUT, start};
use super::{InterceptorClient, ReplicaStream, answer_to, virtual_htlc};
use crate::support::{AuthenticatedChannel, WithMacaroon, channel_to, connect_via, control, macaroon, wait};
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::journal_service_client::JournalServiceClient;
use mux_proto::mux::proxy::v1::{
    CloseGaps, ReadJournalRequest, SealedRecord, SitRequest, UpdateJournalRequest, sit_request,
};
use mux_proto::routerrpc::ResolveHoldForwardAction::Settle;
use mux_testbed::cluster::{ProxyProcess, until};
use mux_testbed::lndsim::RunningNode;
use tonic::Code;
use tonic::service::interceptor::InterceptedService;

fn receipt(n: u8) -> SealedRecord {
    SealedRecord { time_ms: n.into(), ciphertext: vec![n; 100].into() }
}

/// Connects to the cluster's listener once the proxy holds the slot and has opened its journal.
async fn connect(proxy: &ProxyProcess, node: &RunningNode) -> AuthenticatedChannel {
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    let ready = || async {
        let channel = connect_via(proxy.address, node).await;
        let status =
            JournalServiceClient::new(channel.clone()).update_journal(UpdateJournalRequest::default()).await;
        status.ok()?.get_ref().gaps.iter().all(|gap| gap.to_ms != 0).then_some(channel)
    };
    until("the journal is ready", TIMEOUT, ready).await.unwrap()
}

/// Attaches a replica, and lets it send a settle for a new HTLC.
async fn settle(proxy: &ProxyProcess, node: &RunningNode, n: u8) -> ReplicaStream {
    let mut replica = ReplicaStream::open(connect(proxy, node).await).await;
    replica.hear().await.unwrap();
    control(node).await.add_htlc(virtual_htlc(n, 800)).await.unwrap();
    let word = Some(sit_request::Word::Answer(answer_to(&replica.next_htlc().await, Settle, n)));
    replica
        .requests
        .send(SitRequest { word, receipt: Some(receipt(n)), ..Default::default() })
        .await
        .unwrap();
    replica
}

/// Returns the records and the kinds of the gaps. It omits WRITE_FAILED, which a busy machine can cause.
async fn read(proxy: &ProxyProcess, node: &RunningNode) -> (Vec<SealedRecord>, Vec<Kind>) {
    let mut client = JournalServiceClient::new(connect(proxy, node).await);
    let mut stream = client.read_journal(ReadJournalRequest::default()).await.unwrap().into_inner();
    let mut records = Vec::new();
    loop {
        let message = stream.message().await.unwrap().unwrap();
        records.extend(message.records);
        if let Some(status) = message.status {
            return (
                records,
                status.gaps.iter().map(|gap| gap.kind()).filter(|kind| *kind != Kind::WriteFailed).collect(),
            );
        }
    }
}

#[tokio::test]
async fn receipts_survive_a_reload_a_takeover_and_a_replica_that_leaves() {
    let (node, mut proxy) = start().await;
    let _attached = settle(&proxy, &node, 1).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;
    proxy.hand_over(TIMEOUT).await.unwrap();
    let _attached = settle(&proxy, &node, 2).await;
    wait(&node, |state| state.last_outcome_seq == 2).await;
    assert_eq!(read(&proxy, &node).await.1, [Kind::NotStarted, Kind::Crashed, Kind::SlotNotHeld]);

    proxy.kill_active(TIMEOUT).await.unwrap();
    let leaving = settle(&proxy, &node, 3).await;
    drop(leaving.requests);
    wait(&node, |state| state.last_outcome_seq == 3).await;
    let (records, gaps) = read(&proxy, &node).await;
    assert_eq!(records, [1, 2, 3].map(receipt));
    assert_eq!(gaps, [Kind::NotStarted, Kind::Crashed, Kind::SlotNotHeld]);
}

#[tokio::test]
async fn only_a_settle_on_the_clusters_listener_needs_a_receipt() {
    let (node, proxy) = start().await;
    for (n, listener, htlc) in
        [(1, proxy.interceptors[0], crate::support::htlc(1, 800)), (2, proxy.address, virtual_htlc(2, 800))]
    {
        let mut client = InterceptorClient::open(&connect_via(listener, &node).await).await.unwrap();
        control(&node).await.add_htlc(htlc).await.unwrap();
        let intercepted = client.next().await.unwrap();
        client.answer(&intercepted, Settle, n).await;
        wait(&node, |state| state.last_outcome_seq == u64::from(n)).await;
        assert_eq!(read(&proxy, &node).await.1.contains(&Kind::NoReceipt), listener == proxy.address);
    }
}

#[tokio::test]
async fn the_journal_refuses_invalid_requests_other_listeners_and_other_macaroons() {
    let (node, proxy) = start().await;
    let mut client = JournalServiceClient::new(connect(&proxy, &node).await);
    let large = SealedRecord { time_ms: 1, ciphertext: vec![0; (1 << 20) + 1].into() };
    for request in [
        UpdateJournalRequest { records: vec![large], ..Default::default() },
        UpdateJournalRequest { cursor: vec![0; 65].into(), ..Default::default() },
        UpdateJournalRequest { close_gaps: Some(CloseGaps::default()), ..Default::default() },
    ] {
        assert_eq!(client.update_journal(request).await.unwrap_err().code(), Code::InvalidArgument);
    }
    for (listener, macaroon, code) in [
        (proxy.interceptors[0], Some(macaroon(&node)), Code::Unimplemented),
        (proxy.address, Some(macaroon(&node).replace('a', "b")), Code::Unknown),
        (proxy.address, None, Code::Unknown),
    ] {
        let channel = channel_to(listener, &node.tls_cert_pem()).await;
        let mut client = JournalServiceClient::new(InterceptedService::new(channel, WithMacaroon(macaroon)));
        assert_eq!(client.update_journal(UpdateJournalRequest::default()).await.unwrap_err().code(), code);
        assert_eq!(client.read_journal(ReadJournalRequest::default()).await.unwrap_err().code(), code);
    }
}
