//! `muxcli front-node join`, and the correction of a wrong public key.

use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use mux_proto::mux::v1::InvoiceState;
use mux_testbed::payer::PaymentPlan;
use muxd_front_node::join::JoinFile;
use std::fs;
use std::path::{Path, PathBuf};

const STORE: &str = "data/front-node-macaroons";

/// Starts a cluster whose configuration has only alice.
async fn start(replicas: u16) -> TestCluster {
    let mut world = TestCluster::start(|options| {
        options.replicas = replicas;
        options.spare_lnds = 1;
        options.lnd_proxies = true;
    })
    .await;
    world.cluster.wait_newest_level(SOON).await.unwrap();
    world
}

fn write_join_file(world: &TestCluster, lnd: usize, macaroon: &Path) -> String {
    let lnd = &world.cluster.lnds[lnd];
    let file = JoinFile { macaroon: fs::read(macaroon).unwrap(), ..lnd.join_file(false).unwrap() };
    let path = world.cluster.dir().join(format!("{}.join", lnd.alias));
    fs::write(&path, file.to_toml()).unwrap();
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    path.display().to_string()
}

fn files_with(path: &Path, secret: &[u8]) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|entry| files_with(&entry.unwrap().path(), secret)).collect();
    }
    let content = fs::read(path).unwrap_or_default();
    let has = |form: &[u8]| content.windows(form.len()).any(|window| window == form);
    if has(secret) || has(hex::encode(secret).as_bytes()) { vec![path.to_owned()] } else { Vec::new() }
}

async fn wait_status(world: &TestCluster, text: &str, is_shown: bool) {
    wait_until(&format!("the status shows {text:?}: {is_shown}"), || async {
        let status = world.try_cli(0, &["status"]).await.out;
        (status.contains("alice") && status.contains(text) == is_shown).then_some(())
    })
    .await;
}

async fn wait_healthy(world: &TestCluster, count: usize) {
    wait_until("all front nodes are healthy", || async {
        let fronts = world.cluster.replicas[0].client.status().await.ok()?.front_nodes;
        (fronts.len() == count && fronts.iter().all(|front| front.healthy)).then_some(())
    })
    .await;
}

async fn restart_with(world: &mut TestCluster, config: &str) {
    world.cluster.replicas[0].process.kill().await.unwrap();
    fs::write(world.cluster.replicas[0].dir.join("muxd.toml"), config).unwrap();
    world.cluster.restart_replica(0).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joined_macaroon_reaches_every_replica_but_no_log_or_backup() {
    let mut world = start(3).await;
    let (bob, macaroon) = (world.cluster.lnds[BOB].node, world.cluster.lnds[BOB].macaroon.clone());
    let (file, secret) = (write_join_file(&world, BOB, &macaroon), fs::read(&macaroon).unwrap());

    world.step("a replica that is down is reported, and fetches the macaroon later");
    let down = if world.cluster.leader().await == Some(2) { 1 } else { 2 };
    world.cluster.replicas[down].process.kill().await.unwrap();
    let joined = world.try_cli(0, &["front-node", "join", &file]).await;
    assert_eq!(joined.out, "front node bob was added\n", "{}", joined.err);
    assert!(joined.err.contains(&format!("replica {} has not confirmed", down + 1)), "{}", joined.err);
    world.cluster.restart_replica(down).unwrap();
    wait_healthy(&world, 2).await;
    for replica in &world.cluster.replicas {
        let stored = wait_until("the macaroon is stored", || async {
            files_with(&replica.dir.join(STORE), &secret).pop()
        })
        .await;
        assert_eq!(files_with(&replica.dir.join("data"), &secret), [stored]);
        assert!(files_with(replica.process.log(), &secret).is_empty());
    }
    let backup = world.cluster.save_covering_backup(SOON).await.unwrap();
    assert!(files_with(&backup, &secret).is_empty());

    world.step("a restore reads the node's journal with the join file");
    let (text, hash) = world.invoice(400_000).await;
    world.pay_settled(PaymentPlan::new("over bob", text, 1).only_through(bob)).await;
    world.wait_state(hash, InvoiceState::Settled).await;
    world.cluster.save_covering_backup(SOON).await.unwrap();
    world.cluster.lose_replicas().await.unwrap();
    let config = world.cluster.replicas[0].dir.join("muxd.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(config, format!("{text}\n[[join_files]]\npath = {file:?}\n")).unwrap();
    let output = world.cluster.restore(&backup, &[]).await.unwrap();
    assert!(output.contains("Recovered payments: 1 ") && !output.contains("could not be read"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_lnd_cannot_join_but_one_of_the_cluster_can_renew_its_join_file() {
    let world = start(1).await;
    let file = write_join_file(&world, BOB, &world.cluster.lnds[BOB].macaroon);
    for (version, is_accepted) in [("0.21.6-beta", false), ("0.21.7-beta", true), ("0.21.2-beta", true)] {
        world.set_lnd_version(BOB, version).await;
        let joined = world.try_cli(0, &["front-node", "join", &file]).await;
        let is_named = joined.err.contains("LND 0.21.6 has bugs that can lose payments: upgrade it");
        assert_eq!((joined.done(), is_named), (is_accepted, !is_accepted), "{joined:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_after_the_last_backup_leaves_no_gap() {
    let mut world = start(1).await;
    // A cluster without events dates every gap as harmless.
    world.invoice(400_000).await;
    let backup = world.covering_backup().await;
    let (bob, file) =
        (world.cluster.lnds[BOB].node, write_join_file(&world, BOB, &world.cluster.lnds[BOB].macaroon));
    world.cli(0, &["front-node", "join", &file]).await;
    wait_healthy(&world, 2).await;
    let (text, hash) = world.invoice(400_000).await;
    world.pay_settled(PaymentPlan::new("over bob", text, 1).only_through(bob)).await;
    world.wait_state(hash, InvoiceState::Settled).await;
    // The check also fails while a gap is open, which raises no alarm yet.
    wait_until("the journals cover the time since the backup", || async {
        world.cluster.books_agree_since(&backup).await.then_some(())
    })
    .await;
    let status = world.cli(0, &["status"]).await;
    assert!(!status.contains("MuxJournalGap") && !status.contains("MuxJournalNeedsBackup"), "{status}");

    world.step("a restore of that backup has the node's payment");
    world.cluster.lose_replicas().await.unwrap();
    let config = world.cluster.replicas[0].dir.join("muxd.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(config, format!("{text}\n[[join_files]]\npath = {file:?}\n")).unwrap();
    let output = world.cluster.restore(&backup, &[]).await.unwrap();
    assert!(output.contains("Recovered payments: 1 ") && !output.contains("GAP"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the fence in real time; the stage `long-tests` runs it"]
async fn restores_take_the_join_file_of_a_node_that_the_recovery_file_lacks() {
    let mut world = start(1).await;
    let (bob, file) =
        (world.cluster.lnds[BOB].node, write_join_file(&world, BOB, &world.cluster.lnds[BOB].macaroon));
    world.cli(0, &["front-node", "join", &file]).await;
    wait_healthy(&world, 2).await;
    let (backup, (text, hash)) = (world.covering_backup().await, world.invoice(400_000).await);
    world.pay_settled(PaymentPlan::new("over bob", text, 1).only_through(bob)).await;
    world.wait_state(hash, InvoiceState::Settled).await;
    world.cluster.replicas[0].process.kill().await.unwrap();
    let without = world.cluster.restore_from_file(&backup, &["--dry-run"]).await.unwrap();
    assert!(without.code == Some(3) && without.out.contains("GAP bob"), "{without:?}");
    world.start_from_file(&backup, &["--join", &file]).await;
    wait_healthy(&world, 2).await;
    world.wait_state(hash, InvoiceState::Settled).await;
    world
        .pay_settled(PaymentPlan::new("over bob", world.invoice(400_000).await.0, 1).only_through(bob))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_renews_the_macaroon_of_a_configured_node() {
    const UNPROTECTED: &str = "Hold invoices are unprotected at alice";
    const MISSING: &str = "Replica 1 may be unable to take over the link to alice";
    let mut world = start(1).await;
    let full = world.cluster.lnds[ALICE].macaroon.clone();
    let dir = world.cluster.replicas[0].dir.clone();

    world.step("a paying macaroon is refused and not kept");
    let file = write_join_file(&world, ALICE, &world.cluster.lnds[ALICE].paying_macaroon);
    assert_eq!(world.try_cli(0, &["front-node", "join", &file]).await.code, Some(1));
    assert_eq!(fs::read_dir(dir.join(STORE)).unwrap().count(), 0);

    world.step("the link uses the new macaroon at once");
    let file = write_join_file(&world, ALICE, &full.with_file_name("multiplexer.macaroon"));
    assert_eq!(world.json(0, &["front-node", "join", &file]).await["renewed"], true);
    wait_status(&world, UNPROTECTED, true).await;

    world.step("a lost macaroon is reported until the next join");
    fs::remove_dir_all(dir.join(STORE)).unwrap();
    restart_with(&mut world, &fs::read_to_string(dir.join("muxd.toml")).unwrap()).await;
    wait_status(&world, MISSING, true).await;
    wait_healthy(&world, 1).await;
    world.cli(0, &["front-node", "join", &write_join_file(&world, ALICE, &full)]).await;
    wait_status(&world, MISSING, false).await;

    world.step("an administrator's join does not turn sending on, and the command says so");
    let mut sending = JoinFile::read(Path::new(&file)).unwrap();
    sending.paying_macaroon = Some(fs::read(&world.cluster.lnds[ALICE].paying_macaroon).unwrap());
    fs::write(&file, sending.to_toml()).unwrap();
    let admin = world.cluster.macaroon.to_str().unwrap();
    let joined = world.try_cli(0, &["--macaroon", admin, "front-node", "join", &file]).await;
    assert!(joined.done() && joined.err.contains("paying macaroon was not used"), "{}", joined.err);
    assert!(world.cli(0, &["payment", "status"]).await.contains("off: add [[paying_nodes]]"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn correcting_a_front_nodes_public_key_removes_the_node_with_the_wrong_key() {
    // With a proxy, the cluster would wait for it, and register no node meanwhile.
    let mut world = TestCluster::start(|options| (options.replicas, options.spare_lnds) = (1, 1)).await;
    world.cluster.wait_newest_level(SOON).await.unwrap();
    let config = fs::read_to_string(world.cluster.replicas[0].dir.join("muxd.toml")).unwrap();
    let [right, wrong] = [ALICE, BOB].map(|lnd| world.cluster.lnds[lnd].node.to_string());
    restart_with(&mut world, &config.replace(&right, &wrong)).await;
    wait_until("the wrong key is registered, and the right one stays", || async {
        let listed = world.try_cli(0, &["front-node", "list", "--json"]).await.out;
        (listed.contains(&wrong) && listed.contains(&right)).then_some(())
    })
    .await;
    restart_with(&mut world, &config).await;
    wait_until("the wrong key is removed", || async {
        let has_leader = world.try_cli(0, &["settings"]).await.done();
        let listed = world.try_cli(0, &["front-node", "list", "--json"]).await.out;
        (has_leader && listed.contains(&right) && !listed.contains(&wrong)).then_some(())
    })
    .await;
    wait_healthy(&world, 1).await;
}
