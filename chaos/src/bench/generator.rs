//! Prepares payments with real stateless invoices and real onions in advance, so that during a measurement the payers
//! only have to send them.
//!
//! The payment hash and secret are issued with the cluster's keys by the same code that the API calls. Only the BOLT 11
//! signature is skipped, because no replica ever sees the encoded invoice again. LDK builds the onions.

use crate::{
    cluster::Cluster,
    payer::{
        FrontPeer as _,
        invoice::{InvoiceRouteHint, PayableInvoice},
        onion::{self, HintedHop, PartTerms},
    },
};
use anyhow::{Result, anyhow};
use mux_proto::{
    lndsim::v1::AddHtlcRequest,
    mux::v1::{AddInvoiceRequest, add_invoice_request::What},
};
use mux_raft::{
    machine::model::{InvoiceKind, InvoiceTerms},
    types::{Msat, NodePubkey, PaymentSecret},
};
use muxd::{
    keys::{ClusterKeys, ClusterSeed},
    secrets::KEY_EPOCH,
};
use std::time::Duration;

/// Amount of each part, in msat. It is small so that the channels have liquidity for millions of payments.
pub(super) const PART_MSAT: u64 = 1_000;

/// Blocks that a payer adds to the invoice's final CLTV delta.
const RESERVE_BLOCKS: u32 = 6;

const INVOICE_EXPIRY: Duration = Duration::from_secs(24 * 3600);

/// How a payment is split and which front nodes its parts use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PaymentShape {
    /// One part; successive payments rotate over the front nodes.
    Single,
    /// One part, through the front node with this index.
    SingleAt(usize),
    /// This number of parts, distributed round-robin over the front nodes.
    Parts(usize),
}

pub(super) struct PreparedHtlc {
    /// Index of the front node.
    pub(super) lane: usize,
    pub(super) htlc: AddHtlcRequest,
}

pub(super) struct PreparedPayment {
    pub(super) parts: Vec<PreparedHtlc>,
}

/// A front node's route hint, and the channels through which payers reach that node.
#[derive(Clone)]
struct FrontNodeRoute {
    hint: InvoiceRouteHint,
    channels: Vec<u64>,
}

#[derive(Clone)]
pub(super) struct PaymentGenerator {
    keys: ClusterKeys,
    payee: NodePubkey,
    min_final_cltv: u32,
    height: u32,
    expires_at_ms: u64,
    routes: Vec<FrontNodeRoute>,
}

impl PaymentGenerator {
    /// Creates a sample invoice and reads the payee, route hints and CLTV delta from it, as a payer would.
    pub(super) async fn open(cluster: &Cluster) -> Result<Self> {
        let request = AddInvoiceRequest {
            amount_msat: PART_MSAT,
            what: Some(What::Description("sample".into())),
            expiry_secs: INVOICE_EXPIRY.as_secs(),
            stateless: true,
            ..AddInvoiceRequest::default()
        };
        let sample = cluster.merchant().add_invoice(request).await?;
        let invoice = PayableInvoice::parse(&sample.payment_request)?;
        let seed = ClusterSeed::load(&cluster.dir().join("cluster").join("seed"))?;
        let mut routes = Vec::new();
        let mut height = 0;
        for lnd in &cluster.lnds {
            let hint = invoice.hints.iter().find(|hint| hint.front == lnd.node).cloned();
            let hint =
                hint.ok_or_else(|| anyhow!("the sample invoice has no route hint for {}", lnd.alias))?;
            let channels = lnd.state().await?.channels.iter().map(|channel| channel.chan_id).collect();
            height = lnd.peer.height().await?;
            routes.push(FrontNodeRoute { hint, channels });
        }
        Ok(Self {
            keys: ClusterKeys::derive(&seed),
            payee: invoice.payee,
            min_final_cltv: invoice.min_final_cltv,
            height,
            expires_at_ms: sample.expires_at_ms,
            routes,
        })
    }

    /// Prepares `count` payments on all cores, outside the async worker threads.
    pub(super) async fn make(&self, count: usize, shape: PaymentShape) -> Result<Vec<PreparedPayment>> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let mut jobs = Vec::new();
        // Give each job a contiguous range, so that the front nodes still alternate in the combined list.
        let share = count.div_ceil(cores).max(1);
        for first in (0..count).step_by(share) {
            let generator = self.clone();
            let share = first..count.min(first + share);
            jobs.push(tokio::task::spawn_blocking(move || {
                share.map(|number| generator.payment(number, shape)).collect::<Result<Vec<_>, _>>()
            }));
        }
        let mut all = Vec::with_capacity(count);
        for job in jobs {
            all.extend(job.await??);
        }
        Ok(all)
    }

    /// Prepares one payment. `number` selects the front nodes and channels.
    pub(super) fn payment(&self, number: usize, shape: PaymentShape) -> Result<PreparedPayment> {
        let parts = match shape {
            PaymentShape::Single | PaymentShape::SingleAt(_) => 1,
            PaymentShape::Parts(parts) => parts,
        };
        let total_msat = PART_MSAT * u64::try_from(parts).unwrap_or(1);
        let terms = InvoiceTerms {
            kind: InvoiceKind::Stateless,
            amount_msat: Msat(total_msat),
            expires_at_ms: self.expires_at_ms,
            min_final_cltv: u16::try_from(self.min_final_cltv).unwrap_or(u16::MAX),
            key_epoch: KEY_EPOCH,
        };
        let (secret, hash) = self.keys.secrets().issue(&terms, &mut rand::rng())?;
        let parts = (0..parts).map(|part| {
            let lane = match shape {
                PaymentShape::SingleAt(lane) => lane,
                PaymentShape::Single | PaymentShape::Parts(_) => (number + part) % self.routes.len(),
            };
            self.part(lane, number, hash, &secret, total_msat)
        });
        Ok(PreparedPayment { parts: parts.collect::<Result<_, _>>()? })
    }

    fn part(
        &self,
        lane: usize,
        number: usize,
        hash: mux_raft::types::PaymentHash,
        secret: &PaymentSecret,
        total_msat: u64,
    ) -> Result<PreparedHtlc> {
        let route = &self.routes[lane];
        let fee_msat = route.hint.fee_msat(PART_MSAT).unwrap_or(0);
        let hop = HintedHop {
            front: route.hint.front,
            payee: self.payee,
            scid: route.hint.scid,
            fee_msat,
            cltv_delta: route.hint.cltv_delta,
        };
        let terms = PartTerms {
            amount_msat: PART_MSAT,
            total_msat,
            height: self.height,
            final_cltv: self.min_final_cltv + RESERVE_BLOCKS,
            hash,
            secret: secret.clone(),
        };
        let onion = onion::build_last_hop(&hop, &terms)?;
        let htlc = AddHtlcRequest {
            chan_id: route.channels[number / self.routes.len() % route.channels.len()],
            payment_hash: hash.0.to_vec().into(),
            incoming_amount_msat: onion.amount_msat + fee_msat,
            outgoing_amount_msat: onion.amount_msat,
            incoming_expiry: onion.expiry + u32::from(route.hint.cltv_delta),
            outgoing_expiry: onion.expiry,
            outgoing_requested_chan_id: route.hint.scid,
            onion_blob: onion.packet.into(),
            ..AddHtlcRequest::default()
        };
        Ok(PreparedHtlc { lane, htlc })
    }

    /// Returns the total amount that the front nodes receive for `parts` HTLCs, including fees.
    pub(super) fn received_msat(&self, parts: u64) -> u64 {
        let fee_msat = self.routes.first().and_then(|route| route.hint.fee_msat(PART_MSAT)).unwrap_or(0);
        parts.saturating_mul(PART_MSAT + fee_msat)
    }
}
