//! `demo train`: the workload with which `deploy/compile` records the profile for the compiler.
//!
//! The compiler optimises for size whatever does not run here, so the workload has every frequent kind of work.

use super::{DemoError, LoadGenerator, LoadMix, LoadPaymentKind, TrainOptions, busy_machine, sending};
use crate::call_error::CallError;
use crate::cluster::{Cluster, ClusterError, ClusterOptions, Executable, ReplicaClient, until};
use crate::ledger::unix_ms;
use crate::lndsim::payee::ForeignInvoice;
use crate::payer::{PaymentPlan, RetryPolicy};
use crate::progress::ProgressLog;
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::lnrpc::{self, payment::PaymentStatus};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, ListInvoicesRequest};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::types::Preimage;
use muxd_common::output;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{process::ExitCode, sync::Arc, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

const SEED: u64 = 1;
const AMOUNT_MSAT: u64 = 2_100_000;
const WITHIN: Duration = Duration::from_secs(60);

/// If a busy machine stalls for seconds, the cluster refuses calls and cancels outgoing payments, and the training fails.
const ATTEMPTS: usize = 3;

/// The number of jobs in flight at low and at high load.
const WINDOWS: [usize; 2] = [1, 48];

pub(super) async fn run(options: TrainOptions) -> Result<ExitCode, DemoError> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        done = Box::pin(train_with_retries(&options)) => done.map(|()| ExitCode::SUCCESS),
        // Dropping the training's future kills every process and removes the directory.
        _ = interrupt.recv() => Ok(ExitCode::from(super::INTERRUPTED)),
        _ = terminate.recv() => Ok(ExitCode::from(super::TERMINATED)),
    }
}

/// Each attempt has a new cluster. The processes of a failed one are killed, so they add nothing to the profile.
async fn train_with_retries(options: &TrainOptions) -> Result<(), DemoError> {
    for attempt in 1..ATTEMPTS {
        let Err(error) = train(options).await else { return Ok(()) };
        output::note(format_args!("demo: attempt {attempt} of {ATTEMPTS} failed: {error}"));
    }
    train(options).await
}

async fn train(options: &TrainOptions) -> Result<(), DemoError> {
    let progress = ProgressLog::begin("Training: three replicas, and two simulated LND nodes with proxies.");
    let mut setup = ClusterOptions::new(Executable::this()?);
    (setup.seed, setup.lnd_proxies, setup.paying_nodes, setup.channels) = (SEED, true, true, 8);
    setup.run_muxd(options.muxd.as_deref());
    busy_machine::lengthen_timeouts(&mut setup);
    let mut cluster = Cluster::start(setup).await?;
    cluster.wait_newest_level(WITHIN).await.map_err(ClusterError::from)?;
    let workload = Workload::new(&cluster).await?;
    for (at, window) in WINDOWS.into_iter().enumerate() {
        progress.say(format!("Running {} jobs, {window} at a time.", options.jobs));
        let jobs = futures::stream::iter(at * options.jobs..).take(options.jobs).map(Ok);
        jobs.try_for_each_concurrent(window, |number| Box::pin(workload.run(number))).await?;
    }
    // Otherwise the compiler would optimise for the paths of failures.
    let totals = workload.load.payer().ledger().totals();
    if (totals.settled, totals.forwards_passed) != (totals.payments, totals.forwards) {
        return Err(DemoError::StepFailed(format!(
            "only {} of {} incoming payments and {} of {} forwards succeeded",
            totals.settled, totals.payments, totals.forwards_passed, totals.forwards
        )));
    }
    // A process writes its counts only if it exits normally.
    let replicas = cluster.replicas.iter_mut().map(|replica| &mut replica.process);
    let proxies = cluster.lnds.iter_mut().filter_map(|lnd| Some(&mut lnd.proxy.as_mut()?.process));
    let ends = futures::future::try_join_all(replicas.chain(proxies).map(|one| one.terminate(WITHIN)));
    if let Some(status) = ends.await.map_err(ClusterError::from)?.iter().find(|status| !status.success()) {
        return Err(DemoError::StepFailed(format!("a replica or a proxy ended with {status}")));
    }
    progress.say("Done.");
    Ok(())
}

struct Workload {
    load: LoadGenerator,
    replicas: Vec<ReplicaClient>,
    spenders: Vec<ReplicaClient>,
}

impl Workload {
    async fn new(cluster: &Cluster) -> Result<Self, DemoError> {
        let replicas: Vec<_> = cluster.replicas.iter().map(|replica| replica.client.clone()).collect();
        let macaroon = cluster.grant_budget("training", sending::LIMITS).await?;
        let mut spenders = Vec::new();
        for replica in &replicas {
            spenders.push(replica.with_macaroon(&macaroon)?);
            tokio::spawn(replica.events(0).await?.count());
        }
        let load = LoadGenerator::new(cluster, Arc::default(), RetryPolicy::default(), SEED).await?;
        Ok(Self { load, replicas, spenders })
    }

    async fn run(&self, number: usize) -> Result<(), DemoError> {
        let (mut secrets, at) = (StdRng::seed_from_u64(number as u64), number % self.replicas.len());
        match number % 13 {
            0 => self.load.run(LoadPaymentKind::Forward).await,
            1 => self.hold(&self.replicas[at], Preimage(secrets.random())).await,
            2 => send(self.spenders[at].clone(), secrets.random()).await,
            3 | 4 => Ok(call_api(self.replicas[at].clone()).await?),
            _ => self.load.run(LoadMix { honest: true }.job(number)).await,
        }
    }

    async fn hold(&self, replica: &ReplicaClient, preimage: Preimage) -> Result<(), DemoError> {
        let hash = preimage.payment_hash();
        let payment_hash = hash.0.to_vec().into();
        let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, payment_hash, ..Default::default() };
        let plan = PaymentPlan::new("hold", replica.add_invoice(request).await?.payment_request, 1);
        let settle = async {
            let accepted = || async {
                replica.invoice(hash).await.ok()?.filter(|one| one.state() == InvoiceState::Accepted)
            };
            until("the hold invoice is accepted", WITHIN, accepted).await.map_err(ClusterError::from)?;
            Ok::<_, DemoError>(replica.settle_with(&preimage).await?)
        };
        tokio::try_join!(async { Ok(self.load.payer().pay(&plan).await?) }, settle).map(drop)
    }
}

async fn send(mut spender: ReplicaClient, secret: [u8; 32]) -> Result<(), DemoError> {
    let payment_request = ForeignInvoice::new(secret, AMOUNT_MSAT, unix_ms() / 1_000).encode();
    let request = SendPaymentRequest { payment_request, fee_limit_sat: 10, ..Default::default() };
    let updates = spender.router.send_payment_v2(request).await.map_err(CallError::from)?.into_inner();
    let updates: Vec<_> = updates.try_collect().await.map_err(CallError::from)?;
    match updates.last() {
        Some(payment) if payment.status() == PaymentStatus::Succeeded => Ok(()),
        last => Err(DemoError::StepFailed(format!("an outgoing payment did not succeed: {last:?}"))),
    }
}

async fn call_api(mut replica: ReplicaClient) -> Result<(), CallError> {
    let invoice = lnrpc::Invoice { value_msat: AMOUNT_MSAT.cast_signed(), ..Default::default() };
    let r_hash = replica.lightning.add_invoice(invoice).await?.into_inner().r_hash;
    replica.lightning.lookup_invoice(lnrpc::PaymentHash { r_hash, ..Default::default() }).await?;
    replica.lnmux_add_invoice(AMOUNT_MSAT).await?;
    replica.page(ListInvoicesRequest { limit: 10, ..Default::default() }).await?;
    // These need no entry in the Raft log, so they are the most frequent calls of a busy shop.
    for _ in 0..10 {
        let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, stateless: true, ..Default::default() };
        replica.add_invoice(request).await?;
    }
    Ok(())
}
