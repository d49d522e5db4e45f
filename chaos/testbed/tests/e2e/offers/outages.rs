//! An offer while replicas, proxies and front nodes stop. The wallet never repeats a request.

use super::{Shop, call};
use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use mux_testbed::cluster::until;
use mux_testbed::offer_wallet::PreparedRequest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offer_stays_payable_during_outages_of_each_replica_a_proxy_and_a_front_node() {
    let world = Box::pin(TestCluster::start(|options| options.lnd_proxies = true)).await;
    let mut shop = Box::pin(Shop::open(world, &["--front-node", "alice,bob"])).await;
    Box::pin(shop.pause_replicas()).await;
    Box::pin(shop.kill_replicas()).await;
    Box::pin(shop.reload_proxy()).await;
    Box::pin(shop.lose_front_node()).await;
    Box::pin(shop.world.check_ledger()).await;
}

impl Shop {
    async fn wait_for_gauge(&self, name: &str, is_positive: bool) {
        let proxy = self.world.cluster.lnds[ALICE].proxy.as_ref().unwrap();
        wait_until(name, || async { proxy.metric(name).await.filter(|value| (*value > 0.0) == is_positive) })
            .await;
    }

    async fn queue_request(&self) -> PreparedRequest {
        let request = self.wallet.prepare(&self.offer, 1, "").unwrap();
        self.wallet.send(&request).unwrap();
        self.wait_for_gauge("mux_proxy_onion_queue_bytes", true).await;
        request
    }

    async fn pay_reply(&mut self, request: &PreparedRequest) {
        let invoice = self.wallet.reply_to(request).await.unwrap();
        Box::pin(self.pay(&invoice)).await;
        self.wait_for_gauge("mux_proxy_onion_queue_bytes", false).await;
    }

    async fn pause_replicas(&mut self) {
        self.world.step("a request arrives while all replicas are paused");
        self.world.cluster.replicas.iter_mut().for_each(|replica| replica.process.pause().unwrap());
        let request = self.queue_request().await;
        self.world.cluster.replicas.iter_mut().for_each(|replica| replica.process.resume().unwrap());
        self.pay_reply(&request).await;
    }

    async fn kill_replicas(&mut self) {
        self.world.step("a request arrives while all replicas are down");
        for replica in &mut self.world.cluster.replicas {
            replica.process.kill().await.unwrap();
        }
        let request = self.queue_request().await;
        (0..3).for_each(|at| self.world.cluster.restart_replica(at).unwrap());
        self.pay_reply(&request).await;
        self.world.cluster.wait_ready(SOON).await.unwrap();
    }

    async fn reload_proxy(&mut self) {
        self.world.step("a reloaded proxy carries requests again");
        self.world.cluster.lnds[ALICE].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
        self.wait_for_gauge("mux_proxy_onion_transport_up", true).await;
        self.buy().await;
    }

    async fn wait_for_alarms(&self, expected: &[&str]) {
        // A path counts as down only after 20 s.
        until(&format!("the alarms about offers are {expected:?}"), 2 * SOON, || async {
            let overview = call(&self.world, "mux.v1.ConsoleService/GetOverview").await;
            let names = overview["alarms"].as_array()?.iter().filter_map(|alarm| alarm["name"].as_str());
            let names: Vec<_> = names.filter(|name| name.starts_with("MuxOffer")).collect();
            (names == expected).then_some(())
        })
        .await
        .unwrap();
    }

    async fn lose_front_node(&mut self) {
        self.world.step("an alarm fires while a front node is down, and the offer is still paid");
        self.wait_for_alarms(&[]).await;
        self.world.cluster.lnds[BOB].process.kill().await.unwrap();
        self.wait_for_alarms(&["MuxOfferSinglePath"]).await;
        self.buy().await;
        self.world.cluster.restart_lnd(BOB).await.unwrap();
        self.wait_for_alarms(&[]).await;
    }

    /// Returns whether the overview has the note about a disabled node of an offer, and the reminder about an unused node.
    async fn reminders(&self) -> (bool, bool) {
        let overview = call(&self.world, "mux.v1.ConsoleService/GetOverview").await;
        let has = |list: &str, text: &str| overview[list].to_string().contains(text);
        (has("notes", "bob is disabled"), has("unchecked", "MuxFrontNodeUnused"))
    }

    pub(super) async fn disable_front_node(&self) {
        self.world.step("a disabled node is reported as unused only while no active offer names it");
        self.world.cli(0, &["front-node", "disable", "bob"]).await;
        for (verb, expected) in [("disable", (false, true)), ("enable", (true, false))] {
            self.world.cli(0, &["offer", verb, &self.id]).await;
            wait_until("the reminder fits", || async { (self.reminders().await == expected).then_some(()) })
                .await;
        }
    }

    pub(super) async fn remove_front_nodes(&self) {
        self.world.step("removing the offer's first node raises an alarm, and removing its last is refused");
        let removed = self.world.try_cli(0, &["front-node", "remove", "bob", "--force"]).await;
        assert!(removed.done() && removed.err.contains(&self.id[..8]), "{removed:?}");
        self.wait_for_alarms(&["MuxOfferPathFails", "MuxOfferSinglePath"]).await;
        let refused = self.world.try_cli(0, &["front-node", "remove", "alice"]).await;
        assert!(!refused.done() && refused.err.contains(&self.id[..8]), "{refused:?}");
    }
}
