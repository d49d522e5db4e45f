//! Follows the invoices that an application has taken over from a front node, and records in the Raft log how each ends.
//!
//! The node's link owner polls, or the leader while the link is down. The command is idempotent, so two replicas may do it.

use crate::link::Links;
use anyhow::bail;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::{self, Invoice, ListInvoiceRequest, ListInvoiceResponse};
use mux_raft::consensus::{Consensus, ProposeError};
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::takeovers::{
    NodeScan, NodeSettlement, SETTLEMENT_BYTES_MAX, TakeoverCommand,
};
use mux_raft::machine::{Reply, State};
use mux_raft::types::{ApplicationId, NodePubkey, PaymentHash};
use muxd_front_node::{LndClient, LndError, Refusal};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const LIST_INVOICES: &str = "/lnrpc.Lightning/ListInvoices";
pub const LOOKUP_INVOICE: &str = "/lnrpc.Lightning/LookupInvoice";
pub const SETTLE_INVOICE: &str = "/invoicesrpc.Invoices/SettleInvoice";
pub const CANCEL_INVOICE: &str = "/invoicesrpc.Invoices/CancelInvoice";

/// The number of invoices or payments that one call lists.
pub const PAGE_SIZE: u64 = 500;

/// The shortest pause between two polls of a node.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A pause is at least this many times as long as the poll before it, so that polls do not keep a slow node busy.
const PAUSE_FACTOR: u32 = 3;

/// Describes a failed call of a takeover, with the remedy if the macaroon does not permit it.
#[must_use]
pub fn describe_failure(alias: &str, error: &LndError) -> String {
    match error {
        LndError::Refused(Refusal::Macaroon { call, .. }) => format!(
            "the cluster's macaroon for front node {alias} does not permit {}: run `muxd setup --take-over` on the \
             node's machine, and pass its join file to `muxcli front-node join`",
            // A client's error text ends before anything that looks like a path.
            call.rsplit('/').next().unwrap_or_default()
        ),
        other => format!("cannot use the earlier invoices on front node {alias}: {other}"),
    }
}

/// Returns the request for [`LOOKUP_INVOICE`].
#[must_use]
pub fn lookup_request(hash: PaymentHash) -> lnrpc::PaymentHash {
    lnrpc::PaymentHash { r_hash: hash.0.to_vec().into(), ..Default::default() }
}

/// Polls the nodes that have a running takeover, until the future is dropped.
pub async fn follow(consensus: Arc<dyn Consensus>, links: Links) {
    let (mut pause, mut logged) = (POLL_INTERVAL, BTreeMap::<String, String>::new());
    loop {
        sleep(pause).await;
        let started = Instant::now();
        let status = consensus.status();
        let (own_id, leads) = {
            let status = status.borrow();
            (status.id, status.leads)
        };
        let due = consensus.state().read(|state| {
            let fronts = state.cluster.front_nodes();
            let own = fronts.filter(|front| front.session.as_ref().map_or(leads, |one| one.owner == own_id));
            Vec::from_iter(own.filter_map(|front| OpenInvoices::at(state, &front.node)))
        });
        for open in due {
            let view = links.views().into_iter().find(|view| view.node == open.scan.node);
            let Some((alias, client)) = view.and_then(|view| Some((view.alias, view.client?))) else {
                continue;
            };
            let Err(error) = Box::pin(open.poll(&*consensus, &client)).await else {
                logged.remove(&alias);
                continue;
            };
            let error = match error.downcast_ref::<LndError>() {
                Some(error) => describe_failure(&alias, error),
                None => format!("{error:#}"),
            };
            if logged.insert(alias.clone(), error.clone()).as_ref() != Some(&error) {
                tracing::warn!(front_node = %alias, %error, "could not follow an application's earlier invoices; retrying");
            }
        }
        pause = POLL_INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
    }
}

/// The invoices of a running takeover that the state does not know to be final.
struct OpenInvoices {
    application: ApplicationId,
    scan: NodeScan,
    hashes: BTreeSet<PaymentHash>,
}

impl OpenInvoices {
    fn at(state: &State, node: &NodePubkey) -> Option<Self> {
        let (application, takeover) = state.applications.takeovers.running_at(node)?;
        Some(Self { application, scan: takeover.scan, hashes: takeover.open.clone() })
    }

    async fn poll(mut self, consensus: &dyn Consensus, client: &LndClient) -> anyhow::Result<()> {
        let mut index_offset = self.scan.final_until;
        while index_offset < self.scan.add_index {
            let request = ListInvoiceRequest {
                pending_only: true,
                index_offset,
                num_max_invoices: PAGE_SIZE,
                ..Default::default()
            };
            let page: ListInvoiceResponse = client.relay(LIST_INVOICES, request).await?;
            for hash in page.invoices.iter().filter_map(|one| PaymentHash::try_from(&one.r_hash[..]).ok()) {
                self.hashes.remove(&hash);
            }
            let Some(last) = page.invoices.last() else { break };
            index_offset = last.add_index;
        }
        for hash in self.hashes {
            let settled = match client.relay::<_, Invoice>(LOOKUP_INVOICE, lookup_request(hash)).await {
                Ok(invoice) if invoice.state() == InvoiceState::Settled => Some(invoice),
                Ok(invoice) if invoice.state() == InvoiceState::Canceled => None,
                Ok(_) => continue,
                // LND deletes only canceled invoices.
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error.into()),
            };
            if let Reply::Rejected(why) = resolve(consensus, self.application, hash, settled).await? {
                bail!("the end of invoice {hash} was rejected: {why}");
            }
        }
        Ok(())
    }
}

/// Records that an invoice was settled, or else that it can no longer be paid.
pub async fn resolve(
    consensus: &dyn Consensus,
    application: ApplicationId,
    hash: PaymentHash,
    settled: Option<Invoice>,
) -> Result<Reply, ProposeError> {
    let resolve = TakeoverCommand::Resolve { hash, settlement: settled.map(trimmed) };
    Ok(consensus.propose(ApplicationCommand::Takeover(application, resolve).into(), None).await?.reply)
}

/// Omits the lists, and then the payment request, of an invoice that exceeds the size of an entry. LND limits the rest.
fn trimmed(mut invoice: Invoice) -> NodeSettlement {
    if invoice.encoded_len() > SETTLEMENT_BYTES_MAX {
        (invoice.htlcs, invoice.route_hints) = (Vec::new(), Vec::new());
    }
    if invoice.encoded_len() > SETTLEMENT_BYTES_MAX {
        (invoice.payment_request, invoice.bolt12_detail) = (String::new(), None);
    }
    NodeSettlement { node_index: invoice.settle_index, invoice: invoice.encode_to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settlement_with_many_parts_fits_into_an_entry_and_keeps_its_amount() {
        let part = lnrpc::InvoiceHtlc { chan_id: u64::MAX, amt_msat: 1_000, ..Default::default() };
        for (parts, kept) in [(2, 2), (900, 0)] {
            let htlcs = vec![part.clone(); parts];
            let settlement =
                trimmed(Invoice { htlcs, amt_paid_msat: 7, settle_index: 3, ..Default::default() });
            assert!(settlement.invoice.len() <= SETTLEMENT_BYTES_MAX);
            let invoice = Invoice::decode(settlement.invoice.as_slice()).unwrap();
            assert_eq!((invoice.htlcs.len(), invoice.amt_paid_msat, settlement.node_index), (kept, 7, 3));
        }
    }
}
