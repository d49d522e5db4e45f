//! Reads the paying nodes' own records with the permissions of a tracking macaroon.

use super::Sender;
use super::nodes::PayingNodeError;
use super::timers::PAGE_TIMEOUT;
use mux_proto::lnrpc::{ListPaymentsRequest, Payment};
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::NodeKind;
use tokio::time::timeout;

const PAGE_SIZE: u64 = 1_000;

/// Reads all payments of a node, oldest first. The status shows its progress until it is dropped.
pub(super) struct History<'a> {
    sender: &'a Sender,
    node: NodePubkey,
    offset: u64,
}

impl History<'_> {
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<Payment>>, PayingNodeError> {
        let page = self.sender.page(&self.node, self.offset, false).await?;
        let Some(last) = page.iter().map(|payment| payment.payment_index).max() else { return Ok(None) };
        self.offset = last;
        *self.sender.read_counts.lock().entry(self.node).or_default() += page.len() as u64;
        Ok(Some(page))
    }
}

impl Drop for History<'_> {
    fn drop(&mut self) {
        self.sender.read_counts.lock().remove(&self.node);
    }
}

impl Sender {
    pub(super) const fn history(&self, node: NodePubkey) -> History<'_> {
        History { sender: self, node, offset: 0 }
    }

    /// Returns the LND nodes of the cluster that have a paying macaroon, even if they may no longer pay. Core Lightning
    /// nodes never pay for the cluster.
    pub fn nodes_with_payments(&self) -> Vec<NodePubkey> {
        let Some(nodes) = self.nodes() else { return Vec::new() };
        let (effective, views) = (nodes.effective(), nodes.links.views());
        let is_cln = |node: &NodePubkey| {
            views.iter().any(|view| view.node == *node && view.kind == Some(NodeKind::Cln))
        };
        let lnds = effective.paying.keys().copied().filter(|node| !is_cln(node));
        self.read(|state| lnds.filter(|node| state.cluster.front_node(node).is_some()).collect())
    }

    /// Returns the page of a node's payments before this `payment_index`, or the newest page for 0.
    pub async fn records_before(
        &self,
        node: &NodePubkey,
        index_offset: u64,
    ) -> Result<Vec<Payment>, PayingNodeError> {
        self.page(node, index_offset, true).await
    }

    async fn page(
        &self,
        node: &NodePubkey,
        index_offset: u64,
        reversed: bool,
    ) -> Result<Vec<Payment>, PayingNodeError> {
        let request = ListPaymentsRequest {
            include_incomplete: true,
            index_offset,
            max_payments: PAGE_SIZE,
            reversed,
            ..ListPaymentsRequest::default()
        };
        let page = timeout(PAGE_TIMEOUT, self.client(node).await?.list(request)).await;
        Ok(page.map_err(|_| PayingNodeError::Silent)??.payments)
    }

    /// Returns a node's current record of a hash.
    pub async fn record_at(
        &self,
        node: &NodePubkey,
        hash: &PaymentHash,
    ) -> Result<Option<Payment>, PayingNodeError> {
        let client = self.client(node).await?;
        let found = timeout(PAGE_TIMEOUT, client.track(hash)).await;
        Ok(found.map_err(|_| PayingNodeError::Silent)??.map(|(record, _)| record))
    }
}
