//! An interceptor that settles each HTLC at once, and does nothing else. Its figures show what any interceptor costs.

use super::network::{AMOUNT_SAT, Network};
use anyhow::{Context as _, Result, anyhow};
use futures::TryStreamExt as _;
use lightning::bitcoin::hashes::{Hash as _, sha256};
use lightning::bolt11_invoice::{
    Currency, InvoiceBuilder, PaymentSecret, RouteHint, RouteHintHop, RoutingFees,
};
use mux_proto::routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction};
use mux_testbed::real::{Lnd, rpc};
use parking_lot::Mutex;
use secp256k1::{SECP256K1, SecretKey};
use std::{collections::HashMap, sync::Arc, time::UNIX_EPOCH};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;

/// The channel in the route hints. No node has it.
const HINT_SCID: u64 = 12_345;

/// The preimages of the unpaid invoices, by hash.
type Preimages = Arc<Mutex<HashMap<Vec<u8>, [u8; 32]>>>;

/// One interceptor stream at each front node.
pub(super) struct TrivialInterceptor {
    preimages: Preimages,
    hints: Vec<RouteHint>,
    fronts: Vec<rpc::Client>,
}

impl TrivialInterceptor {
    pub(super) fn new(network: &Network) -> Result<Self> {
        let hints = network.fronts.iter().map(hint).collect::<Result<_>>()?;
        let fronts = network.fronts.iter().map(|front| front.client.clone()).collect();
        Ok(Self { preimages: Preimages::default(), hints, fronts })
    }

    /// Runs the streams while `work` does. They open at once, and `work` creates its invoices before it pays.
    pub(super) async fn serve<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let settle = |front: &rpc::Client| settle_all(front.clone(), Arc::clone(&self.preimages));
        let mut streams: JoinSet<_> = self.fronts.iter().map(settle).collect();
        tokio::select! {
            done = work => done,
            Some(ended) = streams.join_next() => ended?.and(Err(anyhow!("LND ended the interceptor stream"))),
        }
    }

    /// Returns a new invoice of a virtual node, with a hint for each front node.
    pub(super) fn add_invoice(&self) -> Result<String> {
        let (preimage, key): ([u8; 32], _) = (rand::random(), SecretKey::from_slice(&[1; 32])?);
        let hash = sha256::Hash::hash(&preimage);
        self.preimages.lock().insert(hash.to_byte_array().to_vec(), preimage);
        let builder = InvoiceBuilder::new(Currency::Simnet)
            .description(String::new())
            .payment_hash(hash)
            .payment_secret(PaymentSecret(rand::random()))
            .duration_since_epoch(UNIX_EPOCH.elapsed()?)
            .min_final_cltv_expiry_delta(80)
            .amount_milli_satoshis(AMOUNT_SAT.unsigned_abs() * 1_000);
        let builder = self.hints.iter().cloned().fold(builder, InvoiceBuilder::private_route);
        let invoice = builder.build_signed(|message| SECP256K1.sign_ecdsa_recoverable(message, &key));
        Ok(invoice.ok().context("cannot sign an invoice")?.to_string())
    }
}

fn hint(front: &Lnd) -> Result<RouteHint> {
    Ok(RouteHint(vec![RouteHintHop {
        src_node_id: front.pubkey.parse()?,
        short_channel_id: HINT_SCID,
        fees: RoutingFees { base_msat: 0, proportional_millionths: 0 },
        cltv_expiry_delta: 40,
        htlc_minimum_msat: None,
        htlc_maximum_msat: None,
    }]))
}

async fn settle_all(front: rpc::Client, preimages: Preimages) -> Result<()> {
    let (responses, queued) = mpsc::channel(super::WINDOW_MAX);
    let mut htlcs = front.intercept(ReceiverStream::new(queued)).await?;
    while let Some(htlc) = htlcs.try_next().await? {
        let preimage = preimages.lock().remove(&*htlc.payment_hash).context("an HTLC has no invoice")?;
        let response = ForwardHtlcInterceptResponse {
            incoming_circuit_key: htlc.incoming_circuit_key,
            action: ResolveHoldForwardAction::Settle.into(),
            preimage: preimage.to_vec().into(),
            ..Default::default()
        };
        responses.send(response).await?;
    }
    Ok(())
}
