//! Restores the files that a released version leaves after a disaster: a backup, the recovery file, and the proxies'
//! journals with their copy of the Raft log and their fence.
//!
//! `node/tests/fixtures` has one directory per release. Never change it: every later version must restore it.

use crate::applications::json_client::JsonClient;
use crate::restore::kill_all;
use crate::support::{SOON, TestCluster, wait_until};
use mux_raft::types::Preimage;
use mux_testbed::cluster::{Executable, Process, ports};
use muxd_setup::init::{ClusterPlan, write_cluster};
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

const ALIASES: [&str; 2] = ["alice", "bob"];

/// The fields whose values change with the date of the restore.
const TIME_DEPENDENT: [&str; 3] = ["settle_deadline_ms", "spent_msat", "left_msat"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fixtures_of_every_release_are_restored() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/tests/fixtures");
    for release in ["0.9.0", "0.10.0"].map(|version| fixtures.join(version)) {
        restore(&release).await;
    }
}

/// These releases had no recovery file, so the operator has only the seed, and writes a new configuration. Version 0.7.0 had no
/// journal either. Its backup has the file format of all earlier releases, whose states `raft/tests/fixtures` has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fixtures_of_the_releases_without_a_recovery_file_are_restored() {
    for (version, journals) in [("0.7.0", &[][..]), ("0.8.0", &ALIASES)] {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/tests/fixtures").join(version);
        let (dir, programs) = (tempfile::tempdir().unwrap(), Executable::at(env!("CARGO_BIN_EXE_demo")));
        let config = write_config(&files, dir.path());
        let mut restore: Vec<OsString> =
            ["__muxd", "restore", "--new-cluster", "--config"].map(Into::into).into();
        restore.extend([config.clone().into(), files.join("mux.backup").into()]);
        let journal = |alias| format!("--journal={alias}={}", files.join(alias).display()).into();
        restore.extend(journals.iter().map(journal));
        let report = programs.run(restore.iter().map(OsString::as_os_str)).await.unwrap();
        assert!(report.out.contains("with muxd 0.10.0 or later"), "{report:?}");
        assert_eq!(
            report.out.contains("Recovered payments: 1 (300000 msat)"),
            !journals.is_empty(),
            "{report:?}"
        );

        let arguments = ["__muxd".into(), "run".into(), "--config".into(), config.into()];
        let _replica = Process::start("replica", &programs, &arguments, dir.path()).unwrap();
        let mut expected: Value =
            serde_json::from_slice(&fs::read(files.join("expected.json")).unwrap()).unwrap();
        let books = read_books(&programs, dir.path()).await;
        // The list of payments waits for a reconciliation with the front nodes, but the ledger does not.
        let payments = expected.as_object_mut().unwrap().remove("payments").unwrap();
        let sent: Vec<_> =
            books["ledger"].as_array().unwrap().iter().filter(|row| row["kind"] == "sent").collect();
        assert_eq!(sent.len(), 1, "{books:#}");
        assert!(
            sent[0].to_string().contains(payments[0]["payments"][0]["hash"].as_str().unwrap()),
            "{books:#}"
        );
        assert_includes(&books, &expected, version);
    }
}

/// Writes the files of a new replica with the fixture's seed and front nodes, which are down. Returns its `muxd.toml`.
fn write_config(files: &Path, dir: &Path) -> PathBuf {
    let mut plan = ClusterPlan { name: "restored".into(), ..ClusterPlan::loopback(dir.to_owned(), 1) };
    plan.settings.push(("api.auth".into(), r#""none""#.into()));
    write_cluster(&plan).unwrap();
    // A copy would get the fixture's mode, which Git does not preserve.
    fs::write(dir.join("replica-1/seed"), fs::read(files.join("seed")).unwrap()).unwrap();
    let config = dir.join("replica-1/muxd.toml");
    let mut text = fs::read_to_string(&config).unwrap();
    let state = mux_raft::backup::inspect(&files.join("mux.backup"), None).unwrap().state;
    for (port, front) in state.cluster.front_nodes().enumerate() {
        text += &format!(
            r#"
[[front_nodes]]
alias = "{}"
pubkey = "{}"
macaroon = "../readonly.macaroon"
endpoints = [{{ address = "127.0.0.1:{port}", tls_cert = "api.pem" }}]
"#,
            front.alias, front.node
        );
    }
    fs::write(&config, with_free_ports(&text)).unwrap();
    config
}

/// With `MUX_WRITE_FIXTURES`, the files stay in that directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a directory with the muxd and demo of version 0.10.0 in MUX_TEST_PROGRAMS_0_10"]
async fn new_files_of_the_previous_release_are_restored() {
    let old = PathBuf::from(std::env::var_os("MUX_TEST_PROGRAMS_0_10").expect("set MUX_TEST_PROGRAMS_0_10"));
    let temporary = tempfile::tempdir().unwrap();
    let files =
        std::env::var_os("MUX_WRITE_FIXTURES").map_or_else(|| temporary.path().join("files"), PathBuf::from);
    Box::pin(write(&old, &files)).await;
    restore(&files).await;
}

/// Runs a cluster that sends, is restored and rotates its keys, and then loses it some time after its backup.
async fn write(programs: &Path, files: &Path) {
    let mut world = Box::pin(TestCluster::start(|options| {
        options.executable = Executable::at(programs.join("demo"));
        options.start_as.binary = Some(programs.join("muxd"));
        (options.replicas, options.lnd_proxies, options.paying_nodes) = (1, true, true);
    }))
    .await;
    let dir = world.cluster.dir().to_owned();
    let admin = world.cluster.budget_admin_macaroon().unwrap();
    let add = ["--macaroon", admin.to_str().unwrap(), "app", "add", "shop", "--dir", dir.to_str().unwrap()];
    world.cli(0, &[&add[..], &["--per-payment", "1000sat", "--per-day", "10000sat"]].concat()).await;
    let shop = JsonClient::new(&world.cluster, &dir.join("shop.macaroon"));
    shop.pay_out().await;
    world.settle_new("before the first restore", 100_000, 2).await;
    let backup = world.covering_backup().await;
    kill_all(&mut world).await;
    world.start_from_file(&backup, &[]).await;
    let restored = dir.join("restored");
    world.cli(0, &["keys", "rotate", "--keep-tls-keys", "--dir", restored.to_str().unwrap()]).await;
    world.settle_new("in the backup", 200_000, 1).await;
    let backup = world.covering_backup().await;

    world.step("only the journals get the rest");
    world.settle_new("in the receipts", 300_000, 2).await;
    let _paying = world.accept_hold(&Preimage([1; 32])).await;
    let (_, canceled) = world.invoice(500_000).await;
    world.cli(0, &["invoice", "cancel", &canceled.to_string()]).await;
    // The command returns once a proxy has the Raft log up to it.
    world.cli(0, &["app", "add", "late", "--dir", dir.to_str().unwrap()]).await;
    let expected = read_books(&world.cluster.options().executable, &restored).await;
    kill_all(&mut world).await;

    fs::create_dir(files).unwrap();
    fs::write(files.join("expected.json"), format!("{expected:#}\n")).unwrap();
    fs::copy(backup, files.join("mux.backup")).unwrap();
    fs::copy(restored.join("recovery.toml"), files.join("recovery.toml")).unwrap();
    for (lnd, alias) in world.cluster.lnds.iter_mut().zip(ALIASES) {
        let proxy = lnd.proxy.as_mut().unwrap();
        proxy.process.terminate(SOON).await.unwrap();
        proxy.kill_all().await.unwrap();
        copy_dir(&dir.join(format!("proxy-{alias}-firewall/journal")), &files.join(alias));
    }
}

async fn restore(files: &Path) {
    let (dir, programs) = (tempfile::tempdir().unwrap(), Executable::at(env!("CARGO_BIN_EXE_demo")));
    let path = |dir: &Path, name: &str| dir.join(name).to_str().unwrap().to_owned();
    let run = async |arguments: &[&str]| programs.run(arguments.iter().map(OsStr::new)).await.unwrap();
    let (backup, recovery_file) = (path(files, "mux.backup"), path(dir.path(), "recovery.toml"));
    fs::write(&recovery_file, with_free_ports(&fs::read_to_string(files.join("recovery.toml")).unwrap()))
        .unwrap();
    let [alice, bob] = ALIASES.map(|alias| format!("--journal={alias}={}", path(files, alias)));
    let restore = ["__muxd", "restore", &backup, "--recovery-file", &recovery_file, &alice, &bob];

    let from_receipts = run(&[&restore[..], &["--dry-run", "--no-replay"]].concat()).await;
    assert!(from_receipts.out.contains("Recovered payments: 1 (300000 msat)"), "{from_receipts:?}");

    let report = run(&[&restore[..], &["--dir", &path(dir.path(), "restored")]].concat()).await;
    assert!(report.out.contains("Replayed ") && !report.out.contains("Replayed 0 "), "{report:?}");
    let config = path(dir.path(), "restored/replica-1/muxd.toml");
    let arguments = ["__muxd", "run", "--config", &config].map(OsString::from);
    let _replica = Process::start("replica", &programs, &arguments, dir.path()).unwrap();
    let expected: Value = serde_json::from_slice(&fs::read(files.join("expected.json")).unwrap()).unwrap();
    assert_includes(&read_books(&programs, &dir.path().join("restored")).await, &expected, "");
}

/// Returns what a restore must keep, from the first replica in a cluster's directory.
async fn read_books(programs: &Executable, dir: &Path) -> Value {
    let config = dir.join("replica-1/muxd.toml");
    let read = async |command: &[&str], field: &str| {
        let arguments = [&["__muxcli", "--config", config.to_str().unwrap()], command].concat();
        let output = wait_until(&format!("{command:?} prints {field}"), || async {
            programs
                .run(arguments.iter().map(OsStr::new))
                .await
                .ok()
                .filter(|output| output.out.contains(field))
        })
        .await;
        serde_json::Deserializer::from_str(&output.out)
            .into_iter()
            .map(Result::unwrap)
            .collect::<Vec<Value>>()
    };
    // The last columns appear once the restored replica has booked its payments.
    let mut ledger = read(&["ledger", "export", "--format", "jsonl"], "preimage").await;
    ledger.retain(|row| row["kind"] != "gap");
    json!({
        "applications": read(&["--json", "app", "list"], "applications").await,
        "invoices": read(&["--json", "invoice", "list"], "invoices").await,
        "ledger": ledger,
    })
}

/// Replaces the ports, which other tests may be using by now.
fn with_free_ports(text: &str) -> String {
    let mut new = std::collections::BTreeMap::new();
    let mut pieces = text.split("127.0.0.1:");
    let first = pieces.next().unwrap().to_owned();
    pieces.fold(first, |text, piece| {
        let (port, rest) = piece.split_at(piece.find('"').unwrap());
        format!("{text}{}{rest}", new.entry(port).or_insert_with(|| ports::free(1).unwrap()[0]))
    })
}

/// Compares two JSON values. A later version may have more fields.
fn assert_includes(found: &Value, expected: &Value, path: &str) {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields
                .iter()
                .filter(|(key, _)| !TIME_DEPENDENT.contains(&key.as_str()))
                .for_each(|(key, one)| assert_includes(&found[key], one, &format!("{path}.{key}")));
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            found.iter().zip(expected).for_each(|(found, one)| assert_includes(found, one, path));
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}
