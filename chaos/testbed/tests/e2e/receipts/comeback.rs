//! A healthy cluster serves again after any restart, and a lost one is restored without a backup.

use super::*;
use mux_proto::lndsim::v1::RotateTlsCertRequest;
use mux_testbed::cluster::{NodeSource, until};
use muxd_front_node::{EndpointConfig, LocalLnd, TlsNet};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

const AWAITS: &str = "no proxy has confirmed";

impl TestCluster {
    /// Starts a cluster that has only alice.
    async fn with_spare_node(replicas: u16) -> Self {
        Self::start(|options| {
            (options.replicas, options.spare_lnds, options.lnd_proxies) = (replicas, 1, true);
            options.node_source = NodeSource::InitialJoinFiles;
        })
        .await
    }

    fn write_join_file(&self, lnd: usize) -> String {
        let path = self.cluster.dir().join(format!("new-{lnd}.join"));
        std::fs::write(&path, self.cluster.lnds[lnd].join_file(false).unwrap().to_toml()).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    }

    /// Waits until a proxy's copy of the Raft log has a base, and so also a head.
    async fn wait_base(&self, lnd: usize) {
        let lnd = &self.cluster.lnds[lnd];
        let endpoint =
            EndpointConfig { address: lnd.reached.to_string(), tls_cert: lnd.tls_cert.clone().into() };
        let proxy = LocalLnd::new(Arc::new(TlsNet), &endpoint, lnd.macaroon.clone());
        wait_until("the proxy has a base", || async {
            let mut reader = proxy.connect_unchecked().await.ok()?.read_log(u64::MAX).await.ok()?;
            (!reader.message().await.ok()?.status?.needs_base).then_some(())
        })
        .await;
    }

    /// Kills all replicas, once each of them knows that it must wait for a head at its next start.
    async fn stop_replicas_after_a_head(&mut self) {
        let files: Vec<_> = self.cluster.replicas.iter().map(|one| one.dir.join("data/suspension")).collect();
        let knows = || async { files.iter().all(|file| file.exists()).then_some(()) };
        wait_until("every replica knows that a proxy has a head", knows).await;
        self.cluster.kill_replicas().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_recovery_file_a_later_join_file_and_one_proxy_restore_a_cluster_without_a_backup() {
    let mut world = TestCluster::with_spare_node(1).await;
    world.cluster.save_recovery_file().await.unwrap();
    let (paid, open) = (world.invoice(AMOUNT_MSAT).await, world.invoice(AMOUNT_MSAT).await);
    world.pay_settled(PaymentPlan::new("over alice", &paid.0, 1)).await;
    let before = world.wait_state(paid.1, InvoiceState::Settled).await;
    let bob = world.write_join_file(BOB);
    world.cli(0, &["front-node", "join", &bob]).await;
    world.wait_base(BOB).await;

    world.step("alice is lost, and later all replicas");
    world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    let shop = world.shop_macaroon("add").await;
    world.cluster.kill_replicas().await.unwrap();
    let refused = world.cluster.restore_from_file(Path::new(""), &[]).await.unwrap();
    assert!(refused.code == Some(64) && refused.err.contains("no proxy has a base"), "{refused:?}");
    let unnamed = world.cluster.restore_from_file(Path::new(""), &["--no-replay"]).await.unwrap();
    assert!(!unnamed.done() && unnamed.err.contains("<BACKUP>"), "{unnamed:?}");
    assert!(refused.err.contains("\n  alice (127.0.0.1:"), "{refused:?}");
    let restored = world.cluster.restore_from_file(Path::new(""), &["--join", &bob]).await.unwrap();
    assert!(restored.code == Some(3) && restored.out.contains("GAP alice"), "{restored:?}");
    assert!(!restored.out.contains("GAP bob"), "{restored:?}");
    world.cluster.start_restored().unwrap();
    assert_eq!(world.wait_state(paid.1, InvoiceState::Settled).await, before);
    world.wait_state(open.1, InvoiceState::Open).await;
    assert!(world.admits(&shop).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_cluster_names_a_renewed_certificate_and_accepts_the_join_that_repairs_it() {
    let (mut world, held) = (TestCluster::with_spare_node(3).await, Preimage([1; 32]));
    let holding = world.begin(PaymentPlan::new("held", world.hold_invoice(&held).await, 1));
    world.wait_state(held.payment_hash(), InvoiceState::Accepted).await;
    world.stop_replicas_after_a_head().await;
    world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    world.cluster.lnds[ALICE].control().rotate_tls_cert(RotateTlsCertRequest::default()).await.unwrap();
    world.cluster.restart_proxy(ALICE).await.unwrap();
    world.cluster.start_replicas().unwrap();
    wait_until("doctor names the certificate", || async {
        let report = world.try_cli(0, &["doctor"]).await.out;
        let (_, rest) = report.split_once("The proxy of alice has not confirmed")?;
        rest.lines().nth(2)?.contains("certificate").then_some(())
    })
    .await;

    let file = world.write_join_file(ALICE);
    wait_until("the join succeeds", || async {
        world.try_cli(0, &["front-node", "join", &file]).await.done().then_some(())
    })
    .await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.settle_hold(&held, holding).await;
}

/// The stage `long-tests` runs these.
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the fence in real time"]
    async fn a_rehearsal_with_a_spare_node_never_suspends_production() {
        let mut world = TestCluster::with_spare_node(1).await;
        let (backup, bob) = (world.covering_backup().await, world.write_join_file(BOB));
        world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
        let restored = world.cluster.restore_from_file(&backup, &["--join", &bob]).await.unwrap();
        assert!(restored.out.contains("only while the old cluster has no quorum"), "{restored:?}");
        let mut other = world.cluster.start_restored().unwrap();
        world.wait_base(BOB).await;

        world.step("the copy reaches production's node");
        world.cluster.restart_proxy(ALICE).await.unwrap();
        world.wait_status("cannot use alice, because another cluster with a quorum does", true).await;
        world.cluster.kill_replicas().await.unwrap();
        std::mem::swap(&mut world.cluster.replicas, &mut other);
        world.settle_new("production still receives", AMOUNT_MSAT, 1).await;

        world.step("a restore without a backup does not take the copy for production");
        let refused =
            world.cluster.restore_from_file(Path::new(""), &["--dry-run", "--join", &bob]).await.unwrap();
        assert!(refused.err.contains("bob a restored one, and alice an earlier one"), "{refused:?}");

        world.step("the spare node is refused until its proxy has forgotten the copy");
        let refused = world.try_cli(0, &["front-node", "join", &bob]).await;
        assert!(refused.code == Some(1) && refused.err.contains("delete the proxy's journal"), "{refused:?}");
        let lnd = &world.cluster.lnds[BOB];
        let [node, address] = [lnd.node.to_string(), lnd.reached.to_string()];
        let [cert, macaroon] = [&lnd.tls_cert, &lnd.macaroon].map(|file| file.to_str().unwrap());
        let add = ["front-node", "add", &node, "--alias", "bob", "--endpoint", &address];
        let add = [&add[..], &["--lnd-cert", cert, "--lnd-macaroon", macaroon]].concat();
        assert!(world.try_cli(0, &add).await.err.contains("delete the proxy's journal"));
        world.cli(0, &[&add[..], &["--no-check"]].concat()).await;
        world.wait_status("delete the proxy's journal", true).await;
        world.cli(0, &["front-node", "remove", "bob"]).await;
        world.cluster.lnds[BOB].proxy.as_mut().unwrap().kill_all().await.unwrap();
        std::fs::remove_dir_all(world.journal_of(BOB)).unwrap();
        world.cluster.restart_proxy(BOB).await.unwrap();
        let joins = || async { world.try_cli(0, &["front-node", "join", &bob]).await.done().then_some(()) };
        wait_until("bob joins", joins).await;
        world.wait_base(BOB).await;
        assert!(!world.log(0).contains("taking no work"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for the proxies in real time"]
    async fn the_proxy_of_a_former_lnd_leader_confirms_the_cluster_if_the_winners_has_no_head() {
        let mut world = TestCluster::start(|options| {
            (options.replicas, options.lnds, options.lnd_proxies) = (1, 1, true);
        })
        .await;
        let open = world.invoice(AMOUNT_MSAT).await;
        world.stop_replicas_after_a_head().await;
        let alice = &mut world.cluster.lnds[ALICE];
        let proxy = alice.proxy.as_mut().unwrap();
        proxy.kill_all().await.unwrap();
        // The proxy's node stays away like a standby, and the node's own address stands for the winner.
        let [own, absent] = [alice.grpc, ports::free(1).unwrap()[0]].map(|address| address.to_string());
        std::fs::write(&proxy.config, std::fs::read_to_string(&proxy.config).unwrap().replace(&own, &absent))
            .unwrap();
        let file = world.cluster.replicas[0].dir.join("muxd.toml");
        let mut config: toml::Value = toml::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
        let endpoints = config["front_nodes"][ALICE]["endpoints"].as_array_mut().unwrap();
        endpoints.push(endpoints[0].clone());
        endpoints[1]["address"] = own.into();
        std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();
        world.cluster.start_replicas().unwrap();
        world.wait_status(AWAITS, true).await;
        world.cluster.restart_proxy(ALICE).await.unwrap();
        world.wait_state(open.1, InvoiceState::Open).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "fills a proxy's limit"]
    async fn doctor_fails_until_a_backup_once_the_data_outgrows_the_proxy() {
        let mut world = TestCluster::start(|options| {
            (options.replicas, options.lnds, options.lnd_proxies) = (1, 1, true);
        })
        .await;
        let proxy = world.cluster.lnds[ALICE].proxy.as_mut().unwrap();
        let config = std::fs::read_to_string(&proxy.config).unwrap();
        std::fs::write(&proxy.config, format!("{config}[journal]\nmax_log_size_mib = 1\n")).unwrap();
        proxy.hand_over(SOON).await.unwrap();
        world.wait_base(ALICE).await;
        let what = Some(mux_proto::mux::v1::add_invoice_request::What::Description("x".repeat(600)));
        let request = AddInvoiceRequest { amount_msat: 1_000, what, ..Default::default() };
        wait_until("the data outgrows the proxy", || async {
            for _ in 0..20 {
                world.cluster.replicas[0].client.add_invoice(request.clone()).await.ok()?;
            }
            Some(world.try_cli(0, &["doctor"]).await)
                .filter(|report| report.out.contains("may be impossible"))
        })
        .await;
        // For a minute, a new base could still be on its way.
        let fails = || async { Some(world.try_cli(0, &["doctor"]).await).filter(|report| !report.done()) };
        let report = until("doctor fails", std::time::Duration::from_mins(2), fails).await.unwrap();
        let texts = ["CRITICAL MuxJournalNeedsBackup", "leave it 1024 KiB"];
        assert!(texts.iter().all(|text| report.out.contains(text)), "{report:?}");

        world.step("nothing is lost yet");
        world.wait_copied(Path::new("")).await;
        world.wait_status("MuxJournalNeedsBackup", true).await;
        world.covering_backup().await;
        world.wait_status("MuxJournalNeedsBackup", false).await;
    }
}
