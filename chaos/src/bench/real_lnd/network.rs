//! Two real payers with a channel to each of three real front nodes, and the payments between them.

use super::Payee;
use crate::cluster::until;
use anyhow::{Context as _, Result, ensure};
use mux_proto::{lnrpc::WalletState, mux::v1::AddInvoiceRequest};
use mux_testbed::real::{CAPACITY, Chain, FRONT_NODE, LND_0_22, Lnd, TIMEOUT, rpc};
use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const NETWORK: &str = "simnet";
pub(super) const CHANNELS: usize = 6;
pub(super) const AMOUNT_SAT: i64 = 2_000;

/// Number of payments that one channel can carry. A tenth of the capacity remains for reserves and fees.
pub(super) const PAYMENTS_MAX: usize = (CAPACITY * 9 / 10 / AMOUNT_SAT) as usize;

pub(super) struct Network {
    pub(super) payers: Vec<Lnd>,
    pub(super) fronts: Vec<Lnd>,
    chain: Chain,
}

impl Network {
    pub(super) async fn start(dir: &Path, store: &[&str]) -> Result<Self> {
        let mut chain = Chain::start(NETWORK, dir, "btcd", None).await?;
        let mut miner = Lnd::start(LND_0_22, Duration::ZERO, dir, "payer-1", &chain, &[]).await?;
        miner.become_miner(&mut chain).await?;
        let second = Lnd::start(LND_0_22, Duration::ZERO, dir, "payer-2", &chain, &[]).await?;
        let mut fronts = Vec::new();
        for name in ["alice", "bob", "carol"] {
            // Both set-ups can use these flags. `--requireinterceptor` affects only forwards, because a link settles
            // the node's own invoices without the switch (`processExitHop` in htlcswitch/link.go).
            fronts.push(
                Lnd::start(LND_0_22, Duration::ZERO, dir, name, &chain, &[FRONT_NODE, store].concat())
                    .await?,
            );
        }
        let network = Self { payers: vec![miner, second], fronts, chain };
        network.fund().await?;
        network.open_channels().await?;
        Ok(network)
    }

    fn nodes(&self) -> impl Iterator<Item = &Lnd> {
        self.payers.iter().chain(&self.fronts)
    }

    /// Returns the payer and the front node of each channel. Both take turns, because 2 and 3 are coprime.
    fn pairs(&self) -> impl Iterator<Item = (&Lnd, &Lnd)> {
        self.payers.iter().cycle().zip(self.fronts.iter().cycle()).take(CHANNELS)
    }

    async fn mine(&self, blocks: u32) -> Result<()> {
        self.chain.mine(blocks).await?;
        for lnd in self.nodes() {
            lnd.follow(&self.chain).await?;
        }
        Ok(())
    }

    async fn fund(&self) -> Result<()> {
        self.mine(1).await?;
        let mut sat_by_address = HashMap::new();
        for lnd in self.nodes().skip(1) {
            lnd.wait_state(WalletState::ServerActive).await?;
            sat_by_address.insert(lnd.address().await?, 4 * CAPACITY);
        }
        // The wallet can spend block rewards only after a block that follows its rescan.
        self.mine(1).await?;
        let request = rpc::SendMany { sat_by_address, sat_per_vbyte: 10 };
        self.payers[0].publish(&self.chain, "/lnrpc.Lightning/SendMany", &request).await?;
        self.mine(1).await
    }

    async fn open_channels(&self) -> Result<()> {
        for (payer, front) in self.pairs() {
            payer.open_channel(&self.chain, front, &rpc::OpenChannel::to(&front.pubkey, CAPACITY)).await?;
            self.mine(1).await?;
        }
        self.mine(6).await?;
        for payer in &self.payers {
            let usable =
                || async { (payer.usable_channels().await.ok()? == self.fronts.len()).then_some(()) };
            until("the channels are usable", TIMEOUT, usable).await?;
        }
        Ok(())
    }

    /// Creates invoices, and assigns them to the first `channels` in turn.
    pub(super) async fn prepare(
        &self,
        payee: Payee<'_>,
        count: usize,
        channels: usize,
    ) -> Result<Vec<Payment>> {
        let mut routes = Vec::new();
        for (payer, front) in self.pairs().take(channels) {
            let channel = payer.channels().await?.into_iter().find(|one| one.remote_pubkey == front.pubkey);
            routes.push((payer, front, channel.context("a channel has closed")?.chan_id));
        }
        let mut payments = Vec::new();
        for (payer, front, chan_id) in routes.into_iter().cycle().take(count) {
            let (invoice, last_hop) = match payee {
                Payee::FrontNodes => {
                    let request = rpc::Invoice { value: AMOUNT_SAT, ..Default::default() };
                    let created: rpc::CreatedInvoice =
                        front.client.call("/lnrpc.Lightning/AddInvoice", request).await?;
                    (created.payment_request, payer)
                }
                Payee::Interceptor(interceptor) => (interceptor.add_invoice()?, front),
                Payee::Cluster(deployment) => {
                    let amount_msat = AMOUNT_SAT.unsigned_abs() * 1_000;
                    let request = AddInvoiceRequest { amount_msat, ..Default::default() };
                    (deployment.clients[0].add_invoice(request).await?.payment_request, front)
                }
            };
            let request = rpc::SendPayment {
                outgoing_chan_ids: vec![chan_id],
                last_hop_pubkey: hex::decode(&last_hop.pubkey)?,
                max_parts: 1,
                ..rpc::SendPayment::for_request(invoice)
            };
            payments.push(Payment { payer: payer.client.clone(), request });
        }
        Ok(payments)
    }

    /// Waits until no commitment has an HTLC, which is later than the payer learns the preimage.
    pub(super) async fn wait_resolved(&self) -> Result<()> {
        for lnd in self.nodes() {
            let resolved = || async {
                lnd.channels().await.ok()?.iter().all(|one| one.pending_htlcs.is_empty()).then_some(())
            };
            until("every HTLC is resolved", TIMEOUT, resolved).await?;
        }
        Ok(())
    }
}

/// A prepared payment that has only one possible route.
pub(super) struct Payment {
    payer: rpc::Client,
    request: rpc::SendPayment,
}

impl Payment {
    /// Pays, and returns the time until the payer reported success.
    pub(super) async fn send(self) -> Result<Duration> {
        let began = Instant::now();
        let outcome = tokio::time::timeout(2 * TIMEOUT, self.payer.pay(self.request)).await;
        let payment = outcome.context("a payment is stuck")??;
        ensure!(payment.succeeded(), "a payment failed: {payment:?}");
        Ok(began.elapsed())
    }
}
