//! What a proxy beside LND takes: memory with as many open HTLCs as a node with many channels can have, and for how long LND's
//! seat is empty when the proxy is restarted. What it adds to an HTLC's way is the difference of `bench latency` with `--proxies`
//! and without.

use super::{
    BenchError, Options, drive::Driver, mint::Mint, mint::Shape, quantiles::Quantiles, setup, slots::Slots,
    usage::resident_bytes,
};
use crate::{
    cluster::{Cluster, ClusterError, fetch, until},
    story::Story,
};
use serde::Serialize;
use std::time::Duration;

/// HTLCs of each channel. It can have 483 in one direction, and payments are not spread quite evenly.
const HTLCS_MAX: usize = 480;

const CHANNELS: u32 = 100;

/// An orderly end takes no longer.
const END_WITHIN: Duration = Duration::from_secs(10);

/// Between two restarts, with everything in order.
const CALM: Duration = Duration::from_millis(300);

/// See the [module](self).
#[derive(Clone, Debug, Serialize)]
pub struct Proxy {
    /// Open HTLCs at one node, with all replicas away.
    pub htlcs: usize,
    /// The proxy's memory before there was any.
    pub idle_bytes: u64,
    /// And with all of them.
    pub resident_bytes: u64,
    /// How often a proxy was replaced in each way.
    pub restarts: usize,
    /// For how long nobody sat in LND's seat when another process took over, as the node sees it.
    pub handed_over: Quantiles,
    /// The same when the standby took over after SIGKILL of the active process.
    pub killed: Quantiles,
    /// The same with two `--standby peer` processes, as in the sidecar set-up.
    pub killed_peer: Quantiles,
}

pub(super) async fn measure(options: &Options, story: &Story) -> Result<Proxy, BenchError> {
    let htlcs = if options.quick { 1_000 } else { HTLCS_MAX * CHANNELS as usize };
    let restarts = if options.quick { 2 } else { options.kills };
    let options = Options { proxies: true, channels: CHANNELS, ..options.clone() };
    let mut cluster = setup::start(&options, "proxy").await?;
    let mint = Mint::open(&cluster).await?;
    let mut driver = Driver::open(&cluster).await?;

    story.say(format!("proxy: another one takes over, {restarts} times."));
    let handed_over = unheld(&mut cluster, restarts, true).await?;
    story.say(format!("proxy: SIGKILL, and the standby takes over, {restarts} times."));
    let killed = unheld(&mut cluster, restarts, false).await?;
    story.say(format!("proxy: SIGKILL, and a peer takes over, {restarts} times."));
    for proxy in cluster.lnds.iter_mut().filter_map(|lnd| lnd.proxy.as_mut()) {
        proxy.restart_as_peers(END_WITHIN).await?;
    }
    let killed_peer = unheld(&mut cluster, restarts, false).await?;

    story.say(format!("proxy: {htlcs} HTLCs at one node, and no replica."));
    let payments = mint.make(htlcs, Shape::SingleAt(0)).await?;
    for replica in &mut cluster.replicas {
        replica.process.kill().await.map_err(ClusterError::from)?;
    }
    let idle_bytes = memory(&cluster);
    for payment in payments {
        driver.begin(payment).await?;
    }
    let metrics = cluster.lnds[0].proxy.as_ref().map(|proxy| proxy.metrics);
    let shown = format!("mux_proxy_htlcs{{client=\"cluster\"}} {htlcs}\n");
    until("the proxy has all of them", setup::READY, || async {
        let page = fetch(metrics?, "/metrics").await.ok()?;
        String::from_utf8_lossy(&page).contains(&shown).then_some(())
    })
    .await
    .map_err(ClusterError::from)?;
    let resident_bytes = memory(&cluster);
    Ok(Proxy { htlcs, idle_bytes, resident_bytes, restarts, handed_over, killed, killed_peer })
}

async fn unheld(cluster: &mut Cluster, times: usize, hands_over: bool) -> Result<Quantiles, BenchError> {
    let mut unheld = Vec::new();
    for number in 0..times {
        setup::healthy(cluster).await?;
        tokio::time::sleep(CALM).await;
        let slots = Slots::look(cluster).await?;
        let at = number % cluster.lnds.len();
        let proxy = cluster.lnds[at].proxy.as_mut();
        let proxy = proxy.ok_or_else(|| BenchError::Missing("there is no proxy".into()))?;
        if hands_over {
            proxy.hand_over(END_WITHIN).await?;
        } else {
            proxy.kill_active(END_WITHIN).await?;
        }
        proxy.wait_for_standby(END_WITHIN).await?;
        setup::healthy(cluster).await?;
        unheld.extend(slots.unheld_us(cluster).await?);
    }
    Ok(Quantiles::of(unheld))
}

fn memory(cluster: &Cluster) -> u64 {
    cluster.lnds[0].proxy.as_ref().map_or(0, |proxy| resident_bytes(proxy.pid()))
}
