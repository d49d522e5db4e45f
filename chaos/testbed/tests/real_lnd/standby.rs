//! Proxy crashes on real LND nodes.

use crate::MEANWHILE;
use crate::network::{Network, PATIENCE, Payments, Programs};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs lnd and btcd on the PATH"]
async fn no_payment_fails_when_each_active_proxy_is_killed() {
    let programs = Programs::find().unwrap();
    let mut network = Network::start(&programs, &["payer"], &["alice", "bob", "carol"], true).await;

    network.step("each active proxy is killed under payments, and nothing restarts it");
    let payments = Payments::start(&network);
    for proxy in &mut network.proxies {
        payments.go_on(MEANWHILE).await;
        proxy.kill_active(PATIENCE).await.unwrap();
        proxy.wait_for_standby(PATIENCE).await.unwrap();
    }
    payments.go_on(MEANWHILE).await;
    let ended = payments.stop().await;
    let retried = ended.iter().filter(|payment| payment.attempts.len() > 1).count();
    println!("          {} payments, {retried} with more than one attempt", ended.len());
    assert!(ended.iter().all(|payment| payment.well()), "{ended:?}");

    network.wait_ready().await;
    network.agree(&ended).await;
    network.end().await;
}
