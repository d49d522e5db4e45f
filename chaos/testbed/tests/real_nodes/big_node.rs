//! Measures what an idle cluster costs a node with many channels.

use super::{Backend, CAPACITY, Network, rpc};
use std::collections::HashMap;
use std::time::Duration;

const CHANNELS: usize = 500;
const BATCH: usize = 20;

/// One interval between blocks, which is also the longest between two channel lists.
const PERIOD: Duration = Duration::from_secs(620);

/// Returns the share of a core that a process uses while `work` runs.
async fn core_share(pid: u32, work: impl Future<Output = ()>) -> f64 {
    let seconds = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
        fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum::<f64>()
    };
    let (before, began) = (seconds(), std::time::Instant::now());
    work.await;
    (seconds() - before) / began.elapsed().as_secs_f64()
}

scenario!([lnd_0_22_bbolt]: figures_of_an_idle_node_with_500_channels);
async fn figures_of_an_idle_node_with_500_channels(backend: Backend) {
    let backend = Backend { round_trip: Duration::ZERO, ..backend };
    let flags: &[&str] = &["--maxpendingchannels=50"];
    let network = Network::without_channels(backend, (&["payer"], flags), (&["alice"], flags)).await;
    let mut network = Network::connect(network, true).await;
    let (payer, front) = (&network.payers[0], &network.fronts[0]);
    let mut sat_by_address = HashMap::new();
    for _ in 0..2 * BATCH {
        sat_by_address.insert(payer.address().await, CAPACITY);
    }
    network
        .publish(payer, "/lnrpc.Lightning/SendMany", &rpc::SendMany { sat_by_address, sat_per_vbyte: 10 })
        .await;
    network.mine(1).await;
    for opened in 1..CHANNELS {
        network
            .publish(payer, "/lnrpc.Lightning/OpenChannelSync", &rpc::OpenChannel::to(&front.pubkey, 50_000))
            .await;
        if opened % BATCH == 0 {
            network.mine(3).await;
        }
    }
    network.mine(6).await;
    super::wait_until("all channels are active", || async {
        (front.channels().await.iter().filter(|one| one.active).count() >= CHANNELS).then_some(())
    })
    .await;
    // The gossip about the new channels must end first.
    tokio::time::sleep(Duration::from_secs(60)).await;
    let pid = front.process.pid();
    let period = async {
        network.mine(1).await;
        tokio::time::sleep(PERIOD).await;
    };
    let with = core_share(pid, period).await;
    network.cluster.kill_replicas().await.unwrap();
    network.proxies.clear();
    let alone = core_share(pid, tokio::time::sleep(Duration::from_secs(60))).await;
    println!("LND uses {:.2}% of a core with the cluster, and {:.2}% alone", 100.0 * with, 100.0 * alone);
    assert!(with - alone <= 0.01);
}
