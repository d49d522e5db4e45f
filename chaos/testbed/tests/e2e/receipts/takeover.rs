//! Restores from a recovery file: the replay of the Raft log, the fence, and journals that are read later.

use super::*;
use mux_proto::mux::v1::AddInvoiceResponse;
use mux_testbed::cluster::Replica;

impl TestCluster {
    /// Kills one replica, pauses the others, and starts a restored cluster. Returns the report and the old replicas.
    pub(crate) async fn replace_unreachable_majority(&mut self, backup: &Path) -> (String, Vec<Replica>) {
        self.cluster.save_recovery_file().await.unwrap();
        self.cluster.replicas[0].process.kill().await.unwrap();
        self.cluster.replicas[1..].iter_mut().for_each(|replica| replica.process.pause().unwrap());
        self.start_from_file(backup, &[]).await
    }

    pub(crate) async fn start_from_file(&mut self, backup: &Path, flags: &[&str]) -> (String, Vec<Replica>) {
        let restored = self.cluster.restore_from_file(backup, flags).await.unwrap();
        println!("{}", restored.out);
        assert!(restored.done(), "{restored:?}");
        let old = self.cluster.start_restored().unwrap();
        self.cluster.wait_ready(SOON).await.unwrap();
        self.reload().await;
        (restored.out, old)
    }

    /// Waits until both proxies have the log up to now, as a dry run reports.
    pub(crate) async fn wait_copied(&mut self, backup: &Path) {
        let drill = self.cluster.restore_from_file(backup, &["--dry-run"]).await.unwrap();
        assert!(drill.done() && drill.out.contains("a real restore would be refused"), "{drill:?}");
        assert!(!drill.out.contains("WARNING") && !self.cluster.dir().join("restored").exists(), "{drill:?}");
    }

    pub(super) async fn reset_fences(&self) {
        for lnd in &self.cluster.lnds {
            let config = lnd.proxy.as_ref().unwrap().config.to_str().unwrap();
            let reset = self.cluster.muxd(&["proxy", "--config", config, "--reset-fence"]).await.unwrap();
            assert!(reset.done(), "{reset:?}");
        }
    }

    async fn order(&self, key: &str) -> AddInvoiceResponse {
        let request =
            AddInvoiceRequest { amount_msat: AMOUNT_MSAT, idempotency_key: key.into(), ..Default::default() };
        self.cluster.replicas[0].client.add_invoice(request).await.unwrap()
    }

    pub(super) async fn wait_status(&self, text: &str, is_shown: bool) {
        let fits = || async {
            let status = self.try_cli(0, &["status"]).await.out;
            (!status.is_empty() && status.contains(text) == is_shown).then_some(())
        };
        wait_until(&format!("the status shows {text:?}: {is_shown}"), fits).await;
    }

    /// Adds or rotates the application `shop`, and returns the path of its macaroon.
    pub(super) async fn shop_macaroon(&self, command: &str) -> PathBuf {
        let dir = self.cluster.dir().join(command);
        std::fs::create_dir(&dir).unwrap();
        self.cli(0, &["app", command, "shop", "--dir", dir.to_str().unwrap()]).await;
        dir.join("shop.macaroon")
    }

    pub(super) async fn admits(&self, macaroon: &Path) -> bool {
        self.cluster.replicas[0].client.with_macaroon(macaroon).unwrap().list_invoices().await.is_ok()
    }
}

pub(super) async fn refuses_as_fenced(replica: &Replica) -> Option<()> {
    let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..Default::default() };
    replica.client.add_invoice(request).await.err()?.to_string().contains("fenced").then_some(())
}

fn request_of(invoice: &AddInvoiceResponse) -> Request {
    (invoice.payment_request.clone(), PaymentHash::try_from(&*invoice.hash).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_restores_everything_and_the_old_majority_cannot_return() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let leaked = world.shop_macaroon("add").await;
    let backup = world.covering_backup().await;
    let paid = world.stateless().await;
    world.collect(&paid).await;
    let unpaid = world.order("order-1").await;
    // The rotation is acknowledged only once a proxy has the log up to it.
    let rotated = world.shop_macaroon("rotate").await;
    let (report, mut old) = world.replace_unreachable_majority(&backup).await;
    assert!(report.contains("Every proxy is fenced") && !report.contains("WARNING"), "{report}");
    assert_eq!((world.admits(&leaked).await, world.admits(&rotated).await), (false, true));
    assert_eq!(world.order("order-1").await.payment_request, unpaid.payment_request);
    world.collect(&request_of(&unpaid)).await;
    let held = Preimage([1; 32]);
    let holding = world.accept_hold(&held).await;

    world.step("the two old replicas return, and a proxy restarts");
    old[1..].iter_mut().for_each(|replica| replica.process.resume().unwrap());
    world.cluster.restart_proxy(ALICE).await.unwrap();
    for replica in &old[1..] {
        wait_until("the old replica refuses work", || refuses_as_fenced(replica)).await;
    }
    world.settle_hold(&held, holding).await;
    world.assert_refused(&paid.0).await;
    world.assert_refused(&unpaid.payment_request).await;
    world.check_ledger().await;
}

/// The stage `long-tests` runs these.
mod slow {
    use super::*;
    use crate::restore::kill_all;
    use time::{OffsetDateTime, format_description::well_known::Rfc3339};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_mistaken_restore_is_refused_while_the_cluster_runs_and_a_fence_reset_undoes_it() {
        let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
        let backup = world.covering_backup().await;
        let held = Preimage([1; 32]);
        let holding = world.accept_hold(&held).await;
        world.wait_copied(&backup).await;
        let refused = world.cluster.restore_from_file(&backup, &[]).await.unwrap();
        assert!(refused.code == Some(64) && refused.err.contains("still running"), "{refused:?}");
        assert!(!world.cluster.dir().join("restored").exists());
        world.settle_hold(&held, holding).await;

        world.step("a restore that is never started fences the cluster during an outage");
        world.cluster.replicas.iter_mut().for_each(|replica| replica.process.pause().unwrap());
        assert!(world.cluster.restore_from_file(&backup, &[]).await.unwrap().done());
        world.cluster.replicas.iter_mut().for_each(|replica| replica.process.resume().unwrap());
        world.wait_status("MuxClusterFenced", true).await;
        let refused = world.try_cli(0, &["cluster", "resume", "--yes"]).await;
        assert!(refused.code == Some(1) && refused.err.contains("suspended again"), "{refused:?}");
        world.reset_fences().await;
        world.cli(0, &["cluster", "resume", "--yes"]).await;
        world.wait_status("MuxClusterFenced", false).await;
        world.cluster.wait_ready(SOON).await.unwrap();
        world.collect(&world.stateless().await).await;
        world.check_ledger().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_restore_reads_and_fences_a_proxy_that_requires_client_certificates() {
        let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
        let guarded = format!("[lnd]\nclient_ca = {:?}\n", world.cluster.replicas[0].dir.join("ca.pem"));
        let proxy = world.cluster.lnds[ALICE].proxy.as_mut().unwrap();
        let text = std::fs::read_to_string(&proxy.config).unwrap();
        std::fs::write(&proxy.config, text.replacen("[lnd]\n", &guarded, 1)).unwrap();
        proxy.kill_all().await.unwrap();
        world.cluster.restart_proxy(ALICE).await.unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
        let backup = world.covering_backup().await;
        let paid = world.stateless().await;
        world.collect(&paid).await;
        kill_all(&mut world).await;
        let (report, _) = world.start_from_file(&backup, &[]).await;
        assert!(report.contains("Every proxy is fenced"), "{report}");
        world.assert_refused(&paid.0).await;
        world.check_ledger().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_replay_stops_at_a_time_and_later_payments_are_still_recovered() {
        let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
        let backup = world.covering_backup().await;
        let kept = world.shop_macaroon("add").await;
        world.wait_copied(&backup).await;
        let until = OffsetDateTime::now_utc().format(&Rfc3339).unwrap();
        let paid = world.invoice(AMOUNT_MSAT).await;
        world.collect(&paid).await;
        world.cli(0, &["app", "remove", "shop", "--yes"]).await;
        kill_all(&mut world).await;
        let skipped =
            world.cluster.restore_from_file(&backup, &["--dry-run", "--no-replay"]).await.unwrap().out;
        assert!(
            skipped.contains("Replayed 0 entries") && skipped.contains("Recovered payments: 1 "),
            "{skipped}"
        );
        let (report, _) = world.start_from_file(&backup, &["--replay-until", &until]).await;
        assert!(report.contains("the replay stopped at entry"), "{report}");
        assert!(world.admits(&kept).await);
        world.wait_state(paid.1, InvoiceState::Settled).await;
        world.assert_refused(&paid.0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn earlier_invoices_are_refused_until_a_missing_journal_is_read() {
        for flags in [&[][..], &["--void-open"]] {
            let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
            let (paid, unpaid) = (world.invoice(AMOUNT_MSAT).await, world.invoice(AMOUNT_MSAT).await);
            let backup = world.covering_backup().await;
            world.collect(&paid).await;
            kill_all(&mut world).await;
            for lnd in &mut world.cluster.lnds {
                lnd.proxy.as_mut().unwrap().kill_all().await.unwrap();
            }
            let restored = world.cluster.restore_from_file(&backup, flags).await.unwrap();
            let ends_with_gap = restored.out.lines().last().is_some_and(|line| line.contains("GAP "));
            assert!(restored.code == Some(3) && ends_with_gap, "{restored:?}");
            world.cluster.start_restored().unwrap();
            world.wait_status("MuxRestoreIncomplete", true).await;
            world.wait_state(paid.1, InvoiceState::Open).await;

            world.step("the proxies return, and the nodes prove that their journals are complete");
            for lnd in [ALICE, BOB] {
                world.cluster.restart_proxy(lnd).await.unwrap();
            }
            // If the journals have only the decision, the HTLCs' results come with the next lookup, within 30 s.
            let is_settled = || async {
                let invoice = world.cluster.replicas[0].client.invoice(paid.1).await.ok()??;
                (invoice.state() == InvoiceState::Settled).then_some(())
            };
            mux_testbed::cluster::until("the payment is recovered", SOON * 3, is_settled).await.unwrap();
            world.wait_status("MuxRestoreIncomplete", false).await;
            world.cluster.wait_ready(SOON).await.unwrap();
            world.assert_refused(&paid.0).await;
            if flags.is_empty() {
                world.collect(&unpaid).await;
            } else {
                world.assert_refused(&unpaid.0).await;
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn proxies_that_died_with_the_replicas_leave_no_gap() {
        let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
        let backup = world.covering_backup().await;
        let (unpaid, paid) = (world.invoice(AMOUNT_MSAT).await, world.invoice(AMOUNT_MSAT).await);
        world.collect(&paid).await;
        world.wait_copied(&backup).await;
        for lnd in &mut world.cluster.lnds {
            lnd.proxy.as_mut().unwrap().kill_all().await.unwrap();
        }
        kill_all(&mut world).await;
        for lnd in [ALICE, BOB] {
            world.cluster.restart_proxy(lnd).await.unwrap();
            world.cluster.lnds[lnd].proxy.as_ref().unwrap().wait_for_standby(SOON).await.unwrap();
        }
        world.start_from_file(&backup, &[]).await;
        world.assert_refused(&paid.0).await;
        world.collect(&unpaid).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn an_invoice_that_a_fenced_replica_can_settle_waits_for_its_front_node() {
        pay_again_while_the_proxy_is_down(false).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_direct_endpoint_does_not_end_the_wait_for_a_fenced_settle() {
        pay_again_while_the_proxy_is_down(true).await;
    }

    async fn pay_again_while_the_proxy_is_down(has_direct_endpoints: bool) {
        let mut world = TestCluster::start(|options| {
            (options.replicas, options.lnd_proxies, options.lnds_directly_too) =
                (1, true, has_direct_endpoints);
        })
        .await;
        let (given, other) = (world.invoice(AMOUNT_MSAT).await, world.invoice(AMOUNT_MSAT).await);
        let (backup, [alice, bob]) =
            (world.covering_backup().await, [ALICE, BOB].map(|at| world.cluster.lnds[at].node));
        world.cluster.save_recovery_file().await.unwrap();
        world.cluster.replicas[0].process.pause().unwrap();
        let first = world.begin(PaymentPlan::new("given", &given.0, 1).only_through(alice));
        world.wait_htlc(ALICE, given.1, |_| true).await;
        let restored = world.cluster.restore_from_file(&backup, &[]).await.unwrap();
        assert!(restored.done(), "{restored:?}");

        world.step(
            "the new cluster starts while that proxy is down, and the invoice is paid at the other node",
        );
        world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
        let _old = world.cluster.start_restored().unwrap();
        let again = PaymentPlan::new("again", &given.0, 1).only_through(bob);
        let second = world.begin(PaymentPlan { deviation: PaymentDefect::AlreadyPaid, ..again });
        world.wait_htlc(BOB, given.1, |_| true).await;
        let reachable = if has_direct_endpoints { alice } else { bob };
        world.pay_settled(PaymentPlan::new("other", &other.0, 1).only_through(reachable)).await;
        world.wait_state(other.1, InvoiceState::Settled).await;
        world.wait_state(given.1, InvoiceState::Open).await;
        world.wait_status("The payments of some invoices wait", true).await;

        world.cluster.restart_proxy(ALICE).await.unwrap();
        assert_eq!(first.await.unwrap().settled_msat() + second.await.unwrap().settled_msat(), AMOUNT_MSAT);
        world.wait_state(given.1, InvoiceState::Settled).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_hold_invoice_settled_through_the_old_cluster_after_a_restore_is_collected() {
        let mut world =
            TestCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true)).await;
        let (backup, held) = (world.covering_backup().await, Preimage([1; 32]));
        let holding = world.accept_hold(&held).await;
        world.cluster.save_recovery_file().await.unwrap();
        world.cluster.replicas[0].process.pause().unwrap();
        let (_, mut old) = world.start_from_file(&backup, &[]).await;
        let client = old[0].client.clone();
        let returning = async { old[0].process.resume().unwrap() };
        if tokio::join!(client.settle_with(&held), returning).0.is_ok() {
            world.wait_state(held.payment_hash(), InvoiceState::Settled).await;
        }
        // The old cluster's SETTLE may have passed for some parts.
        world.cluster.replicas[0].client.settle_with(&held).await.unwrap();
        assert_eq!(holding.await.unwrap().ends, [PaymentOutcome::Settled]);
        let invoice = world.wait_state(held.payment_hash(), InvoiceState::Settled).await;
        assert_eq!(invoice.amount_received_msat, AMOUNT_MSAT);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the call's deadline in real time"]
    async fn a_settle_call_succeeds_only_once_the_front_nodes_of_its_parts_serve_the_cluster() {
        let mut world =
            TestCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true)).await;
        let (client, held) = (world.cluster.replicas[0].client.clone(), Preimage([1; 32]));
        let holding = world.accept_hold(&held).await;
        for lnd in [ALICE, BOB] {
            world.limit(lnd, Stage::Mailbox).await;
        }
        client.settle_with(&held).await.unwrap();
        world.cluster.lnds[BOB].proxy.as_mut().unwrap().kill_all().await.unwrap();
        client.settle_with(&held).await.unwrap_err();
        world.cluster.restart_proxy(BOB).await.unwrap();
        wait_until("the call succeeds", || async { client.settle_with(&held).await.ok() }).await;
        world.wait_state(held.payment_hash(), InvoiceState::Settling).await;
        holding.abort();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the proxies' check in real time"]
    async fn damage_to_a_running_journal_raises_an_alarm_until_the_next_backup() {
        let mut world =
            TestCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true)).await;
        for (dir, alarm) in [("journal", "MuxJournalGap"), ("journal/raft-log", "MuxJournalNeedsBackup")] {
            world.covering_backup().await;
            world.wait_status(alarm, false).await;
            let files =
                std::fs::read_dir(world.cluster.dir().join("proxy-alice-firewall").join(dir)).unwrap();
            let is_segment =
                |path: &PathBuf| path.extension().is_some_and(|extension| extension == "segment");
            let newest = files.map(|file| file.unwrap().path()).filter(is_segment).max().unwrap();
            let length = || std::fs::metadata(&newest).unwrap().len();
            let before = length();
            world.collect(&world.stateless().await).await;
            wait_until("the payment is written", || async { (length() > before).then_some(()) }).await;
            std::fs::remove_file(newest).unwrap();
            world.wait_status(alarm, true).await;
            world.covering_backup().await;
            world.wait_status(alarm, false).await;
        }
    }
}
