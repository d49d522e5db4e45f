//! Measures the time to answer an invoice request, and what a flood of requests at one proxy does to other work.

use super::{
    BenchOptions,
    drive::LoadDriver,
    generator::PaymentGenerator,
    onions::PaymentShape,
    quantiles::{Quantiles, micros},
    setup,
    shop::PAUSE,
    usage::resident_bytes,
};
use crate::cluster::{Cluster, ProxyProcess, until};
use crate::progress::ProgressLog;
use anyhow::{Context as _, Result, ensure};
use mux_proto::mux::v1::{AddInvoiceRequest, CreateOfferRequest};
use mux_testbed::offer_wallet::{OfferWallet, PreparedRequest};
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep};
use tokio_util::task::AbortOnDropHandle;

const JUNK_INTERVAL: Duration = Duration::from_millis(1);

/// The number of different requests that a flood repeats. The cluster remembers none of them.
const JUNK_REQUESTS: usize = 200;

/// Keeps the timed replies below the rate at which a proxy sends to LND.
const REQUEST_PAUSE: Duration = Duration::from_millis(50);

const MEMORY_SAMPLES: u32 = 6;

const AMOUNT_MSAT: u64 = 100_000;

/// Results of `bench offers`.
#[derive(Clone, Debug, Serialize)]
pub struct OfferResults {
    /// Time until a wallet has a verified invoice. This is an upper bound for what the cluster adds, because it includes
    /// the wallet's checks and the simulated LND's relaying.
    pub request: Quantiles,
    /// The results without junk, and with each kind of it.
    pub floods: Vec<FloodResults>,
    /// Resident bytes of the flooded proxy and of the largest replica, at even intervals of a flood without payments.
    pub sustained_bytes: Vec<(u64, u64)>,
}

/// The results of all rounds with one kind of junk.
#[derive(Clone, Debug, Serialize)]
pub struct FloodResults {
    /// `none`, `undecryptable` or `valid`.
    pub junk: &'static str,
    /// The rate at which the proxy received it.
    pub junk_per_s: f64,
    /// Time from interception to SETTLE, at the flooded node.
    pub htlc: Quantiles,
    /// Latency of `AddInvoice` for a stored invoice.
    pub add_invoice: Quantiles,
    /// Resident memory of the flooded proxy at the end of each round, in bytes.
    pub proxy_bytes: Vec<u64>,
    /// The same for the largest replica.
    pub replica_bytes: Vec<u64>,
}

#[derive(Default)]
struct Flood {
    name: &'static str,
    junk: Arc<Vec<PreparedRequest>>,
    received: f64,
    elapsed: Duration,
    htlc_us: Vec<u64>,
    add_invoice_us: Vec<u64>,
    proxy_bytes: Vec<u64>,
    replica_bytes: Vec<u64>,
}

impl Flood {
    fn of(name: &'static str, prepare: impl Fn() -> Result<PreparedRequest>) -> Result<Self> {
        let junk = (0..JUNK_REQUESTS).map(|_| prepare()).collect::<Result<Vec<_>>>()?;
        Ok(Self { name, junk: Arc::new(junk), ..Self::default() })
    }

    fn into_results(self) -> FloodResults {
        FloodResults {
            junk: self.name,
            junk_per_s: self.received / self.elapsed.as_secs_f64(),
            htlc: Quantiles::of(self.htlc_us),
            add_invoice: Quantiles::of(self.add_invoice_us),
            proxy_bytes: self.proxy_bytes,
            replica_bytes: self.replica_bytes,
        }
    }
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<OfferResults> {
    let (requests, rounds, samples) =
        if options.quick { (10, 1, 20) } else { (100, options.rounds.get(), options.samples.div_ceil(5)) };
    let mut cluster = setup::start(&BenchOptions { proxies: true, ..options.clone() }, "offers").await?;
    cluster.wait_newest_level(setup::READY).await?;
    let request = CreateOfferRequest { amount_msat: AMOUNT_MSAT, ..Default::default() };
    let created = cluster.replicas[0].client.offers.create_offer(request).await?.into_inner();
    let offer = created.offer.context("the replica returned no offer")?.offer;
    let mut wallet = OfferWallet::connect(&cluster.lnds[0]).await?;

    progress.say(format!("offers: {requests} invoice requests, one at a time."));
    let request = time_requests(&mut wallet, &offer, requests).await?;
    let mut floods = [
        Flood { name: "none", ..Flood::default() },
        Flood::of("undecryptable", || wallet.prepare_undecryptable(&offer))?,
        Flood::of("valid", || wallet.prepare(&offer, 1, ""))?,
    ];
    let mut runner = RoundRunner {
        cluster: &cluster,
        proxy: cluster.lnds[0].proxy.as_ref().context("the LND node has no proxy")?,
        generator: PaymentGenerator::open(&cluster).await?,
        driver: LoadDriver::open(&cluster.lnds).await?,
        wallet: Arc::new(wallet),
    };
    // Warm up, so that a cold start does not raise the figures without junk.
    Box::pin(runner.run(&mut Flood::default(), samples.div_ceil(4))).await?;
    for round in 1..=rounds {
        progress.say(format!("offers: round {round} of {rounds}, without junk and with each kind of it."));
        for flood in &mut floods {
            Box::pin(runner.run(flood, samples)).await?;
        }
    }
    let seconds = if options.quick { 1 } else { options.seconds };
    progress.say(format!("offers: memory during {seconds} s of valid requests, without payments."));
    let sustained_bytes = runner.sustain(&floods[2], Duration::from_secs(seconds)).await;
    Ok(OfferResults { request, floods: floods.map(Flood::into_results).into(), sustained_bytes })
}

pub(super) async fn time_requests(wallet: &mut OfferWallet, offer: &str, count: usize) -> Result<Quantiles> {
    let mut samples_us = Vec::new();
    for _ in 0..count {
        let request = wallet.prepare(offer, 1, "")?;
        sleep(REQUEST_PAUSE).await;
        let began = Instant::now();
        wallet.send(&request)?;
        wallet.reply_to(&request).await?;
        samples_us.push(micros(began.elapsed()));
    }
    Ok(Quantiles::of(samples_us))
}

struct RoundRunner<'a> {
    cluster: &'a Cluster,
    proxy: &'a ProxyProcess,
    generator: PaymentGenerator,
    driver: LoadDriver,
    wallet: Arc<OfferWallet>,
}

impl RoundRunner<'_> {
    fn start(&self, flood: &Flood) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(send_junk(Arc::clone(&self.wallet), Arc::clone(&flood.junk))))
    }

    fn memory(&self) -> (u64, u64) {
        let replicas = self.cluster.replicas.iter().map(|replica| resident_bytes(replica.process.pid()));
        (resident_bytes(self.proxy.pid()), replicas.max().unwrap_or(0))
    }

    async fn sustain(&self, flood: &Flood, duration: Duration) -> Vec<(u64, u64)> {
        let (_sender, mut samples) = (self.start(flood), vec![self.memory()]);
        for _ in 0..MEMORY_SAMPLES {
            sleep(duration / MEMORY_SAMPLES).await;
            samples.push(self.memory());
        }
        samples
    }

    async fn run(&mut self, flood: &mut Flood, samples: usize) -> Result<()> {
        let payments = self.generator.make(samples, PaymentShape::SingleAt(0)).await?;
        let (before, began) = (requests_received(self.proxy).await?, Instant::now());
        let sender = self.start(flood);
        for (payment, replica) in payments.into_iter().zip(self.cluster.replicas.iter().cycle()) {
            let paid = self.driver.run([payment], 1, setup::READY).await?;
            ensure!(paid.counts.settled == 1, "a payment did not settle: {:?}", paid.counts);
            flood.htlc_us.extend(paid.delivered_us);
            let called = Instant::now();
            replica
                .client
                .add_invoice(AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..Default::default() })
                .await?;
            flood.add_invoice_us.push(micros(called.elapsed()));
            sleep(PAUSE).await;
        }
        drop(sender);
        flood.elapsed += began.elapsed();
        let (proxy, replica) = self.memory();
        flood.proxy_bytes.push(proxy);
        flood.replica_bytes.push(replica);
        flood.received += requests_received(self.proxy).await? - before;
        Ok(())
    }
}

async fn send_junk(wallet: Arc<OfferWallet>, junk: Arc<Vec<PreparedRequest>>) {
    let mut ticks = interval(JUNK_INTERVAL);
    for request in junk.iter().cycle() {
        ticks.tick().await;
        // A request that the node cannot take lowers the reported rate.
        drop(wallet.send(request));
    }
}

/// Waits until the proxy's queue is empty, and returns how many requests it has delivered or dropped.
async fn requests_received(proxy: &ProxyProcess) -> Result<f64> {
    let counted = until("the proxy's queue is empty", setup::READY, || async {
        proxy.metric("mux_proxy_onion_queue_bytes").await.filter(|bytes| *bytes == 0.0)?;
        let mut sum = 0.0;
        for result in ["delivered", "rate_limited", "queue_full", "expired"] {
            sum += proxy.metric(&format!("mux_proxy_onion_messages_total{{result=\"{result}\"")).await?;
        }
        Some(sum)
    });
    Ok(counted.await?)
}
