//! Connects thousands of mostly idle clients to one replica and measures the effect on other clients.

use super::{
    BenchOptions, invoices,
    quantiles::{Quantiles, micros},
    setup,
    usage::resident_bytes,
};
use crate::{
    cluster::{Replica, ReplicaClient},
    progress::ProgressLog,
};
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use muxd_front_node::PinnedCertificates;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::pki_types::ServerName;
use serde::Serialize;
use std::{sync::Arc, time::Duration};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpStream,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Number of concurrent connection attempts while the idle clients connect.
const CONCURRENCY: usize = 32;

/// Invoices per second that the active client creates.
const OTHERS_PER_S: u32 = 100;

/// How long to wait for the replica to close a silent connection.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Results of `bench clients`.
#[derive(Clone, Debug, Serialize)]
pub struct ClientResults {
    /// Number of idle connected clients.
    pub idle: usize,
    /// Resident memory of the replica before the idle clients connected, in bytes.
    pub resident_before: u64,
    /// Resident memory of the replica with the idle clients connected, in bytes.
    pub resident_with: u64,
    /// `AddInvoice` latency of an active client before the idle clients connected.
    pub others_before: Quantiles,
    /// `AddInvoice` latency of an active client with the idle clients connected.
    pub others_with: Quantiles,
    /// Number of clients that connected simultaneously, with one call each.
    pub burst: usize,
    /// Number of calls in the burst that succeeded.
    pub burst_served: usize,
    /// Error of one failed call in the burst, if any failed.
    pub burst_error: Option<String>,
    /// Time until the last call in the burst completed, in milliseconds.
    pub burst_ms: u64,
    /// Number of clients that completed the TLS handshake and then sent nothing.
    pub silent: usize,
    /// Number of silent clients that the replica disconnected.
    pub silent_closed: usize,
    /// Time until the last silent client was disconnected, in milliseconds.
    pub silent_ms: u64,
    /// Number of event streams that one client opened on its connection and never read from.
    pub unread: usize,
    /// Error of the next call on the connection with the unread streams, or `None` if the call succeeded.
    pub next_call: Option<String>,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<ClientResults> {
    let (idle, burst, silent, unread, seconds) =
        if options.quick { (40, 40, 4, 10, 1) } else { (options.clients, 1_000, 200, 1_000, 10) };
    // This process holds the client end of every connection, so raise its file descriptor limit.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    progress.say(format!(
        "clients: connecting {idle} idle, {burst} burst and {silent} silent clients to a replica."
    ));
    let cluster = setup::start(options, "clients").await?;
    let replica = &cluster.replicas[0];
    let pid = replica.process.pid();
    let others_before = invoice_latency(replica, seconds).await?;
    let resident_before = resident_bytes(pid);
    let connected = connect(replica, idle).await?;
    let others_with = invoice_latency(replica, seconds).await?;
    let resident_with = resident_bytes(pid);
    progress.say(format!("clients: {idle} idle clients are connected."));
    let (burst_served, burst_error, burst_ms) = connect_concurrently(replica, burst).await?;
    let (silent_closed, silent_ms) = connect_silently(replica, silent).await?;
    let next_call = read_nothing(&connected, unread).await;
    Ok(ClientResults {
        idle,
        resident_before,
        resident_with,
        others_before,
        others_with,
        burst,
        burst_served,
        burst_error,
        burst_ms,
        silent,
        silent_closed,
        silent_ms,
        unread,
        next_call,
    })
}

/// Creates invoices at a constant rate over the harness's existing connection and returns their latency.
async fn invoice_latency(replica: &Replica, seconds: u32) -> Result<Quantiles> {
    let mut due = interval(Duration::from_secs(1) / OTHERS_PER_S);
    due.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut calls = Vec::new();
    for _ in 0..OTHERS_PER_S * seconds {
        // Measure from the scheduled time, so that the latency includes any time spent waiting for another call.
        let began = due.tick().await;
        let client = replica.client.clone();
        calls.push(tokio::spawn(async move {
            client.add_invoice(invoices::request(false)).await.map(|_| micros(began.elapsed()))
        }));
    }
    let mut samples = Vec::new();
    for call in calls {
        samples.push(call.await??);
    }
    Ok(Quantiles::of(samples))
}

/// Connects `count` clients. Each makes one call and keeps its connection open.
async fn connect(replica: &Replica, count: usize) -> Result<Vec<ReplicaClient>> {
    let clients = (0..count).map(|_| setup::connect(replica)).collect::<Result<Vec<_>, _>>()?;
    let calls = stream::iter(clients).map(|client| async move { client.status().await.map(|_| client) });
    Ok(calls.buffer_unordered(CONCURRENCY).try_collect().await?)
}

async fn connect_concurrently(replica: &Replica, count: usize) -> Result<(usize, Option<String>, u64)> {
    let clients = (0..count).map(|_| setup::connect(replica)).collect::<Result<Vec<_>, _>>()?;
    let began = Instant::now();
    let answers =
        join_all(clients.iter().map(|client| client.invoice(mux_raft::types::PaymentHash([0; 32]))));
    let answers = answers.await;
    let error = answers.iter().find_map(|answer| answer.as_ref().err()).map(ToString::to_string);
    Ok((answers.iter().filter(|answer| answer.is_ok()).count(), error, ms_since(began)))
}

/// Opens TLS connections that send nothing. Returns how many the replica closed, and the elapsed milliseconds.
async fn connect_silently(replica: &Replica, count: usize) -> Result<(usize, u64)> {
    let began = Instant::now();
    let mut silent = Vec::new();
    for _ in 0..count {
        silent.push(tls_handshake(replica).await?);
    }
    let ends = join_all(silent.iter_mut().map(|stream| timeout(TIMEOUT, stream.read_u8()))).await;
    Ok((ends.iter().filter(|end| matches!(end, Ok(Err(_)))).count(), ms_since(began)))
}

async fn tls_handshake(replica: &Replica) -> Result<TlsStream<TcpStream>> {
    let pem = std::fs::read(replica.dir.join("api.pem"))?;
    let config = PinnedCertificates::from_pem(&pem).and_then(|pins| pins.client_config());
    let config = config?;
    let name = ServerName::try_from("localhost").map_err(std::io::Error::other)?;
    Ok(TlsConnector::from(Arc::new(config)).connect(name, TcpStream::connect(replica.grpc).await?).await?)
}

/// Opens unread event streams on one connection, then makes a call on it. Returns that call's error, if any.
async fn read_nothing(connected: &[ReplicaClient], count: usize) -> Option<String> {
    let client = connected.first()?;
    let streams = join_all((0..count).map(|_| client.events(0))).await;
    let next = client.status().await.err().map(|error| error.to_string());
    drop(streams);
    next
}

fn ms_since(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)
}
