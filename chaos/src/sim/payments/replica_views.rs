use super::PaymentWorkload;
use crate::cluster::{ReplicaClient, read_all};
use crate::ledger::ReplicaView;
use std::collections::BTreeSet;

/// Each replica's view of every invoice for which a payment was attempted.
pub type ReplicaViews = Vec<ReplicaView>;

/// Collects the views with linearizable reads at each replica.
pub(super) async fn take(payments: &PaymentWorkload, clients: Vec<(u64, ReplicaClient)>) {
    let shared = &payments.shared;
    let paid = shared.ledger.snapshot();
    let ours = paid.iter().filter(|payment| !payment.order.foreign);
    let hashes: BTreeSet<_> = ours.map(|payment| payment.order.hash).collect();
    let mut books = ReplicaViews::new();
    for (id, client) in clients {
        let (invoices, unread) = read_all(&client, &hashes).await;
        let name = format!("replica {id}");
        books.push(ReplicaView { name, invoices, unread, ..ReplicaView::default() });
    }
    *shared.books.lock() = Some(books);
}

impl PaymentWorkload {
    /// Takes the replicas' views, if they have been collected.
    #[must_use]
    pub fn take_replica_views(&self) -> Option<ReplicaViews> {
        self.shared.books.lock().take()
    }
}
