//! Prepares a large cluster for `chaos/console/measure.js`, which measures the console's pages in Chromium.

use super::{BenchOptions, history, setup, throughput::LoadedCluster};
use crate::progress::ProgressLog;
use anyhow::Result;
use mux_proto::lndsim::v1::OpenChannelRequest;
use secp256k1::{SECP256K1, SecretKey};

const PEERS: u32 = 2_000;

/// Settles the invoices, gives the first front node its peers, and then runs until the future is dropped.
pub(super) async fn prepare(options: &BenchOptions, progress: &ProgressLog) -> Result<()> {
    let options = BenchOptions { proxies: true, ..options.clone() };
    let cluster = setup::start(&options, "console").await?;
    let mut loaded = LoadedCluster::open(&cluster).await?;
    history::fill(&mut loaded, options.invoices, history::WINDOW, progress).await?;
    for number in 1..=PEERS {
        let mut secret = [1; 32];
        secret[..4].copy_from_slice(&number.to_be_bytes());
        let request = OpenChannelRequest {
            remote_pubkey: SecretKey::from_slice(&secret)?.public_key(SECP256K1).to_string(),
            remote_alias: format!("peer {number}"),
            capacity_sat: i64::from(number) * 100_000,
            ..OpenChannelRequest::default()
        };
        cluster.lnds[0].control().open_channel(request).await?;
    }
    progress.say("The cluster runs until you press Ctrl-C. To measure its console, run:");
    let (address, macaroon) = (cluster.replicas[0].grpc, cluster.macaroon.display());
    progress.print(&format!("  node chaos/console/measure.js https://{address} {macaroon}"));
    std::future::pending().await
}
