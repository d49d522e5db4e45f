//! Measures the client API: invoice creation, lookups, and event delivery to thousands of subscribers.

use super::{
    BenchOptions, invoices,
    quantiles::{Quantiles, micros},
    setup,
};
use crate::{
    cluster::{Replica, ReplicaClient},
    progress::ProgressLog,
};
use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use mux_proto::mux::v1::{EventKind, SubscribeEventsResponse};
use mux_raft::types::PaymentHash;
use serde::Serialize;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

/// Number of clients. Each has its own connection and one call in flight.
const CLIENTS: usize = 64;

const STREAMS_PER_CONNECTION: usize = 100;

/// Number of subscriptions that are opened concurrently.
const CONCURRENCY: usize = 64;

/// Delay between two invoice changes when each change has one subscriber.
const BETWEEN_CHANGES: Duration = Duration::from_millis(5);

/// Delay between two invoice changes when every subscriber receives every change.
const BETWEEN_BROADCASTS: Duration = Duration::from_secs(1);

/// Timeout for the delivery of an event. Only a broken cluster reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);
const NO_EVENT: &str = "timed out after 60 s waiting for an event";
const CLOSED: &str = "the replica closed an event stream";

/// Rate and latency of one kind of call.
#[derive(Clone, Debug, Serialize)]
pub struct CallStats {
    /// Calls per second.
    pub per_s: f64,
    /// Latency from request to response.
    pub answered: Quantiles,
}

/// Results of `bench api`.
#[derive(Clone, Debug, Serialize)]
pub struct ApiResults {
    /// Number of clients, each with one call in flight.
    pub clients: usize,
    /// Creation of stored invoices, which are committed to the Raft log before they are returned.
    pub stored: CallStats,
    /// Creation of stateless invoices, which enter the Raft log with their first HTLC.
    pub stateless: CallStats,
    /// Linearizable invoice lookups, with one connection per client.
    pub lookups: CallStats,
    /// Linearizable invoice lookups by clients that share one connection per replica, like the tasks of one
    /// application.
    pub shared_lookups: CallStats,
    /// Number of single-invoice subscriptions.
    pub single: usize,
    /// Latency from the call that changes an invoice to the event at that invoice's subscriber.
    pub single_event: Quantiles,
    /// Number of subscriptions to all events.
    pub everything: usize,
    /// Latency from the call that changes an invoice to the event at each all-events subscriber.
    pub everything_event: Quantiles,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<ApiResults> {
    let (invoices, lookups, subscribers, changes) =
        if options.quick { (100, 200, 20, 20) } else { (20_000, 100_000, options.clients, 2_000) };
    progress.say(format!(
        "api: {CLIENTS} clients create {invoices} invoices of each kind and run {lookups} lookups."
    ));
    let cluster = setup::start(options, "api").await?;
    let clients =
        cluster.replicas.iter().cycle().take(CLIENTS).map(setup::connect).collect::<Result<Vec<_>, _>>()?;
    // Connect all clients before the timing starts.
    try_join_all(clients.iter().map(ReplicaClient::status)).await?;
    let make = |client: ReplicaClient, stateless| async move {
        let made = client.add_invoice(invoices::request(stateless)).await?;
        Ok(made.hash)
    };
    let (stored, hashes) = drive(&clients, invoices, move |client, _| make(client, false)).await?;
    let (stateless, _) = drive(&clients, invoices, move |client, _| make(client, true)).await?;
    let hashes: Arc<Vec<PaymentHash>> =
        Arc::new(hashes.iter().filter_map(|hash| PaymentHash::try_from(hash.as_ref()).ok()).collect());
    let known = Arc::clone(&hashes);
    let look_up = move |client: ReplicaClient, number: usize| {
        let hash = known[number % known.len()];
        async move { client.invoice(hash).await.map(drop) }
    };
    let (alone, _) = drive(&clients, lookups, look_up.clone()).await?;
    let connections = cluster.replicas.iter().map(setup::connect).collect::<Result<Vec<_>, _>>()?;
    let sharing: Vec<_> = connections.iter().cycle().take(CLIENTS).cloned().collect();
    let (shared, _) = drive(&sharing, lookups, look_up).await?;
    let subscribers = subscribers.min(hashes.len());
    progress.say(format!("api: {subscribers} single-invoice subscriptions, then the same number of subscriptions to all events."));
    let replica = &cluster.replicas[0];
    let single_event = per_invoice_latency(replica, &hashes[..subscribers], changes.min(subscribers)).await?;
    let everything_event =
        all_events_latency(replica, subscribers, if options.quick { 2 } else { 20 }).await?;
    Ok(ApiResults {
        clients: CLIENTS,
        stored,
        stateless,
        lookups: alone,
        shared_lookups: shared,
        single: subscribers,
        single_event,
        everything: subscribers,
        everything_event,
    })
}

/// Makes `count` calls in total, spread over the clients. Each client makes its calls sequentially.
#[allow(clippy::cast_precision_loss, reason = "rates are approximate")]
async fn drive<T, F>(
    clients: &[ReplicaClient],
    count: usize,
    call: impl Fn(ReplicaClient, usize) -> F + Clone + Send + 'static,
) -> Result<(CallStats, Vec<T>)>
where
    T: Send + 'static,
    F: Future<Output = Result<T, crate::cluster::CallError>> + Send,
{
    let began = Instant::now();
    let workers = clients.iter().enumerate().map(|(at, client)| {
        let (client, call, step) = (client.clone(), call.clone(), clients.len());
        tokio::spawn(async move {
            let mut done = Vec::new();
            for number in (at..count).step_by(step) {
                let began = Instant::now();
                done.push((call(client.clone(), number).await?, micros(began.elapsed())));
            }
            Ok::<_, crate::cluster::CallError>(done)
        })
    });
    let (mut answers, mut samples) = (Vec::with_capacity(count), Vec::with_capacity(count));
    for worker in workers.collect::<Vec<_>>() {
        for (answer, us) in worker.await?? {
            answers.push(answer);
            samples.push(us);
        }
    }
    let per_s = samples.len() as f64 / began.elapsed().as_secs_f64();
    Ok((CallStats { per_s, answered: Quantiles::of(samples) }, answers))
}

/// Opens one event stream per item of `to`, with 100 streams per connection. Returns when every stream has received its
/// response headers.
async fn subscribe(
    replica: &Replica,
    to: Vec<Option<PaymentHash>>,
) -> Result<Vec<Streaming<SubscribeEventsResponse>>> {
    let connections = to.len().div_ceil(STREAMS_PER_CONNECTION);
    let clients = (0..connections).map(|_| setup::connect(replica)).collect::<Result<Vec<_>, _>>()?;
    let streams = to.into_iter().enumerate().map(|(number, hash)| {
        let client = clients[number / STREAMS_PER_CONNECTION].clone();
        async move { client.events_from_now(hash).await }
    });
    Ok(stream::iter(streams).buffered(CONCURRENCY).try_collect().await?)
}

/// Subscribes to each invoice separately, cancels `changes` of the invoices in sequence, and measures event latency.
async fn per_invoice_latency(replica: &Replica, hashes: &[PaymentHash], changes: usize) -> Result<Quantiles> {
    let streams = subscribe(replica, hashes.iter().copied().map(Some).collect()).await?;
    let mut waiting: Vec<_> = streams.into_iter().map(|stream| tokio::spawn(cancelled(stream))).collect();
    let step = hashes.len() / changes.max(1);
    let mut began = Vec::new();
    for number in (0..hashes.len()).step_by(step.max(1)).take(changes) {
        began.push((number, Instant::now()));
        replica.client.cancel(hashes[number], "").await?;
        sleep(BETWEEN_CHANGES).await;
    }
    let mut samples = Vec::new();
    for (number, began) in began {
        let at = timeout(TIMEOUT, &mut waiting[number]).await.context(NO_EVENT)???;
        samples.push(micros(at - began));
    }
    waiting.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(Quantiles::of(samples))
}

/// Measures event latency when every subscriber receives all events.
async fn all_events_latency(replica: &Replica, subscribers: usize, changes: usize) -> Result<Quantiles> {
    let mut samples = Vec::new();
    let mut streams = subscribe(replica, vec![None; subscribers]).await?;
    for _ in 0..changes {
        let began = Instant::now();
        let made = replica.client.add_invoice(invoices::request(false));
        let waiting: Vec<_> = streams.drain(..).map(|stream| tokio::spawn(next(stream))).collect();
        made.await?;
        for one in waiting {
            let (stream, at) = timeout(TIMEOUT, one).await.context(NO_EVENT)???;
            samples.push(micros(at - began));
            streams.push(stream);
        }
        sleep(BETWEEN_BROADCASTS).await;
    }
    Ok(Quantiles::of(samples))
}

/// Waits for the next event. Returns the stream and the event's arrival time.
async fn next(
    mut stream: Streaming<SubscribeEventsResponse>,
) -> Result<(Streaming<SubscribeEventsResponse>, Instant)> {
    stream.message().await?.context(CLOSED)?;
    Ok((stream, Instant::now()))
}

async fn cancelled(mut stream: Streaming<SubscribeEventsResponse>) -> Result<Instant> {
    while stream.message().await?.context(CLOSED)?.kind() != EventKind::Canceled {}
    Ok(Instant::now())
}
