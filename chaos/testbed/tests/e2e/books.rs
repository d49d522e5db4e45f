//! `muxcli books check`, and what `muxcli status` shows about the journals and the gaps of a restore.

use crate::restore::{kill_all, restore};
use crate::support::{ALICE, BOB, SOON, TestCluster, payments::BackgroundPayments};
use mux_testbed::cluster::{ProxyProcess, until};
use serde_json::{Value, json};
use std::sync::Mutex;
use std::time::Duration;

const NO_JOURNAL: &str = "[journal]\nenabled = false\n";
const CHECK: [&str; 3] = ["books", "check", "--json"];
const DOCTOR: [&str; 2] = ["doctor", "--json"];

fn proxy(world: &mut TestCluster, lnd: usize) -> &mut ProxyProcess {
    world.cluster.lnds[lnd].proxy.as_mut().unwrap()
}

/// Repeats a command at the first replica until it has this exit code and its JSON fits.
async fn wait_for(world: &TestCluster, command: &[&str], code: i32, fits: impl Fn(&Value) -> bool) -> Value {
    let last = Mutex::new(None);
    until("muxcli reports the expected result", SOON, || async {
        let output = world.try_cli(0, command).await;
        *last.lock().unwrap() = Some(output.clone());
        serde_json::from_str(&output.out).ok().filter(|json| output.code == Some(code) && fits(json))
    })
    .await
    .unwrap_or_else(|error| panic!("{error}: {last:?}"))
}

async fn wait_equal(world: &TestCluster) -> Value {
    wait_for(world, &CHECK, 0, |report| report["result"] == "equal" && report["in_flight"] == 0).await
}

/// Ignores `MuxJournalVolatile`, which depends on the machine's temporary directory.
async fn wait_alarms(world: &TestCluster, expected: &[&str]) -> Value {
    let fits = |status: &Value| {
        status["journal_alarms"].as_array().is_some_and(|alarms| {
            let names = alarms.iter().map(|alarm| alarm["name"].as_str().unwrap());
            names.filter(|name| *name != "MuxJournalVolatile").eq(expected.iter().copied())
        })
    };
    wait_for(world, &["status", "--json"], 0, fits).await
}

/// Receives a payment with a part at each front node, and returns its hash.
async fn receive(world: &mut TestCluster) -> String {
    world.cluster.wait_ready(SOON).await.unwrap();
    let hash = world.settle_new("two parts", 400_000, 2).await;
    hash.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_books_are_equal_under_load_and_a_lost_journal_raises_an_alarm_until_the_next_backup() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    wait_equal(&world).await;
    let fresh = wait_for(&world, &DOCTOR, 0, |report| report["checks"]["proxies"] == "ok").await;
    assert!(fresh["last_backup_ms"] == 0 && fresh["disks"][2]["free_bytes"].as_u64() > Some(0), "{fresh}");
    let load = BackgroundPayments::with_pause(&world, Duration::ZERO);
    for at in 0..3 {
        load.wait_for_more(2).await;
        world.cli(at, &CHECK).await;
    }
    load.stop().await;

    world.step("a proxy's standby takes over, which leaves no gap");
    proxy(&mut world, ALICE).kill_active(SOON).await.unwrap();
    assert!(wait_equal(&world).await["payments"].as_u64() >= Some(6));
    wait_alarms(&world, &[]).await;

    world.step("while one check waits for a proxy, another is refused");
    proxy(&mut world, BOB).process.pause().unwrap();
    let refused = tokio::select! {
        one = world.try_cli(0, &CHECK) => one,
        other = world.try_cli(0, &CHECK) => other,
    };
    assert!(refused.code == Some(4) && refused.err.contains("already checking"), "{refused:?}");

    world.step("that proxy stops, and loses its journal");
    let has_gap = |report: &Value, cause: &str| {
        let gap = &report["gaps"][0];
        gap["alias"] == "bob" && gap["cause"].as_str().unwrap().contains(cause)
    };
    proxy(&mut world, BOB).kill_all().await.unwrap();
    wait_for(&world, &CHECK, 3, |report| has_gap(report, "could not be read")).await;
    std::fs::remove_dir_all(proxy(&mut world, BOB).config.with_file_name("proxy-bob-firewall/journal"))
        .unwrap();
    world.cluster.restart_proxy(BOB).await.unwrap();
    wait_alarms(&world, &["MuxJournalGap"]).await;
    wait_for(&world, &CHECK, 3, |report| has_gap(report, "did not exist yet")).await;

    world.step("a backup is verified while the proxy is down");
    receive(&mut world).await;
    proxy(&mut world, BOB).kill_all().await.unwrap();
    let [file, receipt] =
        ["backup", "receipt"].map(|name| world.cluster.dir().join(name).display().to_string());
    world.cli(0, &["backup", "save", &file, "--receipt", &receipt]).await;
    world.cli(1, &["backup", "inspect", &file, "--receipt", &receipt]).await;
    world.cluster.restart_proxy(BOB).await.unwrap();
    wait_for(&world, &CHECK, 3, |report| has_gap(report, "did not exist yet") && report["gaps"][1].is_null())
        .await;
    wait_alarms(&world, &[]).await;

    world.step("another replica restarts alone, and still knows the backup");
    let before = wait_for(&world, &DOCTOR, 0, |report| report["last_backup_ms"].as_u64() > Some(0)).await;
    kill_all(&mut world).await;
    for lnd in [ALICE, BOB] {
        proxy(&mut world, lnd).kill_all().await.unwrap();
    }
    world.cluster.restart_replica(0).unwrap();
    let alone = wait_for(&world, &DOCTOR, 1, |report| report["findings"][0]["name"] == "MuxNoQuorum").await;
    assert_eq!(alone["last_backup_ms"], before["last_backup_ms"]);
    assert_eq!(alone["checks"]["clocks"], "unchecked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_without_the_journals_shows_its_gaps_and_the_check_finds_the_lost_payment() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    wait_equal(&world).await;
    let kept = receive(&mut world).await;
    let backup = world.cluster.dir().join("backup");
    world.cli(0, &["backup", "save", backup.to_str().unwrap()]).await;
    let lost = receive(&mut world).await;
    kill_all(&mut world).await;
    for lnd in [ALICE, BOB] {
        let proxy = proxy(&mut world, lnd);
        std::fs::write(&proxy.config, std::fs::read_to_string(&proxy.config).unwrap() + NO_JOURNAL).unwrap();
        proxy.restart().await.unwrap();
        proxy.wait_for_standby(SOON).await.unwrap();
    }
    restore(&mut world, &backup, 0, &[]).await;

    world.step("only --gaps accepts the gaps");
    wait_alarms(&world, &["MuxRestoreIncomplete"]).await;
    world.try_cli(0, &["restore", "accept"]).await;
    let status = wait_alarms(&world, &["MuxRestoreIncomplete"]).await;
    assert_eq!(status["restoration"]["gaps_accepted"], false);
    let text = world.cli(0, &["status"]).await;
    for part in ["(NOT ACCEPTED)", "\n  alice, ", "\n  bob, ", "CRITICAL MuxRestoreIncomplete"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(world.json(0, &["restore", "accept", "--gaps"]).await["gaps"], status["restoration"]["gaps"]);
    assert_eq!(wait_alarms(&world, &[]).await["restoration"]["gaps_accepted"], true);

    world.step("the journals are back, and each names the lost payment");
    for lnd in [ALICE, BOB] {
        let config = &proxy(&mut world, lnd).config;
        std::fs::write(config, std::fs::read_to_string(config).unwrap().replace(NO_JOURNAL, "")).unwrap();
        world.cluster.restart_proxy(lnd).await.unwrap();
    }
    let new = receive(&mut world).await;
    let report = wait_for(&world, &CHECK, 1, |report| report["payments"] == 2).await;
    let found = report["differences"].as_array().unwrap().iter().map(|one| json!([one["kind"], one["hash"]]));
    assert_eq!(found.collect::<Vec<_>>(), vec![json!(["missing_payment", lost]); 2]);
    assert!(world.try_cli(0, &["books", "check"]).await.out.contains(&lost));

    world.step("lists, events and the export cross the jump in the numbers");
    let invoice = &world.json(0, &["invoice", "list", "--oldest-first", "--after", "1"]).await["invoices"][0];
    assert!(invoice["hash"] == new && invoice["add_index"].as_u64() > Some(1 << 40), "{invoice}");
    let rest = world
        .json(0, &["invoice", "list", "--oldest-first", "--after", &invoice["add_index"].to_string()])
        .await;
    assert_eq!(rest["invoices"], json!([]));
    world.cli(0, &["invoice", "watch", &new, "--after", "1"]).await;
    let export = world.try_cli(0, &["invoice", "export"]).await;
    assert!(
        export.out.contains(&kept) && export.out.contains(&invoice["settle_index"].to_string()),
        "{export:?}"
    );
    assert!(!export.err.contains("incomplete"), "{export:?}");
    let ledger = world.try_cli(0, &["ledger", "export"]).await;
    assert!(ledger.out.contains(&kept) && ledger.out.contains(&new), "{ledger:?}");
    assert!(ledger.err.contains("may be incomplete: a restore may lack"), "{ledger:?}");
    assert!(world.log(0).lines().any(|line| line.contains("AcceptRestoration") && line.contains("the gaps")));
}
