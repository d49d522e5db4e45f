//! Proxies finish decided settles while no replica runs.

use super::*;

impl TestCluster {
    /// Settles a hold invoice whose peers get no response, and kills all replicas as soon as the call has returned.
    async fn settle_and_lose_replicas(
        &mut self,
        held: &Preimage,
    ) -> tokio::task::JoinHandle<mux_testbed::ledger::PaymentRecord> {
        let holding = self.accept_hold(held).await;
        for lnd in [ALICE, BOB] {
            self.limit(lnd, Stage::Mailbox).await;
        }
        self.cluster.replicas[0].client.settle_with(held).await.unwrap();
        self.cluster.kill_replicas().await.unwrap();
        holding
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_power_cut_the_proxies_settle_the_replays_and_the_returning_cluster_books_them() {
    let mut world = TestCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true)).await;
    let held = Preimage([1; 32]);
    let holding = world.settle_and_lose_replicas(&held).await;
    for lnd in [ALICE, BOB] {
        world.cluster.lnds[lnd].proxy.as_mut().unwrap().kill_all().await.unwrap();
        world.cluster.lnds[lnd].process.kill().await.unwrap();
        world.cluster.restart_lnd(lnd).await.unwrap();
        world.limit(lnd, Stage::Final).await;
        world.cluster.restart_proxy(lnd).await.unwrap();
    }
    assert_eq!(tokio::time::timeout(SOON, holding).await.unwrap().unwrap().ends, [PaymentOutcome::Settled]);
    world.cluster.start_replicas().unwrap();
    world.wait_state(held.payment_hash(), InvoiceState::Settled).await;
}
