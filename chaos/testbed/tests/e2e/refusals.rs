//! What an operator can still learn about a refused payment later.

use crate::support::{SOON, TestCluster};
use mux_testbed::payer::{PaymentDefect, PaymentPlan};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_payment_is_shown_after_a_rolling_restart() {
    let mut world = TestCluster::start(|_| {}).await;
    let (text, hash) = world.invoice(5_000_000).await;
    let hash = hash.to_string();
    for defect in [PaymentDefect::TooLittle, PaymentDefect::WrongSecret, PaymentDefect::UnknownHash] {
        world.pay(PaymentPlan::new(format!("{defect:?}"), text.clone(), 1).deviating(defect)).await;
    }
    let refusals = world.json(0, &["invoice", "show", &hash]).await["refusals"].clone();
    assert_eq!(refusals.as_array().unwrap().len(), 2, "{refusals}");

    for at in 0..3 {
        world.drain(at).await;
        world.cluster.replicas[at].process.ended(SOON).await.unwrap();
        world.cluster.restart_replica(at).unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    for command in [&["invoice", "show", &hash][..], &["htlc", "list"], &["htlc", "list", "--hash", &hash]] {
        assert_eq!(world.json(1, command).await["refusals"], refusals, "{command:?}");
        let text = world.cli(2, command).await;
        println!("{text}");
        assert!(text.contains("total was below the invoice amount") && text.contains("a probe"));
    }
    assert_eq!(
        world.json(0, &["htlc", "list", "--limit", "1"]).await["refusals"].as_array().unwrap().len(),
        1
    );
}
