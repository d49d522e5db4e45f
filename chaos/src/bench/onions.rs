//! Builds the HTLCs of a payment, with real onions, so that during a measurement the payers only have to send
//! them.

use crate::{
    cluster::Lnd,
    payer::{
        FrontPeer as _,
        invoice::{InvoiceRouteHint, PayableInvoice},
        onion::{self, HintedHop, PartTerms},
    },
};
use anyhow::{Context as _, Result};
use mux_proto::lndsim::v1::AddHtlcRequest;
use mux_raft::types::{NodePubkey, PaymentHash, PaymentSecret};
use std::sync::Arc;

/// Amount of each part, in msat. It is small so that the channels have liquidity for millions of payments.
pub(super) const PART_MSAT: u64 = 1_000;

/// Blocks that a payer adds to the invoice's final CLTV delta.
const RESERVE_BLOCKS: u32 = 6;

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

impl PaymentShape {
    const fn parts(self) -> usize {
        match self {
            Self::Single | Self::SingleAt(_) => 1,
            Self::Parts(parts) => parts,
        }
    }

    pub(super) const fn total_msat(self) -> u64 {
        PART_MSAT * self.parts() as u64
    }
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

/// What a payer knows about one payee.
#[derive(Clone)]
pub(super) struct OnionBuilder {
    payee: NodePubkey,
    pub(super) min_final_cltv: u32,
    height: u32,
    routes: Vec<FrontNodeRoute>,
}

impl OnionBuilder {
    /// Reads the payee, the CLTV delta and a route hint for every node from sample invoices, as a payer would.
    pub(super) async fn open(lnds: &[Lnd], samples: &[String]) -> Result<Self> {
        let samples =
            samples.iter().map(|text| PayableInvoice::parse(text)).collect::<Result<Vec<_>, _>>()?;
        let first = samples.first().context("there is no sample invoice")?;
        let (mut routes, mut height) = (Vec::new(), 0);
        for lnd in lnds {
            let hint = samples.iter().flat_map(|sample| &sample.hints).find(|hint| hint.front == lnd.node);
            let hint =
                hint.with_context(|| format!("no invoice has a route hint for {}", lnd.alias))?.clone();
            let inbound = lnd.state().await?.channels.into_iter().filter(|channel| channel.remote_msat > 0);
            let channels = inbound.map(|channel| channel.chan_id).collect();
            height = lnd.peer.height().await?;
            routes.push(FrontNodeRoute { hint, channels });
        }
        Ok(Self { payee: first.payee, min_final_cltv: first.min_final_cltv, height, routes })
    }

    /// Prepares one payment. `number` selects the front nodes and channels.
    pub(super) fn payment(
        &self,
        number: usize,
        shape: PaymentShape,
        hash: PaymentHash,
        secret: PaymentSecret,
    ) -> Result<PreparedPayment> {
        let terms = PartTerms {
            amount_msat: PART_MSAT,
            total_msat: shape.total_msat(),
            height: self.height,
            final_cltv: self.min_final_cltv + RESERVE_BLOCKS,
            hash,
            secret,
        };
        let parts = (0..shape.parts()).map(|part| {
            let lane = match shape {
                PaymentShape::SingleAt(lane) => lane,
                PaymentShape::Single | PaymentShape::Parts(_) => (number + part) % self.routes.len(),
            };
            self.part(lane, number, &terms)
        });
        Ok(PreparedPayment { parts: parts.collect::<Result<_, _>>()? })
    }

    /// Prepares a payment for each of these BOLT 11 invoices.
    pub(super) async fn pay(
        &self,
        invoices: Vec<String>,
        shape: PaymentShape,
    ) -> Result<Vec<PreparedPayment>> {
        let builder = self.clone();
        on_all_cores(invoices.len(), move |number| {
            let invoice = PayableInvoice::parse(&invoices[number])?;
            builder.payment(number, shape, invoice.hash, invoice.secret)
        })
        .await
    }

    fn part(&self, lane: usize, number: usize, terms: &PartTerms) -> Result<PreparedHtlc> {
        let route = &self.routes[lane];
        let fee_msat = route.hint.fee_msat(PART_MSAT).unwrap_or(0);
        let hop = HintedHop {
            front: route.hint.front,
            payee: self.payee,
            scid: route.hint.scid,
            fee_msat,
            cltv_delta: route.hint.cltv_delta,
        };
        let onion = onion::build_last_hop(&hop, terms)?;
        let htlc = AddHtlcRequest {
            chan_id: route.channels[number / self.routes.len() % route.channels.len()],
            payment_hash: terms.hash.0.to_vec().into(),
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

/// Prepares the payments with the numbers below `count` on all cores, outside the async worker threads.
pub(super) async fn on_all_cores(
    count: usize,
    prepare: impl Fn(usize) -> Result<PreparedPayment> + Send + Sync + 'static,
) -> Result<Vec<PreparedPayment>> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (prepare, mut jobs) = (Arc::new(prepare), Vec::new());
    // Give each job a contiguous range, so that the front nodes still alternate in the combined list.
    let share = count.div_ceil(cores).max(1);
    for first in (0..count).step_by(share) {
        let (prepare, share) = (Arc::clone(&prepare), first..count.min(first + share));
        jobs.push(tokio::task::spawn_blocking(move || share.map(&*prepare).collect::<Result<Vec<_>>>()));
    }
    let mut all = Vec::with_capacity(count);
    for job in jobs {
        all.extend(job.await??);
    }
    Ok(all)
}
