//! Restores a lost cluster from a backup that does not contain its most recent changes.

use crate::support::{ALICE, BOB, SOON, TestCluster, payments::BackgroundPayments, wait_until};
use mux_proto::{
    lndsim::v1::{RestartRequest, Stage},
    mux::v1::{GetStatusResponse, InvoiceState},
};
use mux_raft::{
    backup::{BackupSummary, inspect},
    machine::{State, model},
};
use mux_testbed::{
    cluster::{fetch, until},
    ledger::{PaymentOutcome, PaymentRecord, check::Violation},
    payer::PaymentPlan,
};
use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant},
};

const AMOUNT_MSAT: u64 = 400_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_partly_settled_after_the_backup_is_settled_in_full_by_the_restored_cluster() {
    let mut world = TestCluster::start(|_| {}).await;
    let (text, paid) = world.invoice(AMOUNT_MSAT).await;
    world.pay_settled(PaymentPlan::new("paid before the backup", text, 2)).await;
    world.wait_state(paid, InvoiceState::Settled).await;

    world.step("a backup is saved while both parts of a payment are held");
    world.cli(0, &["settings", "--auto-settle", "false"]).await;
    world.limit(BOB, Stage::Mailbox).await;
    let (text, torn) = world.invoice(AMOUNT_MSAT).await;
    let paying = world.begin(PaymentPlan::new("decided after the backup", text, 2));
    world.wait_state(torn, InvoiceState::Accepted).await;
    let backup = world.cluster.dir().join("backup");
    let stored = async |world: &TestCluster| {
        let page = fetch(world.cluster.replicas[0].metrics, "/metrics").await.unwrap();
        !String::from_utf8(page).unwrap().contains("\nmux_backup_stored_timestamp_seconds 0\n")
    };
    assert!(!stored(&world).await);
    world.cli(0, &["backup", "save", path(&backup)]).await;
    assert!(stored(&world).await, "muxcli reported the saved backup to the replica");
    world.cli(0, &["backup", "inspect", path(&backup)]).await;

    world.step("the invoice is settled: one part becomes final, and LND loses the settle of the other");
    world.cli(0, &["invoice", "settle", &torn.to_string()]).await;
    world.wait_htlc(ALICE, torn, |htlc| htlc.stage() == Stage::Final).await;
    world.wait_htlc(BOB, torn, |htlc| !htlc.answers.is_empty()).await;
    kill_all(&mut world).await;
    world.cluster.lnds[BOB].control().restart(RestartRequest::default()).await.unwrap();
    world.limit(BOB, Stage::Final).await;

    world.step("a new single-replica cluster is restored from the backup");
    restore(&mut world, &backup, 2, &[]).await;
    let status = wait_status(&world, |status| {
        status.restoration.as_ref().is_some_and(|restored| restored.in_doubt.is_empty())
    })
    .await;
    let restored = status.restoration.unwrap();
    assert_eq!((restored.asked, restored.differences.len()), (2, 1), "{restored:?}");
    assert!(restored.differences[0].what.starts_with("settled after the backup"), "{restored:?}");

    world.step("the other part is settled, too, and paid invoices stay paid");
    let record = paying.await.unwrap();
    assert_eq!(record.ends, [PaymentOutcome::Settled], "{record:?}");
    let invoice = world.wait_state(torn, InvoiceState::Settled).await;
    assert_eq!(invoice.amount_received_msat, AMOUNT_MSAT);
    world.wait_state(paid, InvoiceState::Settled).await;

    world.step("the new cluster receives a payment");
    world.cli(0, &["settings", "--auto-settle", "true"]).await;
    world.reload().await;
    world.settle_new("after the restoration", AMOUNT_MSAT, 2).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_accept_stops_waiting_for_undetermined_htlcs_at_an_unreachable_node() {
    let mut world = TestCluster::start(|_| {}).await;
    world.cli(0, &["settings", "--auto-settle", "false"]).await;
    let (text, held) = world.invoice(AMOUNT_MSAT).await;
    let paying = world.begin(PaymentPlan::new("held at the backup", text, 2));
    world.wait_state(held, InvoiceState::Accepted).await;
    let backup = world.cluster.dir().join("backup");
    world.cli(0, &["backup", "save", path(&backup)]).await;
    kill_all(&mut world).await;

    world.step("one of the nodes does not come back");
    world.cluster.lnds[BOB].process.kill().await.unwrap();
    restore(&mut world, &backup, 2, &[]).await;
    let waits_for_one =
        |status: &GetStatusResponse| status.restoration.as_ref().is_some_and(|now| now.in_doubt.len() == 1);
    let status = wait_status(&world, waits_for_one).await;
    let in_doubt = status.restoration.unwrap().in_doubt;
    let refused = world.try_cli(0, &["invoice", "settle", &held.to_string()]).await;
    assert!(!refused.done(), "nothing is decided meanwhile: {refused:?}");

    world.step("the operator accepts the restore without a report from that node");
    let said = world.try_cli(0, &["restore", "accept"]).await;
    assert!(said.done() && said.out.contains("stopped waiting for LND to report on 1 HTLCs"), "{said:?}");
    assert!(said.out.contains(&in_doubt[0]), "{said:?}, {in_doubt:?}");
    let given_up = |status: &GetStatusResponse| {
        status.restoration.as_ref().is_some_and(|now| now.in_doubt.is_empty() && now.given_up == in_doubt)
    };
    wait_status(&world, given_up).await;

    world.step("the node comes back after all, and the payment is settled in full");
    world.cluster.restart_lnd(BOB).await.unwrap();
    wait_until("the application settles", || async {
        world.try_cli(0, &["invoice", "settle", &held.to_string()]).await.done().then_some(())
    })
    .await;
    let record = paying.await.unwrap();
    assert_eq!(record.ends, [PaymentOutcome::Settled], "{record:?}");
    world.wait_state(held, InvoiceState::Settled).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_restored_in_a_later_term_regrows_and_survives_the_loss_of_its_first_replica() {
    let mut world = TestCluster::start(|_| {}).await;
    let (text, paid) = world.invoice(AMOUNT_MSAT).await;
    world.pay_settled(PaymentPlan::new("paid before the backup", text, 2)).await;
    world.wait_state(paid, InvoiceState::Settled).await;

    let (_, open) = world.invoice(AMOUNT_MSAT).await;

    world.step("leadership moves twice, the majority is lost, and the last replica is backed up");
    for _ in 0..2 {
        let began = Instant::now();
        loop {
            let leader = world.cluster.leader().await.unwrap();
            let said = world.try_cli(leader, &["transfer-leader"]).await;
            if said.done() {
                break;
            }
            assert!(began.elapsed() < SOON, "{said:?}");
        }
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    let lost = world.json(0, &["status"]).await["term"].as_u64().unwrap();
    assert!(lost > 2, "the lost cluster is in term {lost}");
    for replica in &mut world.cluster.replicas[1..] {
        replica.process.kill().await.unwrap();
    }
    let backup = world.cluster.dir().join("backup");
    assert!(
        !world.try_cli(0, &["backup", "save", path(&backup)]).await.done(),
        "without a quorum the replica's state may be stale"
    );
    world.cli(0, &["backup", "save", "--without-quorum", path(&backup)]).await;
    kill_all(&mut world).await;

    world.step("a new single-replica cluster is restored from the backup and becomes ready");
    restore(&mut world, &backup, 0, &["--void-open"]).await;
    world.cluster.wait_ready(SOON).await.unwrap();
    let term = world.json(0, &["status"]).await["term"].as_u64().unwrap();
    assert!(term > lost, "term {term} after term {lost}");
    world.wait_state(open, InvoiceState::Canceled).await;
    world.wait_state(paid, InvoiceState::Settled).await;

    world.step("the cluster grows back to three replicas, as the manual describes");
    let like = config_of(&world);
    let like = [OsStr::new("--like"), like.as_os_str()];
    let (_, address) = world.cluster.start_another(4, &like).await.unwrap();
    world.cli(0, &["member", "add", "4", &address]).await;
    let (_, address) = world.cluster.start_another(5, &like).await.unwrap();
    world.cli(0, &["member", "add", "5", &address, "--learner"]).await;
    wait_until("replica 5 is promoted", || async {
        world.try_cli(1, &["member", "promote", "5"]).await.done().then_some(())
    })
    .await;
    world.wait_members(2, 3).await;
    world.cluster.wait_ready(SOON).await.unwrap();

    world.step("payments succeed, even after the restored replica is lost");
    world.reload().await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(3).await;
    world.cluster.replicas[0].process.kill().await.unwrap();
    load.wait_for_more(5).await;
    load.stop().await;
    world.wait_state(paid, InvoiceState::Settled).await;
    world.cluster.restart_replica(0).unwrap();
    world.wait_members(1, 3).await;
    world.check_ledger().await;
}

/// Ledger rules that a restored cluster may violate for payments whose parts had not all arrived at the time of the
/// backup. Rules about where the money is, such as `paid_unreceived`, still apply.
const NOT_IN_BOOKS: [&str; 6] = [
    "acknowledged_invoice_lost",
    "received_differs",
    "received_for_unknown_invoice",
    "revealed_without_decision",
    "settled_beyond_the_set",
    // If the backup has only some parts of a payment, LND reveals that it settled, but the other parts stay unknown.
    "partial_without_loss",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restoring_a_backup_taken_under_load_loses_no_funds_and_no_earlier_invoice() {
    let mut world = TestCluster::start(|_| {}).await;
    let (earlier, open) = world.invoice(AMOUNT_MSAT).await;

    world.step("a backup is saved while payments run, which continue until the cluster is lost");
    let loads: Vec<_> = (0..4).map(|_| BackgroundPayments::with_pause(&world, Duration::ZERO)).collect();
    for load in &loads {
        load.wait_for_more(3).await;
    }
    let (backup, before, summary) = save_under_way(&world).await;
    for load in loads {
        load.wait_for_more(2).await;
        load.stop().await;
    }
    kill_all(&mut world).await;
    let unresolved = unresolved(&summary.state);
    let all = world.ledger.snapshot();
    println!("{} payments before the save, {} in all, {unresolved} unresolved", before.len(), all.len());
    assert!(all.iter().all(|payment| payment.ends == [PaymentOutcome::Settled]));
    assert!(before.len() >= 12 && all.len() >= before.len() + 4);

    world.step("a new cluster is restored, and learns from LND how the in-flight HTLCs were resolved");
    restore(&mut world, &backup, unresolved, &[]).await;
    let status = wait_status(&world, |status| {
        status.restoration.as_ref().is_some_and(|restored| restored.in_doubt.is_empty())
    })
    .await;
    let restored = status.restoration.unwrap();
    assert_eq!(restored.asked, u64::try_from(unresolved).unwrap());
    let settled_since = |what: &str| what.starts_with("settled after the backup");
    assert!(restored.differences.iter().all(|difference| settled_since(&difference.what)), "{restored:?}");

    world.step("invoices acknowledged before the backup exist, and paid invoices stay paid");
    for payment in &before {
        let hash = payment.order.hash;
        let known = world.cluster.replicas[0].client.invoice(hash).await.unwrap();
        assert!(known.is_some(), "{payment:?}");
        if payment.ends == [PaymentOutcome::Settled] {
            let invoice = world.wait_state(hash, InvoiceState::Settled).await;
            assert_eq!(invoice.amount_received_msat, payment.settled_msat());
        }
    }
    world.wait_state(open, InvoiceState::Open).await;

    world.step("the new cluster takes only new invoices, and no money paid after the backup is lost");
    world.reload().await;
    world.assert_refused(&earlier).await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(3).await;
    load.stop().await;
    let mut unknown = Vec::new();
    for payment in &all {
        let hash = payment.order.hash;
        let undecided = match summary.state.receiving.invoice(&hash) {
            Some(invoice) => invoice.state == model::InvoiceState::Open,
            // The invoice is archived, or newer than the backup. An archived invoice without a payment attempt is still
            // open.
            None => {
                let known = world.cluster.replicas[0].client.invoice(hash).await.unwrap();
                known.is_none_or(|invoice| invoice.state() == InvoiceState::Open)
            }
        };
        if undecided {
            unknown.push(hash.to_string());
        }
    }
    println!("{} were paid after the backup", unknown.len());
    assert!(!unknown.is_empty() && unknown.len() < all.len());
    let of_later = |evidence: &str| unknown.iter().any(|hash| evidence.contains(hash));
    world
        .check_ledger_except(|violation| {
            let Violation { rule, evidence } = violation;
            *rule == "sums_differ"
                || evidence.contains(&open.to_string())
                || (NOT_IN_BOOKS.contains(rule) && of_later(evidence))
        })
        .await;
}

/// Saves backups until one contains in-flight HTLCs. Also returns the payments whose invoices were acknowledged before
/// that backup.
async fn save_under_way(world: &TestCluster) -> (PathBuf, Vec<PaymentRecord>, BackupSummary) {
    for attempt in 0..20 {
        let before = world.ledger.snapshot();
        let backup = world.cluster.dir().join(format!("backup-{attempt}"));
        world.cli(0, &["backup", "save", path(&backup)]).await;
        let summary = inspect(&backup, Some(&world.backup_key())).unwrap();
        if unresolved(&summary.state) > 0 {
            return (backup, before, summary);
        }
    }
    panic!("no backup contained an in-flight HTLC");
}

fn unresolved(state: &State) -> usize {
    state.cluster.front_nodes().map(|front| state.receiving.unresolved_htlcs(&front.node).count()).sum()
}

pub(crate) async fn kill_all(world: &mut TestCluster) {
    for replica in &mut world.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
}

/// Restores the first replica as a single-replica cluster, with a new cluster name and an empty data directory.
pub(crate) async fn restore(world: &mut TestCluster, backup: &Path, in_doubt: usize, how: &[&str]) {
    world.cluster.replicas.truncate(1);
    let config = config_of(world);
    let text = std::fs::read_to_string(&config).unwrap();
    let renamed = text.replacen("name = \"mux\"", "name = \"mux-2\"", 1);
    assert_ne!(text, renamed, "{text}");
    let data = world.cluster.replicas[0].dir.join(data_dir(&renamed));
    std::fs::write(&config, &renamed).unwrap();
    let command = [&["restore", "--new-cluster", "--config", path(&config), path(backup)], how].concat();
    let founders = world.cluster.muxd(&command).await.unwrap();
    assert!(founders.code == Some(64) && founders.err.contains("must list only replica 1"), "{founders:?}");
    std::fs::write(&config, alone(&renamed)).unwrap();
    let refused = world.cluster.muxd(&command).await.unwrap();
    assert!(refused.code == Some(64) && refused.err.contains("is not empty"), "{refused:?}");
    std::fs::remove_dir_all(&data).unwrap();
    let done = world.cluster.muxd(&command).await.unwrap();
    assert_eq!(done.code, Some(3), "{done:?}");
    assert!(done.out.contains(&format!("Undetermined HTLCs: {in_doubt};")), "{done:?}");
    assert!(done.out.contains("revoked later are valid again"), "{done:?}");
    world.cluster.restart_replica(0).unwrap();
}

/// Returns the configuration with the first replica as the only initial member.
fn alone(config: &str) -> String {
    let (before, members) = config.split_once("[cluster.initial_members]\n").unwrap();
    let mut lines = members.lines();
    let own = lines.next().unwrap();
    let rest: Vec<_> = lines.skip_while(|line| line.contains(" = \"")).collect();
    assert!(own.starts_with("1 = "), "{own}");
    format!("{before}[cluster.initial_members]\n{own}\n{}\n", rest.join("\n"))
}

fn config_of(world: &TestCluster) -> PathBuf {
    world.cluster.replicas[0].dir.join("muxd.toml")
}

fn data_dir(config: &str) -> PathBuf {
    let config: toml::Table = config.parse().unwrap();
    config["raft"]["data_dir"].as_str().unwrap().into()
}

async fn wait_status(world: &TestCluster, fits: impl Fn(&GetStatusResponse) -> bool) -> GetStatusResponse {
    let last = Mutex::new(String::from("no answer"));
    let client = &world.cluster.replicas[0].client;
    until("the restored replica reports the expected status", SOON + Duration::from_secs(20), || async {
        let status = client.status().await;
        *last.lock().unwrap() = format!("{status:?}");
        status.ok().filter(&fits)
    })
    .await
    .unwrap_or_else(|error| panic!("{error}: {}", last.lock().unwrap()))
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}
