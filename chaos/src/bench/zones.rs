//! Measures payments of stored invoices through 20 front nodes, with a network delay between the replicas.

mod delay;

use super::{
    BenchOptions,
    onions::PaymentShape,
    quantiles::Quantiles,
    setup,
    shop::{LoadPoint, MerchantLoad},
};
use crate::{cluster::Cluster, progress::ProgressLog};
use anyhow::{Context as _, Result};
use delay::DelayedNetwork;
use serde::Serialize;
use std::{sync::Arc, time::Duration};

const FRONT_NODES: u32 = 20;
const IN_FLIGHT: usize = 256;

/// The round-trip time in milliseconds and the number of replicas of each run.
const LAYOUTS: [(u64, u16); 4] = [(1, 3), (1, 5), (30, 3), (30, 5)];

/// The results of one layout in `bench zones`.
#[derive(Clone, Debug, Serialize)]
pub struct ZoneResults {
    /// The round-trip time between any two replicas, in milliseconds.
    pub round_trip_ms: u64,
    /// The number of replicas.
    pub replicas: u16,
    /// The time from interception to SETTLE at low load, at a link that the leader owns.
    pub owner_is_leader: Quantiles,
    /// The same at a link that a follower owns.
    pub owner_is_follower: Quantiles,
    /// The results with many payments in flight through all front nodes.
    pub loaded: LoadPoint,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<Vec<ZoneResults>> {
    let (layouts, lnds) = if options.quick { (&LAYOUTS[2..3], 3) } else { (&LAYOUTS[..], FRONT_NODES) };
    let (samples, count, in_flight) =
        if options.quick { (10, 60, 16) } else { (options.samples / 10, 15_000, IN_FLIGHT) };
    let mut all = Vec::new();
    for &(round_trip_ms, replicas) in layouts {
        progress
            .say(format!("zones: {replicas} replicas, {round_trip_ms} ms apart, and {lnds} front nodes."));
        let mut layout =
            setup::layout(options, &format!("zones-{round_trip_ms}-{replicas}"), (replicas, lnds))?;
        layout.site = Arc::new(DelayedNetwork::new(Duration::from_millis(round_trip_ms) / 2));
        let mut cluster = Cluster::start(layout).await?;
        let mut shop = MerchantLoad::open(setup::clients(&cluster), &cluster.lnds).await?;
        shop.pay(samples, 4).await?;
        let [at_leader, at_follower] = lanes(&mut cluster).await?.map(PaymentShape::SingleAt);
        all.push(ZoneResults {
            round_trip_ms,
            replicas,
            owner_is_leader: shop.pay_slowly(samples, at_leader).await?,
            owner_is_follower: shop.pay_slowly(samples, at_follower).await?,
            loaded: shop.pay(count, in_flight).await?,
        });
    }
    Ok(all)
}

/// Returns a front node whose link the leader owns, and one whose link a follower owns.
async fn lanes(cluster: &mut Cluster) -> Result<[usize; 2]> {
    let (leader, mut owners) = (cluster.leader().await, Vec::new());
    for node in Vec::from_iter(cluster.lnds.iter().map(|lnd| lnd.node)) {
        owners.push(cluster.owner_of(node).await);
    }
    let find = |is_leader| owners.iter().position(|owner| owner.is_some() && (*owner == leader) == is_leader);
    Ok([find(true).context("the leader owns no link")?, find(false).context("no follower owns a link")?])
}
