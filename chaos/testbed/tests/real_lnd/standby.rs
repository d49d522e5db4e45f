//! Proxy crashes on real LND nodes.

use crate::MEANWHILE;
use crate::network::{BackgroundPayments, LndAndBtcdPaths, Network, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs lnd and btcd on the PATH"]
async fn no_payment_fails_when_each_active_proxy_is_killed() {
    let programs = LndAndBtcdPaths::find().unwrap();
    let mut network = Network::start(&programs, &["payer"], &["alice", "bob", "carol"], true).await;

    network.step("each active proxy is killed while payments continue, and nothing restarts it");
    let payments = BackgroundPayments::start(&network);
    for proxy in &mut network.proxies {
        payments.wait_for_more(MEANWHILE).await;
        proxy.kill_active(TIMEOUT).await.unwrap();
        proxy.wait_for_standby(TIMEOUT).await.unwrap();
    }
    payments.wait_for_more(MEANWHILE).await;
    let ended = payments.stop().await;
    let retried = ended.iter().filter(|payment| payment.attempts.len() > 1).count();
    println!("          {} payments, {retried} with more than one attempt", ended.len());
    assert!(ended.iter().all(|payment| payment.succeeded()), "{ended:?}");

    network.wait_ready().await;
    network.agree(&ended).await;
    network.end().await;
}
