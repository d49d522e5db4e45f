//! The records of the cluster and the simulated LND nodes at the end of a run, for comparison with the payer's ledger.

use mux_proto::{lndsim::v1::HtlcEntry, mux::v1 as mux};
use mux_raft::types::{LogIndex, NodePubkey, PaymentHash};
use std::collections::BTreeMap;

/// Everything that is compared with the payer's ledger. Collected while the cluster is idle.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// Every replica's view.
    pub replicas: Vec<ReplicaView>,
    /// Every simulated LND's records.
    pub lnds: Vec<LndView>,
}

/// The state reported by one replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaView {
    /// The replica's display name.
    pub name: String,
    /// The observed rolling state hashes, by applied index.
    pub state_hashes: BTreeMap<LogIndex, Vec<u8>>,
    /// The invoices that linearizable reads on this replica found.
    pub invoices: BTreeMap<PaymentHash, InvoiceView>,
    /// The error for each read that failed. An invoice that does not exist is not listed here.
    pub unread: BTreeMap<PaymentHash, String>,
}

/// An invoice as reported by a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InvoiceView {
    /// The invoice's state.
    pub state: mux::InvoiceState,
    /// The amount that the cluster decided to settle; set from SETTLING on.
    pub paid_msat: u64,
    /// The amount that LND confirmed as received.
    pub received_msat: u64,
    /// The Raft log's timestamp of the decision to settle, or 0 if undecided. In Unix milliseconds, give or take the
    /// replicas' clock skew.
    pub decided_at_ms: u64,
    /// The real time of the decision, as observed by the simulation. It can differ from `decided_at_ms`, because the
    /// Raft log's clock stalls without a quorum. Outside the simulation the two are equal.
    pub seen_decided_ms: u64,
    /// The time at which the settle decision first appeared in a Raft log, as observed by the simulation. Without a
    /// quorum it may commit much later, and HTLC updates in between cannot change it. Equals `decided_at_ms` outside
    /// the simulation.
    pub proposed_ms: u64,
    /// Whether the replica returned the preimage.
    pub shows_preimage: bool,
    /// The invoice's HTLCs.
    pub htlcs: Vec<HtlcView>,
}

impl InvoiceView {
    /// Returns whether the cluster decided to settle the invoice.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        matches!(
            self.state,
            mux::InvoiceState::Settling | mux::InvoiceState::Settled | mux::InvoiceState::Partial
        )
    }

    /// Returns whether the preimage was exposed before the decision, to a client that could pass it to the payer.
    #[must_use]
    pub fn shows_too_early(&self) -> bool {
        self.shows_preimage && !self.is_decided()
    }

    /// Returns whether the invoice has no payment in flight.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        !matches!(self.state, mux::InvoiceState::Accepted | mux::InvoiceState::Settling)
    }
}

impl From<&mux::Invoice> for InvoiceView {
    fn from(invoice: &mux::Invoice) -> Self {
        Self {
            state: invoice.state(),
            paid_msat: invoice.amount_paid_msat,
            received_msat: invoice.amount_received_msat,
            decided_at_ms: invoice.decided_at_ms,
            seen_decided_ms: invoice.decided_at_ms,
            proposed_ms: invoice.decided_at_ms,
            shows_preimage: !invoice.preimage.is_empty(),
            htlcs: invoice.htlcs.iter().map(HtlcView::from).collect(),
        }
    }
}

/// An HTLC as reported by a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HtlcView {
    /// The front node's public key.
    pub front: Vec<u8>,
    /// The incoming channel.
    pub chan_id: u64,
    /// The HTLC's index in that channel.
    pub htlc_id: u64,
    /// The cluster's decision: `held`, `settle`, or the reason for failing the HTLC.
    pub verdict: String,
    /// The final resolution.
    pub final_state: String,
}

impl From<&mux::HtlcInfo> for HtlcView {
    fn from(htlc: &mux::HtlcInfo) -> Self {
        Self {
            front: htlc.front_node.clone().into(),
            chan_id: htlc.chan_id,
            htlc_id: htlc.htlc_id,
            verdict: htlc.verdict.clone(),
            final_state: htlc.r#final.clone(),
        }
    }
}

/// The records of one simulated LND.
#[derive(Clone, Debug)]
pub struct LndView {
    /// The node's display name.
    pub alias: String,
    /// The node's public key.
    pub node: NodePubkey,
    /// Every HTLC that the node ever received.
    pub htlcs: Vec<HtlcEntry>,
    /// Descriptions of incorrect client behavior that the node observed.
    pub complaints: Vec<String>,
}
