//! Generates the payment load: stored and stateless invoices, with and without an amount, single-part and multi-part
//! payments, and deliberately invalid payments.

use super::DemoError;
use crate::{
    cluster::{Cluster, ClusterError, InvoiceCreator, ReplicaClient, until},
    ledger::{ExpectedOutcome, Ledger, PaymentOutcome},
    payer::{FrontPeer, Payer, PaymentDefect, PaymentPlan, RetryPolicy},
};
use mux_proto::{
    lndsim::v1::OpenChannelRequest,
    mux::v1::{AddInvoiceRequest, AddInvoiceResponse, add_invoice_request::What},
};
use mux_raft::types::{NodePubkey, PaymentHash};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};
use tonic::Code;

/// Capacity of the outgoing channels for forwarded HTLCs. The front node holds the whole balance.
const FORWARD_CHANNEL_SAT: i64 = 100_000_000;

/// The shortest possible invoice expiry, in seconds.
const SHORT_EXPIRY_SECS: u64 = 1;

const SHORT_LIVED_TRIES: u32 = 20;

/// How long to wait for a short-lived invoice to expire according to the timestamps in the Raft log.
const LOG_TIME_DEADLINE: Duration = Duration::from_secs(60);

/// Retry interval for a payment through a single front node. It limits the precision of the measured failover time.
const INSIST_EVERY: Duration = Duration::from_millis(20);

/// The kind of one payment that the load generator sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadPaymentKind {
    /// A valid payment.
    Pay {
        /// Whether the invoice is stored rather than stateless.
        stored: bool,
        /// Whether the payer chooses the amount.
        open_amount: bool,
        /// Initial number of HTLCs.
        parts: usize,
    },
    /// A deliberately invalid payment.
    Cheat(PaymentDefect),
    /// A forwarded HTLC that is not for the virtual node.
    Forward,
}

/// Chooses the kind of each payment from its sequence number, so that all kinds are spread evenly over the run.
#[derive(Clone, Copy, Debug)]
pub struct LoadMix {
    /// Whether to leave out invalid payments.
    pub honest: bool,
}

impl LoadMix {
    const CHEATS: [PaymentDefect; 9] = [
        PaymentDefect::WrongSecret,
        PaymentDefect::TooLittle,
        PaymentDefect::UnknownHash,
        PaymentDefect::Expired,
        PaymentDefect::AlreadyPaid,
        PaymentDefect::Canceled,
        PaymentDefect::Underfunded,
        PaymentDefect::TooMuch,
        PaymentDefect::TooSoon,
    ];

    /// Returns the kind of payment to send for this sequence number.
    #[must_use]
    pub fn job(self, number: usize) -> LoadPaymentKind {
        let pay = |stored, open_amount, parts| LoadPaymentKind::Pay { stored, open_amount, parts };
        match number % 10 {
            0 | 6 => pay(true, false, 2),
            1 => pay(true, false, 1),
            2 => pay(false, false, 1),
            3 => pay(true, false, 4),
            4 => pay(true, true, 2),
            5 => pay(false, false, 3),
            7 if !self.honest => LoadPaymentKind::Cheat(Self::CHEATS[number / 10 % Self::CHEATS.len()]),
            8 => pay(false, true, 1),
            _ => pay(true, false, 1),
        }
    }
}

/// Generates load by creating invoices on a cluster and paying them. Cheap to clone.
#[derive(Clone)]
pub struct LoadGenerator {
    payer: Payer,
    merchant: InvoiceCreator,
    /// Clients of all replicas. Any of them can cancel an invoice.
    replicas: Vec<ReplicaClient>,
    /// For each LND, the outgoing channel for forwarded HTLCs.
    forward_channels: Vec<u64>,
    rng: Arc<parking_lot::Mutex<StdRng>>,
}

impl LoadGenerator {
    /// Opens the outgoing channels for forwarded HTLCs and connects the payer.
    ///
    /// # Errors
    /// [`DemoError`] if an LND cannot open the channel.
    pub async fn new(
        cluster: &Cluster,
        ledger: Arc<Ledger>,
        retry_policy: RetryPolicy,
        seed: u64,
    ) -> Result<Self, DemoError> {
        let mut forward_channels = Vec::new();
        for lnd in &cluster.lnds {
            let request = OpenChannelRequest {
                capacity_sat: FORWARD_CHANNEL_SAT,
                local_sat: FORWARD_CHANNEL_SAT,
                ..OpenChannelRequest::default()
            };
            let opened = lnd.control().open_channel(request).await;
            let opened =
                opened.map_err(|status| DemoError::StepFailed(format!("{}: {status}", lnd.alias)))?;
            forward_channels.push(opened.into_inner().chan_id);
        }
        let peers = cluster.lnds.iter().map(|lnd| lnd.peer.clone() as Arc<dyn FrontPeer>).collect();
        Ok(Self {
            payer: Payer::new(peers, ledger, retry_policy, seed),
            merchant: cluster.merchant(),
            replicas: cluster.replicas.iter().map(|replica| replica.client.clone()).collect(),
            forward_channels,
            rng: Arc::new(parking_lot::Mutex::new(StdRng::seed_from_u64(seed ^ 0x10ad))),
        })
    }

    /// Uses the cluster's current replicas and their clients from now on.
    pub fn reconnect(&mut self, cluster: &Cluster) {
        self.merchant = cluster.merchant();
        self.replicas = cluster.replicas.iter().map(|replica| replica.client.clone()).collect();
    }

    /// Spreads the payments over `payers` wallets with mission control, which avoid failed routes as LND does.
    #[must_use]
    pub fn remembering(self, payers: usize) -> Self {
        Self { payer: self.payer.remembering(payers), ..self }
    }

    /// Returns the payer.
    #[must_use]
    pub fn payer(&self) -> &Payer {
        &self.payer
    }

    /// Sends one payment of the given kind and waits for its outcome.
    ///
    /// # Errors
    /// [`DemoError`] if no invoice could be created. A failed payment is not an error.
    pub async fn run(&self, job: LoadPaymentKind) -> Result<(), DemoError> {
        match job {
            LoadPaymentKind::Pay { stored, open_amount, parts } => self.pay(stored, open_amount, parts).await,
            LoadPaymentKind::Cheat(deviation) => self.cheat(deviation).await,
            LoadPaymentKind::Forward => {
                let peer = self.rng.lock().random_range(0..self.forward_channels.len());
                self.forward_through(peer).await;
                Ok(())
            }
        }
    }

    /// Sends an HTLC for this LND to forward, and waits until it is forwarded or fails permanently.
    pub async fn forward_through(&self, lnd: usize) {
        let amount = self.rng.lock().random_range(10_000..1_000_000);
        self.payer.pay_foreign(lnd, self.forward_channels[lnd], amount).await;
    }

    /// Creates an invoice.
    ///
    /// # Errors
    /// [`DemoError`] if no replica created it within 30 s.
    pub async fn invoice(
        &self,
        amount_msat: u64,
        stored: bool,
        expiry_secs: u64,
    ) -> Result<AddInvoiceResponse, DemoError> {
        let request = AddInvoiceRequest {
            amount_msat,
            what: Some(What::Description("demo".into())),
            expiry_secs,
            stateless: !stored,
            ..AddInvoiceRequest::default()
        };
        Ok(self.merchant.add_invoice(request).await?)
    }

    fn amount(&self) -> u64 {
        self.rng.lock().random_range(20_000..5_000_000)
    }

    async fn pay(&self, stored: bool, open_amount: bool, parts: usize) -> Result<(), DemoError> {
        let amount = self.amount();
        let invoice = self.invoice(if open_amount { 0 } else { amount }, stored, 0).await?;
        let label = format!(
            "{}, {}, {parts} part{}",
            if stored { "stored" } else { "stateless" },
            if open_amount { "any amount" } else { "fixed amount" },
            if parts == 1 { "" } else { "s" },
        );
        let mut plan = PaymentPlan::new(label, invoice.payment_request, parts);
        plan.stored = stored;
        plan.amount_msat = open_amount.then_some(amount);
        self.payer.pay(&plan).await?;
        Ok(())
    }

    /// Pays in one part through one front node and retries quickly until it succeeds, so that a payment is always
    /// waiting at that node.
    ///
    /// # Errors
    /// [`DemoError`] if the invoice cannot be used.
    pub async fn insist(&self, invoice: AddInvoiceResponse, front: NodePubkey) -> Result<(), DemoError> {
        let plan = PaymentPlan::new("stored, one route only", invoice.payment_request, 1).only_through(front);
        let quick = RetryPolicy {
            backoff: INSIST_EVERY,
            backoff_max: INSIST_EVERY,
            attempts_per_part: u32::MAX,
            ..RetryPolicy::default()
        };
        self.payer.forgiving().with_patience(quick).pay(&plan).await?;
        Ok(())
    }

    async fn cheat(&self, deviation: PaymentDefect) -> Result<(), DemoError> {
        let invoice = match deviation {
            PaymentDefect::Expired => self.short_lived_invoice().await?,
            _ => self.invoice(self.amount(), true, 0).await?,
        };
        let honest = PaymentPlan::new("paid once", invoice.payment_request.clone(), 1);
        let mut expect = None;
        match deviation {
            PaymentDefect::Expired => self.wait_log_time(invoice.expires_at_ms).await?,
            PaymentDefect::AlreadyPaid => {
                let first = self.payer.pay(&honest).await?;
                // If the first payment did not succeed in time, the invoice is still unpaid, so the second payment may
                // succeed.
                if self.payer.ledger().payment(first).ends != [PaymentOutcome::Settled] {
                    expect = Some(ExpectedOutcome::Any);
                }
            }
            PaymentDefect::Canceled => self.cancel(&invoice).await?,
            _ => {}
        }
        let mut plan = PaymentPlan::new(format!("bad: {deviation:?}"), invoice.payment_request, 1);
        plan.deviation = deviation;
        plan.expect = expect;
        self.payer.pay(&plan).await?;
        Ok(())
    }

    async fn cancel(&self, invoice: &AddInvoiceResponse) -> Result<(), DemoError> {
        let hash = PaymentHash::try_from(invoice.hash.as_ref())
            .map_err(|error| DemoError::StepFailed(format!("invalid payment hash in an invoice: {error}")))?;
        let mut last = None;
        // A replica may be down, or the cluster may briefly have no leader.
        for at in 0..self.replicas.len() * 20 {
            match self.replicas[at % self.replicas.len()].cancel(hash, &invoice.payment_request).await {
                Ok(()) => return Ok(()),
                Err(error) => last = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(DemoError::StepFailed(format!("could not cancel an invoice: {last:?}")))
    }

    /// Creates an invoice that expires soon. Retries if it expires before it is committed, as can happen during an
    /// election.
    async fn short_lived_invoice(&self) -> Result<AddInvoiceResponse, DemoError> {
        let mut tries_left = SHORT_LIVED_TRIES;
        loop {
            tries_left -= 1;
            match self.invoice(self.amount(), true, SHORT_EXPIRY_SECS).await {
                Err(DemoError::Cluster(ClusterError::Call(error)))
                    if error.code() == Some(Code::InvalidArgument) && tries_left > 0 => {}
                made => return made,
            }
        }
    }

    /// Waits until log time (the clock replicated through the Raft log) has passed `time_ms`. Invoices expire by log
    /// time, which lags behind the wall clock after a period without quorum.
    async fn wait_log_time(&self, time_ms: u64) -> Result<(), DemoError> {
        let passed = until("log time passes an invoice's expiry", LOG_TIME_DEADLINE, || async {
            let requests = self.replicas.iter().map(ReplicaClient::status);
            let answers = futures::future::join_all(requests).await;
            let newest = answers.into_iter().flatten().map(|status| status.log_time_ms).max();
            newest.is_some_and(|log_time_ms| log_time_ms > time_ms).then_some(())
        });
        passed.await.map_err(|error| ClusterError::from(error).into())
    }
}
