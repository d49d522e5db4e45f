//! Measures how faults affect payers under constant load: three front nodes, two payers, eight payments per second.

use crate::network::{Backend, BackgroundPayments, Network, Payment};
use std::{collections::BTreeMap, time::Duration};

/// Environment variable: how many seconds payments continue after the last fault. Payers penalize a node for minutes
/// after a failure.
const AFTERWARDS: &str = "MUX_REAL_LND_AFTERWARDS";
const AFTERWARDS_DEFAULT: Duration = Duration::from_secs(120);

/// Environment variable: if set, a `muxd proxy` runs next to each front node.
const PROXIES: &str = "MUX_REAL_LND_PROXIES";

/// How often each replica is killed.
const ROUNDS: usize = 2;

/// Interval between two faults.
const EVERY: Duration = Duration::from_secs(12);

/// How long a killed replica stays down.
const AWAY: Duration = Duration::from_secs(4);

/// How long the front nodes' chain backend is paused.
const STANDSTILL: Duration = Duration::from_secs(20);

/// Number of blocks mined while payments are in flight.
const SOME_BLOCKS: u32 = 12;

/// Interval between those blocks. A payment that is in flight for more than three blocks is rejected, because its
/// remaining CLTV delta is below the invoice's minimum.
const BLOCK_EVERY: Duration = Duration::from_secs(1);

/// Two weeks of blocks, as after a long outage of the chain backends. No payment may be in flight meanwhile, because it
/// would expire.
const MANY_BLOCKS: u32 = 2_000;

/// Maximum number of failed payments that are printed in full.
const TOLD_MAX: usize = 10;

scenario!([lnd_0_22_bbolt]: at_most_1_percent_of_payments_fail_for_payers_while_each_replica_is_killed_twice);
async fn at_most_1_percent_of_payments_fail_for_payers_while_each_replica_is_killed_twice(backend: Backend) {
    let mut network = start(backend).await;
    let payments = BackgroundPayments::start(&network);
    for _ in 0..ROUNDS {
        for at in 0..network.cluster.replicas.len() {
            tokio::time::sleep(EVERY - AWAY).await;
            network.cluster.replicas[at].process.kill().await.unwrap();
            network.step(&format!("replica {} is killed", at + 1));
            tokio::time::sleep(AWAY).await;
            network.cluster.restart_replica(at).unwrap();
        }
    }
    tokio::time::sleep(EVERY - AWAY).await;
    let meanwhile = payments.stop().await;
    let failed = tell(&network, "while replicas were killed", &meanwhile).await;
    let failed_afterwards = afterwards(&network).await;
    assert!(failed * 100 <= meanwhile.len(), "{failed} of {} payments failed", meanwhile.len());
    assert_eq!(failed_afterwards, 0);
    network.end().await;
}

scenario!([lnd_0_22_bbolt]: no_payment_fails_for_payers_while_the_chain_backend_is_paused);
async fn no_payment_fails_for_payers_while_the_chain_backend_is_paused(backend: Backend) {
    let mut network = start(backend).await;
    let mut failed = 0;
    for blocks in [0, 1] {
        let payments = BackgroundPayments::start(&network);
        tokio::time::sleep(EVERY).await;
        if blocks > 0 {
            network.chain.mine(blocks).await;
        }
        network.fronts_chain.process.pause().unwrap();
        tokio::time::sleep(STANDSTILL).await;
        network.fronts_chain.process.resume().unwrap();
        tokio::time::sleep(EVERY).await;
        failed +=
            tell(&network, &format!("backend paused just after {blocks} blocks"), &payments.stop().await)
                .await;
    }
    failed += afterwards(&network).await;
    assert_eq!(failed, 0);
    network.end().await;
}

scenario!([lnd_0_22_bbolt]: no_payment_fails_for_payers_while_thousands_of_blocks_are_mined);
async fn no_payment_fails_for_payers_while_thousands_of_blocks_are_mined(backend: Backend) {
    let network = start(backend).await;
    let payments = BackgroundPayments::start(&network);
    tokio::time::sleep(EVERY).await;
    for _ in 0..SOME_BLOCKS {
        network.mine(1).await;
        tokio::time::sleep(BLOCK_EVERY).await;
    }
    let mut failed =
        tell(&network, &format!("{SOME_BLOCKS} blocks, one a second"), &payments.stop().await).await;
    network.mine(MANY_BLOCKS).await;
    network.step(&format!("every LND has {MANY_BLOCKS} more blocks"));
    failed += afterwards(&network).await;
    assert_eq!(failed, 0);
    network.end().await;
}

async fn start(backend: Backend) -> Network {
    let proxied = std::env::var_os(PROXIES).is_some();
    Network::start(backend.without_delay(), &["payer-1", "payer-2"], &["alice", "bob", "carol"], proxied)
        .await
}

/// Makes payments after the last fault and returns how many failed.
async fn afterwards(network: &Network) -> usize {
    let seconds = std::env::var(AFTERWARDS).ok().map(|seconds| seconds.parse().unwrap());
    let payments = BackgroundPayments::start(network);
    tokio::time::sleep(seconds.map_or(AFTERWARDS_DEFAULT, Duration::from_secs)).await;
    tell(network, "afterwards", &payments.stop().await).await
}

/// Prints the number of failed payments and the latency of the others. Returns the number of failures.
async fn tell(network: &Network, when: &str, payments: &[Payment]) -> usize {
    let mut took: Vec<_> = payments.iter().filter(|payment| payment.succeeded()).map(Payment::took).collect();
    took.sort_unstable();
    let percentile = |percent: usize| took.get(took.len().saturating_sub(1) * percent / 100);
    let mut refusals: BTreeMap<(u32, i32), usize> = BTreeMap::new();
    let attempts = payments.iter().flat_map(|payment| &payment.attempts);
    for failure in attempts.filter_map(|attempt| attempt.failure.as_ref()) {
        *refusals.entry((failure.failure_source_index, failure.code)).or_default() += 1;
    }
    let failed: Vec<_> = payments.iter().filter(|payment| !payment.succeeded()).collect();
    println!(
        "{when}: {} payments, {} failed; took {:?} (median, p99, max); failed attempts by (hop, code): {refusals:?}",
        payments.len(),
        failed.len(),
        [50, 99, 100].map(|percent| percentile(percent).copied().unwrap_or_default()),
    );
    for payment in failed.iter().take(TOLD_MAX) {
        println!("  {payment:?}");
    }
    network.agree(payments).await;
    failed.len()
}
