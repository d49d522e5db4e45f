//! The end of a run: waits for the cluster to become idle, then collects the records of replicas and LND nodes.

use super::{Cluster, ClusterError, ReplicaClient, until};
use crate::ledger::{ClusterView, InvoiceView, PaymentRecord, ReplicaView};
use futures::{StreamExt as _, stream};
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::PaymentHash;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// Maximum number of concurrent reads per replica.
const READS: usize = 16;

/// How long to retry reading an invoice from a replica before the ledger check reports it as unreadable.
const READ_DEADLINE: Duration = Duration::from_secs(20);

/// Timeout for observing all replicas at the same applied index.
const HASH_DEADLINE: Duration = Duration::from_secs(30);

/// Polling interval for state hashes. Shorter than the interval between log entries of an idle cluster.
const HASH_POLL: Duration = Duration::from_millis(25);

impl Cluster {
    /// Waits until no HTLC or invoice is in flight, then collects the records of all replicas and LND nodes for the
    /// given payments. If the wait times out, collects them anyway: the ledger check reports whatever is unresolved.
    ///
    /// # Errors
    /// [`ClusterError`] if an LND's records cannot be read.
    pub async fn take_books(
        &mut self,
        payments: &[PaymentRecord],
        within: Duration,
    ) -> Result<ClusterView, ClusterError> {
        // Ignore timeouts: the ledger check later reports any payment that is still unresolved.
        let _ = self.wait_ready(within).await;
        let _ = self.wait_idle(within).await;
        let hashes: BTreeSet<_> = payments
            .iter()
            .filter(|payment| !payment.order.foreign)
            .map(|payment| payment.order.hash)
            .collect();
        let read = self.replicas.iter().map(|replica| read_all(&replica.client, &hashes));
        let read = futures::future::join_all(read).await;
        let seen = self.state_hashes().await;
        let replicas = self
            .replicas
            .iter()
            .zip(read)
            .zip(seen)
            .map(|((replica, (invoices, unread)), state_hashes)| ReplicaView {
                name: replica.name.clone(),
                state_hashes,
                invoices,
                unread,
            })
            .collect();
        let mut lnds = Vec::new();
        for lnd in &self.lnds {
            lnds.push(lnd.books().await?);
        }
        Ok(ClusterView { replicas, lnds })
    }

    async fn wait_idle(&self, within: Duration) -> Result<(), super::WaitError> {
        let client = &self.replicas[0].client;
        until("no HTLC or invoice is in flight", within, || async move {
            for lnd in &self.lnds {
                let state = lnd.state().await.ok()?;
                if state.held_htlcs > 0 || state.mailbox_packets > 0 {
                    return None;
                }
            }
            let busy =
                client.list_invoices().await.ok()?.iter().any(|invoice| {
                    matches!(invoice.state(), InvoiceState::Accepted | InvoiceState::Settling)
                });
            (!busy).then_some(())
        })
        .await
    }

    /// Polls the replicas' state hashes until all have been observed at one common applied index.
    async fn state_hashes(&self) -> Vec<BTreeMap<u64, Vec<u8>>> {
        let mut seen = vec![BTreeMap::new(); self.replicas.len()];
        let deadline = Instant::now() + HASH_DEADLINE;
        while Instant::now() < deadline && common(&seen).is_none() {
            let requests = self.replicas.iter().map(|replica| replica.client.status());
            for (seen, status) in seen.iter_mut().zip(futures::future::join_all(requests).await) {
                if let Ok(status) = status {
                    seen.insert(status.applied_index, status.state_hash.to_vec());
                }
            }
            tokio::time::sleep(HASH_POLL).await;
        }
        seen
    }
}

fn common(seen: &[BTreeMap<u64, Vec<u8>>]) -> Option<u64> {
    let (first, others) = seen.split_first()?;
    first.keys().rev().find(|index| others.iter().all(|other| other.contains_key(index))).copied()
}

/// The invoices that were found, and the error for each invoice that could not be read.
pub type InvoiceReadResults = (BTreeMap<PaymentHash, InvoiceView>, BTreeMap<PaymentHash, String>);

/// Reads these invoices from one replica with linearizable reads.
pub async fn read_all(client: &ReplicaClient, hashes: &BTreeSet<PaymentHash>) -> InvoiceReadResults {
    let mut reads = stream::iter(hashes.iter().copied())
        .map(|hash| async move { (hash, read(client, hash).await) })
        .buffer_unordered(READS);
    let (mut invoices, mut unread) = InvoiceReadResults::default();
    while let Some((hash, read)) = reads.next().await {
        match read {
            Ok(Some(invoice)) => drop(invoices.insert(hash, invoice)),
            Ok(None) => {}
            Err(reason) => drop(unread.insert(hash, reason)),
        }
    }
    (invoices, unread)
}

async fn read(client: &ReplicaClient, hash: PaymentHash) -> Result<Option<InvoiceView>, String> {
    let deadline = Instant::now() + READ_DEADLINE;
    loop {
        match client.invoice(hash).await {
            Ok(invoice) => return Ok(invoice.as_ref().map(InvoiceView::from)),
            Err(error) if Instant::now() >= deadline => return Err(error.to_string()),
            Err(_) => tokio::time::sleep(HASH_POLL).await,
        }
    }
}
