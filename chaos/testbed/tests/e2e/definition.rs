//! The routine jobs, with the manual's commands: each takes few commands, no edited file and no restart.

use crate::restore::{kill_all, restore};
use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use mux_proto::lndsim::v1::{RotateTlsCertRequest, SetPayingRequest};
use mux_raft::backup::inspect;
use mux_testbed::cluster::{ClusterOptions, NodeSource, fetch, ports};
use mux_testbed::lndsim::payee::ForeignInvoice;
use mux_testbed::receiver::{DeliveryFault, Receiver};
use std::fs;
use std::path::{Path, PathBuf};

async fn start(node_source: NodeSource, change: impl FnOnce(&mut ClusterOptions)) -> TestCluster {
    let world = TestCluster::start(|options| {
        (options.lnds, options.node_source, options.paying_nodes) = (1, node_source, true);
        change(options);
    });
    let world = world.await;
    // A join at the same time as the leader's would be refused.
    wait_until("the leader has applied the initial join file", || async {
        let listed = world.json(0, &["front-node", "list"]).await;
        let is_initial = matches!(node_source, NodeSource::InitialJoinFiles);
        (!is_initial || listed["front_nodes"][0]["from_configuration"] == false).then_some(())
    })
    .await;
    world
}

/// Returns the commands of the first code block in a section of the manual that has any.
fn commands(page: &str, heading: &str) -> Vec<String> {
    let page =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page)).unwrap();
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    let block = section.split("```").skip(1).step_by(2).find(|block| block.contains("$ ")).unwrap();
    block.lines().filter_map(|line| Some(line.split_once("$ ")?.1.to_owned())).collect()
}

/// Returns each replica's process id and files, without its data directory.
fn installation(world: &TestCluster) -> Vec<(u32, PathBuf, Vec<u8>)> {
    let files = world.cluster.replicas.iter().flat_map(|replica| {
        let paths = fs::read_dir(&replica.dir).unwrap().map(|entry| entry.unwrap().path());
        paths.filter_map(move |path| Some((replica.process.pid(), path.clone(), fs::read(path).ok()?)))
    });
    let mut files: Vec<_> = files.collect();
    files.sort();
    files
}

/// Enters a job's commands, and returns the output of the last one. `muxd setup` needs a real node, so this writes its
/// join file instead.
async fn follow(world: &mut TestCluster, job: &[String], is_paying: bool) -> String {
    let (before, dir) = (installation(world), world.cluster.dir().to_str().unwrap().to_owned());
    let mut output = String::new();
    for line in job {
        world.step(line);
        if line.starts_with("muxd setup") {
            let file = world.cluster.lnds[ALICE].join_file(is_paying || line.contains("--sending")).unwrap();
            fs::write(format!("{dir}/alice.join"), file.to_toml()).unwrap();
        } else if line.starts_with("systemctl reload") {
            world.cluster.lnds[ALICE].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
        } else {
            let line = line.replace("alice.join", &format!("{dir}/alice.join"));
            let line = line.replace("app add shop", &format!("app add shop --dir {dir}"));
            let arguments: Vec<_> =
                line.strip_prefix("muxcli --config muxd.toml ").unwrap().split(' ').collect();
            output = world.cli(0, &arguments).await;
        }
    }
    assert!(installation(world) == before, "the job edited a file or restarted a replica");
    output
}

async fn turn_sending_on(world: &mut TestCluster) -> String {
    let job = commands("sending.md", "Turn sending on");
    assert_eq!(job.len(), 4, "{job:?}");
    follow(world, &job, false).await;
    world.cluster.dir().join("shop.macaroon").display().to_string()
}

async fn wait_paying(world: &TestCluster, at: usize) {
    wait_until("the replica can pay through alice", || async {
        (world.json(at, &["payment", "status"]).await["largest_payment_msat"].as_u64() > Some(0))
            .then_some(())
    })
    .await;
}

async fn pay(world: &TestCluster, at: usize, macaroon: &str, invoice: &ForeignInvoice) -> bool {
    world.try_cli(at, &["--macaroon", macaroon, "pay", "--yes", &invoice.encode()]).await.done()
}

async fn sending_job(source: NodeSource) {
    let mut world = start(source, |options| options.lnd_proxies = true).await;
    assert!(world.cli(0, &["payment", "status"]).await.contains("muxd setup --sending"));
    let shop = turn_sending_on(&mut world).await;
    for at in 0..3 {
        wait_paying(&world, at).await;
        assert!(pay(&world, at, &shop, &ForeignInvoice::fresh(250_000)).await, "replica {at}");
    }

    world.step("a payment in flight is still tracked after sending is turned off");
    let (alice, held) = (&world.cluster.lnds[ALICE], ForeignInvoice::fresh(250_000));
    let hold = async |hold| {
        let request = SetPayingRequest { hold_htlcs: Some(hold), ..Default::default() };
        alice.control().set_paying(request).await.unwrap();
    };
    hold(true).await;
    let withdraw = async {
        wait_until("the HTLC is in flight", || async {
            (alice.payouts().await.ok()?.htlcs_in_flight == 1).then_some(())
        })
        .await;
        world.cli(1, &["front-node", "sending", "alice", "off"]).await;
        assert!(!pay(&world, 1, &shop, &ForeignInvoice::fresh(250_000)).await);
        hold(false).await;
    };
    assert!(tokio::join!(pay(&world, 0, &shop, &held), withdraw).0);
    assert_eq!(alice.payouts().await.unwrap().payouts.len(), 4);
    assert!(world.cli(1, &["payment", "status"]).await.contains("front-node sending alice on"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_commands_turn_sending_on_for_a_node_from_muxd_init() {
    Box::pin(sending_job(NodeSource::InitialJoinFiles)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "repeats a test for another set-up; the stage `long-tests` runs it"]
async fn slow_four_commands_turn_sending_on_for_a_node_in_the_configuration() {
    Box::pin(sending_job(NodeSource::JoinFiles)).await;
}

async fn certificate_job(source: NodeSource) {
    let mut world = start(source, |_| {}).await;
    let job = commands("operations.md", "When an LND renews its certificate");
    assert_eq!(job.len(), 2, "{job:?}");
    // The second time, the node pays, so the join needs the budget admin.
    for is_paying in [false, true] {
        if is_paying {
            follow(&mut world, &job, true).await;
        }
        world.cluster.lnds[ALICE].control().rotate_tls_cert(RotateTlsCertRequest {}).await.unwrap();
        world.cluster.restart_lnd(ALICE).await.unwrap();
        follow(&mut world, &job, is_paying).await;
        for replica in &world.cluster.replicas {
            wait_until("the replica's link has the new certificate", || async {
                let listed = world.json(usize::try_from(replica.id).ok()? - 1, &["front-node", "list"]).await;
                let state = listed["front_nodes"][0]["link_state"].as_str()?;
                (state.starts_with("up") || state.starts_with("standby")).then_some(())
            })
            .await;
        }
    }
    wait_paying(&world, 2).await;

    world.step("an administrator cannot give a paying node another certificate");
    world.cluster.lnds[ALICE].control().rotate_tls_cert(RotateTlsCertRequest {}).await.unwrap();
    let (file, admin) = (world.cluster.dir().join("alice.join"), world.cluster.macaroon.to_str().unwrap());
    fs::write(&file, world.cluster.lnds[ALICE].join_file(true).unwrap().to_toml()).unwrap();
    let refused =
        world.try_cli(0, &["--macaroon", admin, "front-node", "join", file.to_str().unwrap()]).await;
    assert!(refused.code == Some(1) && refused.err.contains("only the budget admin"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_commands_replace_the_certificate_of_a_node_in_the_configuration() {
    Box::pin(certificate_job(NodeSource::JoinFiles)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "repeats a test for another set-up; the stage `long-tests` runs it"]
async fn slow_two_commands_replace_the_certificate_of_a_node_from_muxd_init() {
    Box::pin(certificate_job(NodeSource::InitialJoinFiles)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_commands_add_the_first_lightning_address_or_a_webhook_to_a_private_network() {
    // The replicas share the port, so whichever gets it serves the address.
    let listen = ports::free(1).unwrap()[0];
    let setting = ("lnurl.listen".to_owned(), format!("\"{listen}\""));
    let mut world = start(NodeSource::InitialJoinFiles, |options| options.settings.push(setting)).await;
    let job = commands("lnurl.md", "Set it up");
    assert_eq!(job.len(), 2, "{job:?}");
    follow(&mut world, &job, false).await;
    wait_until("the address has an invoice", || async {
        let page = fetch(listen, "/.well-known/lnurlp/shop/invoice?amount=1000000").await.ok()?;
        String::from_utf8_lossy(&page).contains("lnbcrt").then_some(())
    })
    .await;

    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let job = commands("webhooks.md", "Try it");
    let job: Vec<_> =
        job.iter().map(|line| line.replace("http://127.0.0.1:8000/", &receiver.url("/"))).collect();
    assert_eq!(job.len(), 2, "{job:?}");
    follow(&mut world, &job, false).await;
    receiver.expect("/", world.cli(0, &["webhook", "secret", "1"]).await.trim()).unwrap();
    world.invoice(1_000).await;
    wait_until("the event is delivered", || async { (!receiver.notes().told.is_empty()).then_some(()) })
        .await;

    world.step("a leader with its own webhooks.allow is an alarm, and nothing blames the receiver");
    world.cluster.replicas[2].process.kill().await.unwrap();
    let config = world.cluster.replicas[2].dir.join("muxd.toml");
    fs::write(&config, fs::read_to_string(&config).unwrap() + "\n[webhooks]\nallow = []\n").unwrap();
    world.cluster.restart_replica(2).unwrap();
    world.wait_members(0, 3).await;
    wait_until("replica 3 leads", || async {
        world.try_cli(0, &["transfer-leader", "3"]).await.done().then_some(())
    })
    .await;
    world.invoice(1_000).await;
    let findings =
        ["webhooks.allow has one value on replica 1, 2 and another on replica 3", "The leader sends nothing"];
    let report = wait_until("doctor reports the cause", || async {
        let report = world.try_cli(0, &["doctor"]).await.out;
        findings.iter().all(|finding| report.contains(finding)).then_some(report)
    })
    .await;
    assert!(!report.contains("its receiver is failing"), "{report}");
    let test = world.try_cli(0, &["webhook", "test", "1"]).await;
    assert!(test.code == Some(1) && test.err.contains("webhooks.allow"), "{test:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the fence in real time; the stage `long-tests` runs it"]
async fn slow_a_restore_keeps_the_definition_and_asks_only_for_the_macaroon_that_no_file_has() {
    let mut world =
        start(NodeSource::InitialJoinFiles, |options| (options.replicas, options.lnd_proxies) = (1, true))
            .await;
    turn_sending_on(&mut world).await;
    world.cli(0, &["settings", "--lnurl-domain", "pay.example", "--webhooks-allow", "10.0.0.0/8"]).await;
    let backup = world.covering_backup().await;
    // This change waits for the proxy's copy of the Raft log, so the restore has something to replay.
    world.cli(0, &["front-node", "sending", "alice", "on"]).await;
    world.cluster.replicas[0].process.kill().await.unwrap();
    let drill = world.cluster.restore_from_file(&backup, &["--dry-run", "--no-replay"]).await.unwrap().out;
    for part in ["from the backup alone", "alice may pay, at ", "webhooks may reach 10.0.0.0/8"] {
        assert!(drill.contains(part), "{drill}");
    }
    let (report, _) = world.start_from_file(&backup, &[]).await;
    assert!(report.contains("The Raft log confirms them"), "{report}");
    assert!(report.contains("join alice again") && !report.contains("GAP"), "{report}");
    // The proxy cannot show that it was not cut off before another node got the right to pay.
    assert!(report.contains("--payer NODE") && !report.contains("resumes by itself"), "{report}");
    let settings = world.json(0, &["settings"]).await;
    assert!(
        settings["lnurl_domain"] == "pay.example" && settings["webhooks_allow"][0] == "10.0.0.0/8",
        "{settings}"
    );
    world.settle_new("after the restore", 400_000, 1).await;
    let file = world.cluster.dir().join("alice.join");
    assert!(world.cli(0, &["front-node", "join", file.to_str().unwrap()]).await.contains("sending is on"));
}

/// Returns the path of a node's current join file.
fn join_file(world: &TestCluster, at: usize, is_paying: bool) -> String {
    let lnd = &world.cluster.lnds[at];
    let path = world.cluster.dir().join(format!("{}.join", lnd.alias));
    fs::write(&path, lnd.join_file(is_paying).unwrap().to_toml()).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reconciliation_needs_every_node_that_may_have_been_set_up_for_sending_after_the_backup() {
    let mut world = start(NodeSource::InitialJoinFiles, |options| options.lnds = 2).await;
    let backup = world.cluster.dir().join("backup");
    world.cli(0, &["backup", "save", backup.to_str().unwrap()]).await;
    kill_all(&mut world).await;
    restore(&mut world, &backup, 0, &[]).await;
    world.cluster.wait_ready(SOON).await.unwrap();
    let joined = world.try_cli(0, &["front-node", "join", &join_file(&world, ALICE, true)]).await;
    assert!(joined.done() && joined.err.contains("run `muxcli payment reconcile`"), "{joined:?}");
    // A reconciliation that has all its nodes then fails at once, instead of waiting for the fence.
    world.cluster.lnds[ALICE].process.kill().await.unwrap();
    for (flags, error) in [
        (&[][..], "nodes other than alice got the right to pay"),
        (&["--payer", "alice", "--payer", "bob"][..], "is not set up for sending"),
        (&["--payer", "alice"][..], "cannot read the payments of alice"),
    ] {
        for command in [["payment", "reconcile"], ["restore", "finish"]] {
            let refused =
                world.try_cli(0, &[&command[..], &["--former-replicas-stopped"], flags].concat()).await;
            assert!(!refused.done() && refused.err.contains(error), "{refused:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_lets_no_node_pay_that_a_restore_would_not_find_among_the_configured_payers() {
    let world =
        start(NodeSource::Blocks, |options| (options.replicas, options.lnds, options.spare_lnds) = (1, 2, 1))
            .await;
    let joined = world.try_cli(0, &["front-node", "join", &join_file(&world, BOB, true)]).await;
    assert!(joined.done() && joined.err.contains("muxd.toml lists the paying nodes"), "{joined:?}");
    assert!(!joined.out.contains("sending is on"), "{joined:?}");
    let refused = world.try_cli(0, &["front-node", "sending", "bob", "on"]).await;
    assert!(
        refused.code == Some(1) && refused.err.contains("muxd.toml lists the paying nodes"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for a proxy that is down; the stage `long-tests` runs it"]
async fn slow_joining_a_node_that_the_restore_did_not_know_does_not_hide_its_gap() {
    let mut world = start(NodeSource::InitialJoinFiles, |options| {
        (options.replicas, options.lnds, options.spare_lnds, options.lnd_proxies) = (1, 2, 1, true);
    })
    .await;
    world.cluster.wait_newest_level(SOON).await.unwrap();
    let (backup, bob) = (world.covering_backup().await, join_file(&world, BOB, false));
    world.cli(0, &["front-node", "join", &bob]).await;
    world.settle_new("with bob", 400_000, 1).await;
    world.covering_backup().await;
    world.cluster.replicas[0].process.kill().await.unwrap();
    world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();

    let restored = world.cluster.restore_from_file(&backup, &[]).await.unwrap();
    assert!(restored.out.contains("GAP alice") && !restored.out.contains("GAP bob"), "{restored:?}");
    world.cluster.start_restored().unwrap();
    wait_until("bob is joined", || async {
        world.try_cli(0, &["front-node", "join", &bob]).await.done().then_some(())
    })
    .await;
    world.cluster.restart_proxy(ALICE).await.unwrap();
    wait_until("alice's journal shows the gap at bob", || async {
        world
            .try_cli(0, &["status"])
            .await
            .out
            .contains("the restore did not know this front node")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "restarts and restores a cluster; the stage `long-tests` runs it"]
async fn slow_a_restore_sends_a_guarded_macaroon_only_to_an_address_that_is_signed_or_confirmed() {
    const REFUSED: &str = "the restore did not contact bob";
    let mut world = start(NodeSource::Blocks, |options| {
        (options.replicas, options.lnds, options.spare_lnds, options.paying_nodes) = (1, 2, 1, false);
        options.start_as.feature_level_max = Some(12);
    })
    .await;
    // The simulated LND's macaroons list no permissions, so this one is guarded by its place.
    let (dir, bob) = (world.cluster.dir().join("bob-setup"), &world.cluster.lnds[BOB]);
    let (node, endpoint, cert, macaroon) = (bob.node, bob.reached, bob.tls_cert.clone(), dir.join("link"));
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("setup.toml"), "").unwrap();
    fs::copy(&bob.macaroon, &macaroon).unwrap();
    let (pubkey, files) = (node.to_string(), (cert.as_path(), macaroon.as_path()));
    let add_bob = async |world: &TestCluster| {
        wait_until("bob is added", || async {
            world.cluster.add_front_node(&pubkey, "bob", endpoint, files).await.ok()?.done().then_some(())
        })
        .await;
    };
    add_bob(&world).await;
    let unsigned = world.cluster.save_backup("unsigned").await.unwrap();

    world.step("a backup from after the upgrade needs no confirmation");
    kill_all(&mut world).await;
    world.cluster.upgrade_replica(0, None).unwrap();
    let key = world.backup_key();
    let signed = wait_until("a backup has bob's signed terms", || async {
        let backup = world.cluster.save_backup(&format!("signed-{}", rand::random::<u64>())).await.ok()?;
        inspect(&backup, Some(&key))
            .unwrap()
            .state
            .cluster
            .definition()
            .joins
            .contains_key(&node)
            .then_some(backup)
    })
    .await;
    kill_all(&mut world).await;
    let drill = world.cluster.restore_from_file(&signed, &["--dry-run"]).await.unwrap();
    let has_reached_both = |report: &str| report.matches("has no proxy with a journal").count() == 2;
    assert!(has_reached_both(&drill.out) && !drill.out.contains(REFUSED), "{drill:?}");

    world.step("nothing tells an older backup from a forged one, so the operator confirms the node");
    let drill = world.cluster.restore_from_file(&unsigned, &["--dry-run"]).await.unwrap();
    assert!(drill.out.contains(REFUSED) && drill.out.contains("with --join"), "{drill:?}");
    let join = join_file(&world, BOB, false);
    let drill = world.cluster.restore_from_file(&unsigned, &["--dry-run", "--join", &join]).await.unwrap();
    assert!(has_reached_both(&drill.out), "{drill:?}");
    let restored = world.cluster.restore_from_file(&unsigned, &[]).await.unwrap();
    assert!(restored.code == Some(3) && restored.out.contains(REFUSED), "{restored:?}");
    world.cluster.start_restored().unwrap();
    let before =
        wait_until("the new cluster runs", || async { world.cluster.save_backup("restored.bak").await.ok() });
    assert!(
        inspect(&before.await, Some(&key)).unwrap().state.cluster.definition().checked_paths.contains(&node)
    );
    add_bob(&world).await;
    world.cluster.wait_ready(SOON).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the fence in real time; the stage `long-tests` runs it"]
async fn slow_a_backup_from_before_a_key_rotation_is_never_restored_with_the_old_credentials() {
    let mut world =
        start(NodeSource::InitialJoinFiles, |options| (options.replicas, options.lnd_proxies) = (1, true))
            .await;
    let old_shop = turn_sending_on(&mut world).await;
    let [files, recovery, old_admin, new_admin, new_shop] =
        ["cluster", "recovery.toml", "old-admin.macaroon", "cluster/admin.macaroon", "new-shop.macaroon"]
            .map(|name| world.cluster.dir().join(name).display().to_string());
    fs::copy(&world.cluster.macaroon, &old_admin).unwrap();
    let saved =
        world.cluster.muxd(&["recovery-file", "--dir", &files, "--save-to", &recovery]).await.unwrap();
    assert!(saved.done(), "{saved:?}");
    let backup = world.covering_backup().await;
    world.cli(0, &["keys", "rotate", "--keep-tls-keys", "--dir", &files]).await;
    world.cli(0, &["app", "rotate", "shop", "--keep-old", "--save-to", &new_shop]).await;
    world.cli(0, &["keys", "finish", "--dir", &files]).await;
    kill_all(&mut world).await;

    world.step("the proxy's copy of the Raft log shows that the old recovery file lacks the key");
    let drill = world.cluster.restore_from_file(&backup, &["--dry-run"]).await.unwrap();
    assert!(drill.code == Some(3) && drill.out.contains("lacks credential key 1"), "{drill:?}");
    assert!(!world.cluster.dir().join("restored").exists());
    let drill = world.cluster.restore_from_file(&backup, &["--dry-run", "--no-replay"]).await.unwrap();
    assert!(drill.out.contains("had rotated to credential key 1"), "{drill:?}");

    world.step("the recovery file from after the rotation restores the cluster");
    fs::copy(Path::new(&files).join("recovery.toml"), &recovery).unwrap();
    let (report, _) = world.start_from_file(&backup, &[]).await;
    assert!(report.contains("credentials stay invalid") && report.contains("alice may pay"), "{report}");
    assert!(!report.contains("wrong MAC"), "{report}");
    for (old, new) in [(&old_admin, &new_admin), (&old_shop, &new_shop)] {
        world.cli(0, &["--macaroon", new, "invoice", "list"]).await;
        let denied = world.try_cli(0, &["--macaroon", old, "invoice", "list"]).await;
        assert!(
            denied.code == Some(1) && denied.err.contains("rotation of its credential key"),
            "{denied:?}"
        );
    }
    world.settle_new("after the restore", 400_000, 1).await;
}
