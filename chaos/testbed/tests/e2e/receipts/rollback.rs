//! Puts the replicas' volumes back from a snapshot, and lets a replaced cluster return.

use super::takeover::refuses_as_fenced;
use super::*;

const OUTDATED: &str = "MuxClusterOutdated";

/// What happened after the volumes were copied.
struct LostWork {
    paid: Request,
    held: Preimage,
    holding: tokio::task::JoinHandle<mux_testbed::ledger::PaymentRecord>,
}

impl TestCluster {
    async fn with_proxies() -> Self {
        Self::start(|options| options.lnd_proxies = true).await
    }

    /// Copies the volumes, and then collects an invoice that the copies have as open, and accepts a hold invoice.
    async fn work_after_a_snapshot(&mut self) -> LostWork {
        let (paid, held) = (self.invoice(AMOUNT_MSAT).await, Preimage([1; 32]));
        self.covering_backup().await;
        self.cluster.copy_volumes().unwrap();
        self.cluster.wait_ready(SOON).await.unwrap();
        self.collect(&paid).await;
        let holding = self.accept_hold(&held).await;
        LostWork { paid, held, holding }
    }

    /// Waits until every replica is suspended, and checks that none answers for an invoice.
    async fn assert_suspended(&self, lost: &LostWork) {
        for (at, replica) in self.cluster.replicas.iter().enumerate() {
            self.cluster.until_status_has(at, OUTDATED, SOON).await.unwrap();
            let refusal = replica.client.invoice(lost.paid.1).await.unwrap_err();
            assert!(refusal.to_string().contains("outdated"), "{refusal}");
        }
        assert!(!lost.holding.is_finished());
    }

    /// Follows the remedy with the data of one replica, and checks that the lost work is back.
    async fn repair(&mut self, at: usize, lost: LostWork) {
        let backup = self.cluster.save_backup_without_quorum(at).await.unwrap();
        self.cluster.kill_replicas().await.unwrap();
        let (report, _) = self.start_from_file(&backup, &[]).await;
        assert!(report.contains("every payment since the backup is back"), "{report}");
        self.assert_intact(lost).await;
    }

    async fn assert_intact(&mut self, lost: LostWork) {
        self.wait_state(lost.paid.1, InvoiceState::Settled).await;
        self.assert_refused(&lost.paid.0).await;
        self.settle_hold(&lost.held, lost.holding).await;
    }

    async fn kill_proxies(&mut self) {
        for lnd in &mut self.cluster.lnds {
            lnd.proxy.as_mut().unwrap().kill_all().await.unwrap();
        }
    }

    pub(super) fn journal_of(&self, lnd: usize) -> PathBuf {
        self.cluster.dir().join(format!("proxy-{}-firewall/journal", ["alice", "bob"][lnd]))
    }

    /// Waits until the first replica refuses a lookup, because no proxy has answered.
    async fn wait_awaiting_proxies(&self, hash: PaymentHash) {
        self.wait_status("no proxy has confirmed", true).await;
        let refusal = self.cluster.replicas[0].client.invoice(hash).await.unwrap_err();
        assert!(refusal.to_string().contains("no proxy has confirmed"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_cluster_is_suspended_until_a_restore_recovers_what_it_lost() {
    let mut world = TestCluster::with_proxies().await;
    let lost = world.work_after_a_snapshot().await;
    world.cluster.put_back_volumes(&[0, 1, 2]).await.unwrap();
    world.cluster.start_replicas().unwrap();
    world.assert_suspended(&lost).await;
    let has_deadline = || async {
        let reports = futures::future::join_all((0..3).map(|at| world.try_cli(at, &["doctor"]))).await;
        reports.into_iter().find(|report| report.out.contains("earliest known deadline"))
    };
    assert!(wait_until("doctor names the deadline", has_deadline).await.out.contains("muxd restore"));
    assert!(world.cluster.save_backup("scheduled").await.unwrap_err().to_string().contains("outdated"));
    world.repair(0, lost).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_old_volume_of_three_and_a_front_node_that_is_down_cause_no_suspension() {
    let mut world = TestCluster::with_proxies().await;
    let lost = world.work_after_a_snapshot().await;
    world.cluster.put_back_volumes(&[2]).await.unwrap();
    world.cluster.lnds[BOB].proxy.as_mut().unwrap().kill_all().await.unwrap();
    (0..2).for_each(|at| world.cluster.restart_replica(at).unwrap());
    world.wait_state(lost.paid.1, InvoiceState::Settled).await;
    world.cluster.restart_replica(2).unwrap();
    world.cluster.restart_proxy(BOB).await.unwrap();
    world.wait_state(lost.held.payment_hash(), InvoiceState::Accepted).await;
    assert!((0..3).all(|at| !world.log(at).contains("data is outdated")));
}

/// The stage `long-tests` runs these.
mod slow {
    use super::*;
    use mux_proto::lnrpc;
    use mux_proto::mux::proxy::v1::{SealedRecord, UpdateJournalRequest};

    use muxd_front_node::{EndpointConfig, LocalLnd, TlsNet};
    use std::sync::Arc;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_restored_cluster_is_suspended_too_and_stays_so_without_its_proxies() {
        let mut world = TestCluster::with_proxies().await;
        let backup = world.covering_backup().await;
        world.cluster.kill_replicas().await.unwrap();
        world.start_from_file(&backup, &[]).await;
        let lost = world.work_after_a_snapshot().await;
        world.cluster.put_back_volumes(&[0, 1, 2]).await.unwrap();
        world.cluster.start_replicas().unwrap();
        world.assert_suspended(&lost).await;
        let refused = world.try_cli(0, &["cluster", "resume", "--yes"]).await;
        assert!(refused.code == Some(1) && refused.err.contains("suspended again"), "{refused:?}");

        world.step("the replicas restart while the proxies do not respond");
        world.assert_suspended(&lost).await;
        world.cluster.lnds.iter_mut().for_each(|lnd| lnd.proxy.as_mut().unwrap().pause().unwrap());
        world.cluster.kill_replicas().await.unwrap();
        world.cluster.start_replicas().unwrap();
        world.assert_suspended(&lost).await;
        world.cluster.lnds.iter_mut().for_each(|lnd| lnd.proxy.as_mut().unwrap().resume());
        world.repair(1, lost).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn an_old_majority_is_suspended_and_the_newest_replica_keeps_its_data() {
        let mut world = TestCluster::with_proxies().await;
        let lost = world.work_after_a_snapshot().await;
        world.cluster.put_back_volumes(&[0, 1]).await.unwrap();
        (0..2).for_each(|at| world.cluster.restart_replica(at).unwrap());
        world.wait_status(OUTDATED, true).await;
        world.cluster.restart_replica(2).unwrap();
        world.assert_suspended(&lost).await;
        assert!(world.cluster.replicas[2].process.is_running() && !world.log(2).contains("older copy"));
        world.repair(2, lost).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the proxies in real time"]
    async fn after_an_outage_one_proxy_with_a_head_or_the_operator_lets_the_cluster_serve() {
        let mut world = TestCluster::with_proxies().await;
        let paid = world.stateless().await;
        world.collect(&paid).await;
        world.covering_backup().await;
        for has_journal in [true, false] {
            world.cluster.kill_replicas().await.unwrap();
            world.kill_proxies().await;
            world.cluster.start_replicas().unwrap();
            world.wait_awaiting_proxies(paid.1).await;
            if !has_journal {
                std::fs::remove_dir_all(world.journal_of(ALICE)).unwrap();
            }
            world.cluster.restart_proxy(ALICE).await.unwrap();
            if !has_journal {
                world.wait_awaiting_proxies(paid.1).await;
                world.cli(0, &["cluster", "resume", "--yes"]).await;
            }
            world.wait_state(paid.1, InvoiceState::Settled).await;
            world.cluster.restart_proxy(BOB).await.unwrap();
            world.cluster.wait_ready(SOON).await.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_backup_of_an_abandoned_branch_leaves_a_gap_and_an_earlier_one_recovers_the_payment() {
        let mut world = TestCluster::with_proxies().await;
        let (paid, before) = (world.invoice(AMOUNT_MSAT).await, world.covering_backup().await);
        let files: Vec<_> =
            world.cluster.replicas.iter().map(|one| one.dir.join("data/suspension")).collect();
        let knows = || async { files.iter().all(|file| file.exists()).then_some(()) };
        wait_until("every replica knows that a proxy has a head", knows).await;
        world.cluster.copy_volumes().unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
        world.collect(&paid).await;
        world.wait_copied(&before).await;

        world.step("the operator resumes the old data while the proxies are down, and takes a backup");
        world.cluster.put_back_volumes(&[0, 1, 2]).await.unwrap();
        world.kill_proxies().await;
        world.cluster.start_replicas().unwrap();
        world.wait_awaiting_proxies(paid.1).await;
        world.cli(0, &["cluster", "resume", "--yes"]).await;
        world.cli(0, &["settings", "--webhooks-allow", "10.0.0.0/8"]).await;
        let abandoned = world.cluster.save_backup("abandoned").await.unwrap();
        for lnd in [ALICE, BOB] {
            world.cluster.restart_proxy(lnd).await.unwrap();
        }
        world.wait_status(OUTDATED, true).await;
        world.cluster.kill_replicas().await.unwrap();
        let drill = world.cluster.restore_from_file(&abandoned, &["--dry-run"]).await.unwrap();
        assert!(drill.code == Some(3) && drill.out.contains("rolled back before this backup"), "{drill:?}");
        world.start_from_file(&before, &[]).await;
        world.wait_state(paid.1, InvoiceState::Settled).await;
        world.assert_refused(&paid.0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_replaced_cluster_does_not_return_when_the_proxies_lose_their_directories() {
        let mut world = TestCluster::with_proxies().await;
        let (backup, held) = (world.covering_backup().await, Preimage([1; 32]));
        let (_, mut old) = world.replace_unreachable_majority(&backup).await;
        old[1..].iter_mut().for_each(|replica| replica.process.resume().unwrap());
        for replica in &old[1..] {
            wait_until("the old replica refuses work", || refuses_as_fenced(replica)).await;
        }
        world.kill_proxies().await;
        std::mem::swap(&mut world.cluster.replicas, &mut old);
        world.cluster.kill_replicas().await.unwrap();
        world.cluster.start_replicas().unwrap();
        std::mem::swap(&mut world.cluster.replicas, &mut old);
        for lnd in [ALICE, BOB] {
            std::fs::remove_dir_all(world.journal_of(lnd)).unwrap();
            world.cluster.restart_proxy(lnd).await.unwrap();
        }
        world.cluster.wait_ready(SOON).await.unwrap();
        let holding = world.accept_hold(&held).await;
        for replica in &old {
            wait_until("the old replica refuses work", || refuses_as_fenced(replica)).await;
        }
        world.settle_hold(&held, holding).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn an_operator_can_return_to_the_old_cluster_after_the_restored_one_has_run() {
        let mut world = TestCluster::with_proxies().await;
        let backup = world.covering_backup().await;
        let (_, old) = world.replace_unreachable_majority(&backup).await;
        world.collect(&world.stateless().await).await;
        world.cluster.kill_replicas().await.unwrap();
        world.cluster.replicas = old;
        world.cluster.kill_replicas().await.unwrap();
        world.cluster.start_replicas().unwrap();
        world.wait_status("MuxClusterFenced", true).await;
        world.reset_fences().await;
        world.cli(0, &["cluster", "resume", "--yes"]).await;
        world.cluster.wait_ready(SOON).await.unwrap();
        world.reload().await;
        world.collect(&world.stateless().await).await;
    }

    /// The old cluster has a quorum and has never seen the fence, so only the generations can decide.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn the_newer_generation_wins_at_a_proxy_that_has_lost_its_fence() {
        let mut world = TestCluster::with_proxies().await;
        let backup = world.covering_backup().await;
        let (_, mut old) = world.replace_unreachable_majority(&backup).await;
        world.cluster.replicas.iter_mut().for_each(|replica| replica.process.pause().unwrap());
        world.kill_proxies().await;
        old[1..].iter_mut().for_each(|replica| replica.process.resume().unwrap());
        for lnd in [ALICE, BOB] {
            std::fs::remove_dir_all(world.journal_of(lnd)).unwrap();
            world.cluster.restart_proxy(lnd).await.unwrap();
        }
        let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..Default::default() };
        wait_until("the old cluster serves", || async {
            old[1].client.add_invoice(request.clone()).await.ok()
        })
        .await;
        world.cluster.replicas.iter_mut().for_each(|replica| replica.process.resume().unwrap());
        wait_until("the old cluster is fenced", || refuses_as_fenced(&old[1])).await;
        world.cluster.wait_ready(SOON).await.unwrap();
        world.collect(&world.stateless().await).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_payment_attempt_during_a_power_cut_leaves_no_gap_and_its_htlc_pays_the_invoice() {
        let mut world = TestCluster::with_proxies().await;
        let (tried, other) = (world.invoice(AMOUNT_MSAT).await, world.invoice(AMOUNT_MSAT).await);
        let backup = world.covering_backup().await;
        world.kill_proxies().await;
        world.cluster.kill_replicas().await.unwrap();
        for lnd in [ALICE, BOB] {
            world.cluster.restart_proxy(lnd).await.unwrap();
            world.cluster.lnds[lnd].proxy.as_ref().unwrap().wait_for_standby(SOON).await.unwrap();
        }
        let paying =
            world.begin(PaymentPlan::new("tried", &tried.0, 1).only_through(world.cluster.lnds[ALICE].node));
        world.wait_htlc(ALICE, tried.1, |_| true).await;
        let (report, _) = world.start_from_file(&backup, &[]).await;
        assert!(report.contains(&tried.1.to_string()) && !report.contains("GAP"), "{report}");
        world.collect(&other).await;
        assert_eq!(paying.await.unwrap().settled_msat(), AMOUNT_MSAT);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn invoices_that_a_restore_has_canceled_stay_canceled_when_the_backup_is_restored_again() {
        let mut world = TestCluster::with_proxies().await;
        let open = world.invoice(AMOUNT_MSAT).await;
        let backup = world.covering_backup().await;
        for flags in [&["--void-open"][..], &[]] {
            world.cluster.kill_replicas().await.unwrap();
            world.start_from_file(&backup, flags).await;
            world.wait_state(open.1, InvoiceState::Canceled).await;
            world.covering_backup().await;
        }
        world.assert_refused(&open.0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the proxies in real time"]
    async fn a_proxy_with_an_invented_head_stops_only_its_own_node() {
        let mut world = TestCluster::with_proxies().await;
        let request = world.invoice(AMOUNT_MSAT).await;
        world.covering_backup().await;
        world.cluster.kill_replicas().await.unwrap();
        let alice = &world.cluster.lnds[ALICE];
        let endpoint =
            EndpointConfig { address: alice.reached.to_string(), tls_cert: alice.tls_cert.clone().into() };
        let proxy = LocalLnd::new(Arc::new(TlsNet), &endpoint, alice.macaroon.clone());
        let proxy = proxy.connect_unchecked().await.unwrap();
        proxy.require_active().await.unwrap();
        let mut cursor = proxy.update_journal(Default::default()).await.unwrap().unwrap().cursor.to_vec();
        cursor[8] = 1;
        let records = vec![SealedRecord { time_ms: u64::MAX / 2, ciphertext: vec![7; 99].into() }];
        let forged =
            UpdateJournalRequest { records, cursor: cursor.into(), sync: true, ..Default::default() };
        proxy.update_journal(forged).await.unwrap();
        world.cluster.start_replicas().unwrap();
        world.wait_status("no sealed record shows why", true).await;
        world
            .pay_settled(PaymentPlan::new("valid", &request.0, 1).only_through(world.cluster.lnds[BOB].node))
            .await;
        world.wait_status(OUTDATED, false).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the call's deadline in real time"]
    async fn settled_at_the_decision_is_reported_only_once_a_journal_has_the_decision() {
        let mut world = TestCluster::with_proxies().await;
        world.cli(0, &["settings", "--lnd-settled-at-decision", "true"]).await;
        let (held, client) = (Preimage([1; 32]), world.cluster.replicas[0].client.clone());
        let holding = world.accept_hold(&held).await;
        world.cluster.lnds.iter_mut().for_each(|lnd| lnd.proxy.as_mut().unwrap().pause().unwrap());
        client.settle_with(&held).await.unwrap_err();
        world.wait_state(held.payment_hash(), InvoiceState::Settling).await;
        let request =
            lnrpc::PaymentHash { r_hash: held.payment_hash().0.to_vec().into(), ..Default::default() };
        let state = || async {
            client.lightning.clone().lookup_invoice(request.clone()).await.unwrap().get_ref().state()
        };
        assert_eq!(state().await, lnrpc::invoice::InvoiceState::Accepted);
        world.cluster.lnds.iter_mut().for_each(|lnd| lnd.proxy.as_mut().unwrap().resume());
        holding.await.unwrap();
        let is_settled = || async { (state().await == lnrpc::invoice::InvoiceState::Settled).then_some(()) };
        wait_until("the invoice is reported as settled", is_settled).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_restore_that_reached_no_proxy_yields_to_the_running_cluster_and_cannot_reconcile() {
        let mut world =
            TestCluster::start(|options| (options.lnd_proxies, options.paying_nodes) = (true, true)).await;
        let backup = world.covering_backup().await;
        world.kill_proxies().await;
        assert_eq!(world.cluster.restore_from_file(&backup, &[]).await.unwrap().code, Some(3));
        for lnd in [ALICE, BOB] {
            world.cluster.restart_proxy(lnd).await.unwrap();
        }
        world.cluster.wait_ready(SOON).await.unwrap();
        let mut production = world.cluster.start_restored().unwrap();
        world.wait_status("MuxClusterFenced", true).await;
        let admin = world.cluster.budget_admin_macaroon().unwrap().display().to_string();
        let refused = world
            .try_cli(0, &["--macaroon", &admin, "payment", "reconcile", "--former-replicas-stopped"])
            .await;
        assert!(!refused.done() && refused.err.contains("other cluster"), "{refused:?}");
        std::mem::swap(&mut world.cluster.replicas, &mut production);
        world.collect(&world.stateless().await).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_restore_has_the_members_and_zones_that_the_cluster_last_had() {
        let mut world = TestCluster::with_proxies().await;
        let (_, address) = world.cluster.start_another(4, &[]).await.unwrap();
        world.cluster.replicas[0].client.add_member(4, &address, SOON * 3).await.unwrap();
        world.cli(0, &["member", "remove", "3"]).await;
        world.cli(0, &["settings", "--zone", "1=a", "--zone", "2=b", "--zone", "4=c"]).await;
        let backup = world.covering_backup().await;
        world.cluster.kill_replicas().await.unwrap();
        let restored = world.cluster.restore_from_file(&backup, &[]).await.unwrap();
        assert!(restored.done() && !restored.out.contains("WARNING"), "{restored:?}");
        let zone_of = |id| {
            let config =
                std::fs::read_to_string(world.cluster.dir().join(format!("restored/replica-{id}/muxd.toml")));
            let config: toml::Table = config.ok()?.parse().unwrap();
            assert!(config["cluster"]["initial_members"].as_table().unwrap().keys().eq(["1", "2", "4"]));
            Some(config["cluster"]["initial_zone"].as_str().unwrap().to_owned())
        };
        assert_eq!(
            [1, 2, 3, 4].map(zone_of).each_ref().map(Option::as_deref),
            [Some("a"), Some("b"), None, Some("c")]
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the proxies in real time"]
    async fn a_restore_names_the_proxies_that_its_machine_cannot_reach() {
        let mut world = TestCluster::with_proxies().await;
        let backup = world.covering_backup().await;
        world.cluster.kill_replicas().await.unwrap();
        world.cluster.lnds[BOB].proxy.as_mut().unwrap().kill_all().await.unwrap();
        let drill = world.cluster.restore_from_file(&backup, &["--dry-run"]).await.unwrap();
        assert!(
            drill.code == Some(3) && drill.out.contains("unreachable from this machine: bob."),
            "{drill:?}"
        );
    }
}
