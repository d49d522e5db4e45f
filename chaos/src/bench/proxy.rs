//! Measures the proxy's memory with the maximum number of pending HTLCs on a node with many channels, and how long
//! LND's interceptor slot is empty when the proxy restarts. To get the latency that the proxy adds, compare `bench
//! latency` with and without `--proxies`.

use super::{
    BenchOptions, drive::LoadDriver, generator::PaymentGenerator, interceptor_gaps::InterceptorGapMeter,
    onions::PaymentShape, quantiles::Quantiles, setup, usage::resident_bytes,
};
use crate::{
    cluster::{Cluster, fetch, until},
    progress::ProgressLog,
};
use anyhow::{Context as _, Result};
use serde::Serialize;
use std::time::Duration;

/// Number of HTLCs per channel. The limit is 483 per direction, and payments are not spread exactly evenly.
const HTLCS_MAX: usize = 480;

const CHANNELS: u32 = 100;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between two restarts, after the cluster is healthy.
const FAULT_DELAY: Duration = Duration::from_millis(300);

/// Results of `bench proxy`.
#[derive(Clone, Debug, Serialize)]
pub struct ProxyResults {
    /// Number of pending HTLCs at one node while all replicas are down.
    pub htlcs: usize,
    /// Resident memory of the proxy without HTLCs, in bytes.
    pub idle_bytes: u64,
    /// Resident memory of the proxy with all HTLCs pending, in bytes.
    pub resident_bytes: u64,
    /// Number of proxy restarts of each kind.
    pub restarts: usize,
    /// Time for which LND's interceptor slot was empty during a hot restart, as measured by the node.
    pub handed_over: Quantiles,
    /// Time for which LND's interceptor slot was empty when the standby took over after SIGKILL of the active proxy.
    pub killed: Quantiles,
    /// Time for which LND's interceptor slot was empty after SIGKILL of the active proxy, when both proxies run with
    /// `--standby peer`.
    pub killed_peer: Quantiles,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<ProxyResults> {
    let htlcs = if options.quick { 1_000 } else { HTLCS_MAX * CHANNELS as usize };
    let restarts = if options.quick { 2 } else { options.kills };
    let options = BenchOptions { proxies: true, channels: CHANNELS, ..options.clone() };
    let mut cluster = setup::start(&options, "proxy").await?;
    let generator = PaymentGenerator::open(&cluster).await?;
    let mut driver = LoadDriver::open(&cluster.lnds).await?;

    progress.say(format!("proxy: measuring {restarts} hot restarts."));
    let handed_over = measure_gaps(&mut cluster, restarts, true).await?;
    progress.say(format!("proxy: killing the proxy {restarts} times, so that its standby takes over."));
    let killed = measure_gaps(&mut cluster, restarts, false).await?;
    progress.say(format!("proxy: killing the active one of two `--standby peer` proxies {restarts} times."));
    for proxy in cluster.lnds.iter_mut().filter_map(|lnd| lnd.proxy.as_mut()) {
        proxy.restart_as_peers(SHUTDOWN_TIMEOUT).await?;
    }
    let killed_peer = measure_gaps(&mut cluster, restarts, false).await?;

    progress.say(format!("proxy: {htlcs} pending HTLCs at one node, with all replicas down."));
    let payments = generator.make(htlcs, PaymentShape::SingleAt(0)).await?;
    for replica in &mut cluster.replicas {
        replica.process.kill().await?;
    }
    let idle_bytes = memory(&cluster);
    for payment in payments {
        driver.begin(payment).await?;
    }
    let metrics = cluster.lnds[0].proxy.as_ref().map(|proxy| proxy.metrics);
    let shown = format!("mux_proxy_htlcs{{client=\"cluster\"}} {htlcs}\n");
    until("the proxy holds all HTLCs", setup::READY, || async {
        let page = fetch(metrics?, "/metrics").await.ok()?;
        String::from_utf8_lossy(&page).contains(&shown).then_some(())
    })
    .await?;
    let resident_bytes = memory(&cluster);
    Ok(ProxyResults { htlcs, idle_bytes, resident_bytes, restarts, handed_over, killed, killed_peer })
}

async fn measure_gaps(cluster: &mut Cluster, times: usize, hands_over: bool) -> Result<Quantiles> {
    let mut unheld = Vec::new();
    for number in 0..times {
        setup::healthy(cluster).await?;
        tokio::time::sleep(FAULT_DELAY).await;
        let slots = InterceptorGapMeter::look(cluster).await?;
        let at = number % cluster.lnds.len();
        let proxy = cluster.lnds[at].proxy.as_mut();
        let proxy = proxy.context("cannot restart the proxy: the LND node has none")?;
        if hands_over {
            proxy.hand_over(SHUTDOWN_TIMEOUT).await?;
        } else {
            proxy.kill_active(SHUTDOWN_TIMEOUT).await?;
        }
        proxy.wait_for_standby(SHUTDOWN_TIMEOUT).await?;
        setup::healthy(cluster).await?;
        unheld.extend(slots.unheld_us(cluster).await?);
    }
    Ok(Quantiles::of(unheld))
}

fn memory(cluster: &Cluster) -> u64 {
    cluster.lnds[0].proxy.as_ref().map_or(0, |proxy| resident_bytes(proxy.pid()))
}
