//! Helpers that create, cancel and pay invoices in a test cluster.

use crate::cluster::Cluster;
use futures::StreamExt as _;
use mux_raft::archive::{FoundInvoice, InvoicePage};
use mux_raft::consensus::{Consensus as _, ProposeError};
use mux_raft::machine::command::{
    CancelScope, ChainTip, FinalOutcome, HTLCS_PER_ENTRY_MAX, HtlcFinal, ProposedHtlc,
};
use mux_raft::machine::model::reply::HtlcReply;
use mux_raft::machine::model::{FrontNodePolicy, Verdict};
use mux_raft::machine::{Command, Reply};
use mux_raft::testing::{add_invoice, part};
use mux_raft::types::{CircuitKey, Msat, NodePubkey, ReplicaId};

pub(crate) use mux_raft::testing::hash;

const NODE: NodePubkey = NodePubkey([4; 33]);

pub(crate) fn key(number: u64) -> CircuitKey {
    CircuitKey { node: NODE, chan_id: 7, htlc_id: number }
}

/// Commits a command through a replica and returns the reply.
pub(crate) async fn run(cluster: &Cluster, id: ReplicaId, command: Command) -> Reply {
    cluster.ask(id, command).await
}

/// Raises the cluster to the highest feature level, which has an archive.
pub(crate) async fn raise(cluster: &Cluster, id: ReplicaId) {
    assert_eq!(run(cluster, id, Command::raise_feature_level()).await, Reply::Done);
}

/// Adds invoices with a payment request of `text` bytes and cancels them, which archives them immediately.
pub(crate) async fn add_and_cancel(
    cluster: &Cluster,
    id: ReplicaId,
    numbers: std::ops::Range<u64>,
    text: usize,
) {
    let each = futures::stream::iter(numbers).for_each_concurrent(16, |number| async move {
        let added = run(cluster, id, add_invoice(number, text, in_a_minute(cluster, id))).await;
        assert!(matches!(added, Reply::InvoiceAdded { .. }), "{added:?}");
        // Ignore the reply: the invoice may have expired in the meantime.
        run(cluster, id, cancelling(number)).await;
    });
    each.await;
}

/// Adds an invoice with a payment request of `text` bytes that expires in one minute.
pub(crate) async fn add(
    cluster: &Cluster,
    id: ReplicaId,
    number: u64,
    text: usize,
) -> Result<(), ProposeError> {
    add_until(cluster, id, number, text, in_a_minute(cluster, id)).await
}

/// Returns the current log time plus one minute.
fn in_a_minute(cluster: &Cluster, id: ReplicaId) -> u64 {
    cluster.replica(id).state().read(|state| state.time_ms()) + 60_000
}

fn cancelling(number: u64) -> Command {
    Command::CancelInvoice { hash: hash(number), scope: CancelScope::Invoice }
}

/// Adds an invoice with a payment request of `text` bytes that expires at the given log time.
pub(crate) async fn add_until(
    cluster: &Cluster,
    id: ReplicaId,
    number: u64,
    text: usize,
    expires_at_ms: u64,
) -> Result<(), ProposeError> {
    let added = cluster.replica(id).propose(add_invoice(number, text, expires_at_ms), None).await?.reply;
    assert!(matches!(added, Reply::InvoiceAdded { .. }), "{added:?}");
    Ok(())
}

/// Cancels an invoice and ignores the reply, because the invoice is finished either way.
pub(crate) async fn cancel(cluster: &Cluster, id: ReplicaId, number: u64) -> Result<(), ProposeError> {
    cluster.replica(id).propose(cancelling(number), None).await.map(|_| ())
}

/// Pays stateless invoices with HTLCs from one front node, many per log entry.
pub(crate) async fn pay(cluster: &Cluster, id: ReplicaId, numbers: std::ops::Range<u64>) {
    let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    run(cluster, id, Command::PutFrontNode { node: NODE, alias: "a".into(), policy }).await;
    run(cluster, id, Command::AssignLink { node: NODE, replica: Some(id) }).await;
    let stream = crate::cluster::unique_request_id();
    let Reply::Session(session) = run(cluster, id, Command::LinkUp { node: NODE, replica: id, stream }).await
    else {
        panic!("no session")
    };
    let numbers: Vec<u64> = numbers.collect();
    for numbers in numbers.chunks(HTLCS_PER_ENTRY_MAX) {
        let tip = Some(ChainTip { height: 1_000, hash: [0; 32], synced: true });
        run(cluster, id, Command::LinkReport { node: NODE, session, tip, inactive_channels: Vec::new() })
            .await;
        let htlcs = numbers.iter().map(|number| whole_htlc(*number)).collect();
        match run(cluster, id, Command::OfferHtlcs { node: NODE, session, offers: htlcs }).await {
            Reply::Offers(replies) => {
                assert!(
                    replies.iter().all(|reply| *reply == HtlcReply::Decided(Verdict::Settle)),
                    "{replies:?}"
                );
            }
            other => panic!("{other:?}"),
        }
        let settled =
            |number: &u64| HtlcFinal { chan_id: 7, htlc_id: *number, outcome: FinalOutcome::Settled };
        let finals = numbers.iter().map(settled).collect();
        run(cluster, id, Command::HtlcFinals { node: NODE, finals }).await;
    }
}

fn whole_htlc(number: u64) -> ProposedHtlc {
    let whole = Msat(1_000);
    ProposedHtlc {
        hash: hash(number),
        outgoing_amount_msat: whole,
        incoming_amount_msat: whole,
        ..part(number)
    }
}

/// Replays the HTLC of an archived invoice on the existing link, and returns the response.
pub(crate) async fn replay(cluster: &Cluster, id: ReplicaId, number: u64) -> HtlcReply {
    let front =
        |state: &mux_raft::machine::State| state.cluster.front_node(&NODE).map(|front| front.last_session);
    let session = cluster.replica(id).state().read(front).unwrap();
    match run(cluster, id, Command::OfferHtlcs { node: NODE, session, offers: vec![whole_htlc(number)] })
        .await
    {
        Reply::Offers(replies) => replies[0],
        other => panic!("{other:?}"),
    }
}

/// Returns all of a replica's invoices, from memory and the archive, ordered by add_index.
pub(crate) fn listed(cluster: &Cluster, id: ReplicaId) -> Vec<FoundInvoice> {
    let order = mux_raft::archive::InvoiceOrder::Added;
    let page = InvoicePage { order, first: 1, last: u64::MAX, newest_first: false, limit: usize::MAX };
    cluster.replica(id).state().list_invoices(page).unwrap()
}
