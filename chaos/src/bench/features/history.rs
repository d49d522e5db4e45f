//! Gives an application a random history: paid, expired, canceled and hold invoices, and payouts of which a few fail.

use super::calls::payout;
use super::outside::Outside;
use crate::bench::drive::LoadDriver;
use crate::bench::onions::{OnionBuilder, PART_MSAT, PaymentShape};
use crate::bench::setup;
use crate::cluster::{Cluster, ReplicaClient, until};
use crate::progress::ProgressLog;
use anyhow::{Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mux_proto::lndsim::v1::OpenChannelRequest;
use mux_proto::mux::v1::add_invoice_request::What;
use mux_proto::mux::v1::{
    AddInvoiceRequest, InvoiceState, OutgoingPayment, OutgoingPaymentState, PayRequest,
};
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::ledger::unix_ms;
use mux_testbed::lndsim::payee::{ForeignInvoice, RouteResult};
use mux_testbed::payer::invoice::PayableInvoice;
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rand::{Rng, RngExt as _};
use std::path::PathBuf;
use std::time::Duration;

/// The number of invoices that are created before they are paid.
const CHUNK: usize = 5_000;

/// The number of concurrent calls, and of payments in flight.
pub(super) const WINDOW: usize = 128;

/// The number of invoices that the timed calls can use up.
pub(super) const SPARE: usize = 50;

const WORDS: [&str; 12] = [
    "Order",
    "tea",
    "Café",
    "annual plan",
    "refund of",
    "ticket",
    "Größe",
    "top-up",
    "for table",
    "注文",
    "gift card",
    "#",
];

pub(super) fn description(random: &mut impl Rng) -> String {
    let count = random.random_range(1..6);
    format!("{} {}", Vec::from_iter(WORDS.sample(random, count).copied()).join(" "), random.random::<u32>())
}

/// An invoice or a payout.
#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) hash: Vec<u8>,
    pub(super) request: String,
    pub(super) reference: String,
    /// For a payout, its index.
    pub(super) add_index: u64,
    pub(super) created_s: u64,
}

/// What the timed calls can name.
#[derive(Default)]
pub(super) struct Known {
    pub(super) invoices: Vec<Record>,
    pub(super) hold_addresses: Vec<Vec<u8>>,
    payouts: Vec<Record>,
    /// The hashes of open invoices, and the preimages of accepted ones.
    pub(super) open: Mutex<Vec<Vec<u8>>>,
    accepted: Mutex<Vec<[u8; 32]>>,
    pub(super) recent_add_index: u64,
    pub(super) began_ms: u64,
    pub(super) keyed_payout: String,
    pub(super) lnurl: String,
}

fn any<T: Clone + Default>(all: &[T]) -> T {
    all.choose(&mut rand::rng()).cloned().unwrap_or_default()
}

impl Known {
    pub(super) fn invoice(&self) -> Record {
        any(&self.invoices)
    }

    pub(super) fn payout(&self) -> Record {
        any(&self.payouts)
    }

    pub(super) fn hold_address(&self) -> Vec<u8> {
        any(&self.hold_addresses)
    }

    pub(super) fn take_open(&self) -> Vec<u8> {
        self.open.lock().pop().unwrap_or_default()
    }

    pub(super) fn take_accepted(&self) -> [u8; 32] {
        self.accepted.lock().pop().unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Paid,
    Expired,
    /// A hold invoice that is canceled.
    Canceled,
    Open,
}

pub(super) struct History {
    pub(super) macaroon: PathBuf,
    pub(super) shops: Vec<ReplicaClient>,
    onions: OnionBuilder,
    driver: LoadDriver,
    /// A sample of the records, and the numbers of all.
    known: Known,
    invoices: usize,
    payouts: usize,
}

impl History {
    pub(super) async fn begin(cluster: &Cluster) -> Result<Self> {
        let macaroon = cluster.add_shop().await?;
        let shops = cluster.replicas.iter().map(|replica| replica.client.with_macaroon(&macaroon));
        let shops = shops.collect::<Result<Vec<_>, _>>()?;
        let sample = AddInvoiceRequest { stateless: true, ..Default::default() };
        let samples = [cluster.merchant().add_invoice(sample).await?.payment_request];
        let (onions, driver) =
            (OnionBuilder::open(&cluster.lnds, &samples).await?, LoadDriver::open(&cluster.lnds).await?);
        // A thousand payouts in flight need more HTLC slots.
        for lnd in cluster.lnds.iter().cycle().take(4 * cluster.lnds.len()) {
            let funded =
                OpenChannelRequest { capacity_sat: 10_000_000, local_sat: 10_000_000, ..Default::default() };
            lnd.control().open_channel(funded).await?;
        }
        let known = Known { began_ms: unix_ms(), keyed_payout: payout(), ..Known::default() };
        Ok(Self { macaroon, shops, onions, driver, known, invoices: 0, payouts: 0 })
    }

    pub(super) async fn grow(
        &mut self,
        cluster: &Cluster,
        invoices: usize,
        progress: &ProgressLog,
    ) -> Result<()> {
        while self.invoices < invoices {
            let count = CHUNK.min(invoices - self.invoices);
            let fates = (0..count).map(|at| match rand::random_range(0..100) {
                _ if at == 0 => Fate::Canceled,
                0..2 => Fate::Canceled,
                2..30 => Fate::Expired,
                _ => Fate::Paid,
            });
            let added = self.add(fates).await?;
            let paid =
                added.iter().filter(|(fate, _)| *fate == Fate::Paid).map(|(_, one)| one.request.clone());
            self.pay(paid.collect()).await?;
            for (_, hold) in added.iter().filter(|(fate, _)| *fate == Fate::Canceled).take(3) {
                self.known.hold_addresses.push(PayableInvoice::parse(&hold.request)?.secret.0.to_vec());
            }
            self.known.invoices.extend(added.into_iter().step_by(50).map(|(_, one)| one));
            self.invoices += count;
            self.pay_out(self.invoices / 10 - self.payouts).await?;
            if self.invoices.is_multiple_of(20 * CHUNK) {
                progress.say(format!("features: {} invoices and {} payouts.", self.invoices, self.payouts));
            }
        }
        let client = &cluster.replicas[0].client;
        let is_quiet = || async {
            (client.status().await.ok()?.invoices_by_state.get("open").is_none_or(|open| *open < 1_000))
                .then_some(())
        };
        Ok(until("the unpaid invoices have expired", setup::READY, is_quiet).await?)
    }

    async fn add(&self, fates: impl Iterator<Item = Fate>) -> Result<Vec<(Fate, Record)>> {
        let add = |(fate, shop): (Fate, &ReplicaClient)| {
            let (shop, reference) = (shop.clone(), format!("order-{}", rand::random::<u64>()));
            let request = AddInvoiceRequest {
                amount_msat: PART_MSAT,
                what: Some(What::Description(description(&mut rand::rng()))),
                expiry_secs: if fate == Fate::Expired { 2 } else { 86_400 },
                payment_hash: if fate == Fate::Canceled {
                    rand::random::<[u8; 32]>().to_vec().into()
                } else {
                    Default::default()
                },
                reference: reference.clone(),
                ..Default::default()
            };
            async move {
                let added = shop.add_invoice(request).await?;
                if fate == Fate::Canceled {
                    shop.cancel(PaymentHash::try_from(&added.hash[..])?, "").await?;
                }
                let (hash, request, created_s) =
                    (added.hash.to_vec(), added.payment_request, unix_ms() / 1_000);
                anyhow::Ok((fate, Record { hash, request, reference, add_index: added.add_index, created_s }))
            }
        };
        stream::iter(fates.zip(self.shops.iter().cycle())).map(add).buffered(WINDOW).try_collect().await
    }

    /// Creates invoices for [`Self::pay`].
    pub(super) async fn payable(&self, count: usize) -> Result<Vec<String>> {
        Ok(self
            .add(std::iter::repeat_n(Fate::Paid, count))
            .await?
            .into_iter()
            .map(|(_, one)| one.request)
            .collect())
    }

    pub(super) async fn pay(&mut self, requests: Vec<String>) -> Result<()> {
        let payments = self.onions.pay(requests, PaymentShape::Single).await?;
        let run = self.driver.run(payments, WINDOW, Duration::MAX).await?;
        ensure!(run.counts.failed == 0, "payments failed: {:?}", run.counts.reasons);
        Ok(())
    }

    async fn pay_out(&mut self, count: usize) -> Result<()> {
        let pay = |shop: &ReplicaClient| {
            let (mut invoice, fails) =
                (ForeignInvoice::fresh(rand::random_range(1_000..9_000)), rand::random_ratio(1, 50));
            invoice.behavior = if fails { RouteResult::Refuse } else { RouteResult::Succeed }.into();
            let reference = format!("refund-{}", rand::random::<u64>());
            let (shop, request) =
                (shop.clone(), PayRequest { destination: invoice.encode(), reference, ..Default::default() });
            async move {
                let paid: OutgoingPayment = shop.sending.clone().pay(request.clone()).await?.into_inner();
                ensure!(
                    fails || paid.state() == OutgoingPaymentState::Succeeded,
                    "a payout failed: {paid:?}"
                );
                let (hash, reference, created_s) =
                    (invoice.hash().0.to_vec(), request.reference, unix_ms() / 1_000);
                Ok((!fails).then_some(Record {
                    hash,
                    request: request.destination,
                    reference,
                    add_index: paid.index,
                    created_s,
                }))
            }
        };
        let paid: Vec<_> =
            stream::iter(self.shops.iter().cycle().take(count)).map(pay).buffered(32).try_collect().await?;
        self.known.payouts.extend(paid.into_iter().flatten().step_by(10));
        self.payouts += count;
        Ok(())
    }

    /// Adds the open and the accepted invoices that the timed calls need.
    pub(super) async fn known(&mut self, cluster: &Cluster, outside: &Outside) -> Result<Known> {
        let open = self.add(std::iter::repeat_n(Fate::Open, 4 * SPARE)).await?;
        // Another driver, because this one does not wait for the outcomes.
        let (mut driver, mut accepted) = (LoadDriver::open(&cluster.lnds).await?, Vec::new());
        for _ in 0..SPARE {
            let (preimage, shop) = (Preimage(rand::random()), &self.shops[0]);
            let hash = preimage.payment_hash();
            let request = AddInvoiceRequest {
                amount_msat: PART_MSAT,
                payment_hash: hash.0.to_vec().into(),
                ..Default::default()
            };
            let request = shop.add_invoice(request).await?.payment_request;
            let onions = OnionBuilder::open(&cluster.lnds, std::slice::from_ref(&request)).await?;
            for payment in onions.pay(vec![request], PaymentShape::Single).await? {
                driver.begin(payment).await?;
            }
            let is_accepted = || async {
                (shop.invoice(hash).await.ok()??.state() == InvoiceState::Accepted).then_some(())
            };
            until("a hold invoice is accepted", setup::READY, is_accepted).await?;
            accepted.push(preimage.0);
        }
        let Known { invoices, hold_addresses, payouts, began_ms, keyed_payout, .. } = &self.known;
        Ok(Known {
            invoices: invoices.clone(),
            hold_addresses: hold_addresses.clone(),
            payouts: payouts.clone(),
            recent_add_index: open[0].1.add_index,
            open: Mutex::new(open.into_iter().map(|(_, one)| one.hash).collect()),
            accepted: Mutex::new(accepted),
            began_ms: *began_ms,
            keyed_payout: keyed_payout.clone(),
            lnurl: outside.lnurl()?,
        })
    }
}
