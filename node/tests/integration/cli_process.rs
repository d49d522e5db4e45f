//! Tests a replica as a process: probes, metrics and graceful shutdown.

use crate::process_support::{DEADLINE, PrintOnFailure, Process, plan, until};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::Command as LogCommand;
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::replica::{Replica, ReplicaConfig};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_setup::config::Config;
use muxd_setup::init::{ClusterPlan, write_cluster};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Maximum number of openraft log lines: two for each kind of warning about an unreachable replica or an election.
const OPENRAFT_LINES_MAX: usize = 30;

/// Sends an HTTP GET, and returns the status code and the response. The code is 0 if the request fails.
fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let Ok(mut stream) = TcpStream::connect(address) else { return (0, String::new()) };
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    if stream.read_to_string(&mut text).is_err() {
        return (0, text);
    }
    let code = text.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    (code, text)
}

#[test]
fn a_replica_becomes_ready_exports_metrics_and_shuts_down_gracefully() {
    let dir = tempfile::tempdir().unwrap();
    let mut plan = plan(dir.path(), 1);
    plan.settings = vec![("log.format".into(), "\"json\"".into())];
    let written = write_cluster(&plan).unwrap();
    let (log, http) = (dir.path().join("log"), plan.replicas[0].metrics_listen);
    let mut replica = Process::replica(&written.replicas[0].config, &log);
    until("getting ready", || get(http, "/readyz").0 == 200);
    assert_eq!(get(http, "/livez").0, 200);
    let (_, verbose) = get(http, "/readyz?verbose");
    assert!(verbose.contains("[+]quorum ok") && verbose.contains("[+]leader ok"), "{verbose}");
    for name in [
        "mux_ready 1",
        "mux_build_info{version=",
        "mux_invoices{state=\"open\"} 0",
        "mux_sets{state=\"accepted\"} 0",
        "mux_certificate_expiry_timestamp_seconds{certificate=\"api\"}",
        "mux_raft_is_leader 1",
        "mux_raft_applied_index",
        "# HELP mux_invoices",
        // Counters must start at zero, or `increase()` would miss the first event.
        "mux_alarms_total{alarm=\"decided_part_lost\"} 0",
        "mux_snapshots_refused_total 0",
        "mux_reload_failures_total 0",
    ] {
        until(name, || get(http, "/metrics").1.contains(name));
    }
    replica.signal("TERM");
    assert_eq!(replica.exit_code(Duration::from_secs(10)), Some(0));
    let log = std::fs::read_to_string(log).unwrap();
    for line in log.lines() {
        let parsed: Result<serde_json::Value, _> = serde_json::from_str(line);
        assert!(parsed.is_ok(), "not JSON: {line}");
    }
    let seed = std::fs::read_to_string(&written.seed).unwrap();
    assert!(!log.contains(seed.trim()), "no secret is logged");
}

#[test]
fn a_replica_that_has_run_refuses_an_empty_data_directory_and_names_the_last_one() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(dir.path(), 1);
    let (files, log) = (&write_cluster(&plan).unwrap().replicas[0], dir.path().join("log"));
    let (marker, moved) = (files.dir.join("founding-order"), dir.path().join("moved"));
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let run_in = |data: &Path| {
        let _replica = Process::replica(&files.config, &log);
        until("the record", || read(&marker).contains(data.to_str().unwrap()));
    };
    let assert_refuses = |last: &Path| {
        assert_eq!(Process::replica(&files.config, &log).exit_code(DEADLINE), Some(70));
        assert!(
            read(&log).contains(&format!("last ran with its data in {}", last.display())),
            "{}",
            read(&log)
        );
    };
    run_in(&files.data_dir);
    let policy = muxd_setup::founding_order::founding(Some(&marker), &marker).unwrap();
    assert_eq!(policy, muxd_setup::founding_order::ENDED);
    std::fs::write(&files.config, read(&files.config).replace("\"data\"", &format!("{moved:?}"))).unwrap();
    assert_refuses(&files.data_dir);

    // An earlier version has left no record, and perhaps no marker.
    std::fs::remove_file(&marker).unwrap();
    assert_refuses(&files.data_dir);
    std::fs::rename(&files.data_dir, &moved).unwrap();
    run_in(&moved);

    // PowerShell copies text as UTF-16.
    let unused = format!("\u{feff}{}", read(&plan.dir.join("founding-order")));
    std::fs::write(&marker, Vec::from_iter(unused.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    run_in(&moved);
    std::fs::remove_dir_all(&moved).unwrap();
    assert_refuses(&moved);
}

#[test]
fn muxcli_reaches_its_own_replica_at_an_address_that_the_shared_certificate_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(dir.path(), 1);
    let (config, ports) = (&write_cluster(&plan).unwrap().replicas[0].config, &plan.replicas[0]);
    let (listed, other) = (ports.api_listen.to_string(), format!("127.0.0.4:{}", ports.api_listen.port()));
    std::fs::write(config, std::fs::read_to_string(config).unwrap().replace(&listed, &other)).unwrap();
    let _replica = Process::replica(config, &dir.path().join("log"));
    until("getting ready", || get(ports.metrics_listen, "/readyz").0 == 200);
    let mut status = Command::new(env!("CARGO_BIN_EXE_muxcli"));
    let output = status.args(["status", "--config"]).arg(config).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn an_added_replica_replaces_none_by_its_default_address() {
    let dir = tempfile::tempdir().unwrap();
    let muxd = |line: &str| {
        Command::new(env!("CARGO_BIN_EXE_muxd")).args(line.split(' ')).current_dir(&dir).output().unwrap()
    };
    assert!(muxd("init --dir cluster --replicas 1 --raft-address 127.0.0.1:7404").status.success());
    let output = muxd("add-replica --dir cluster --id 4");
    assert_eq!(output.status.code(), Some(64), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("replica 1 has the default address"));
}

#[test]
fn a_drain_responds_only_when_the_ports_and_the_data_directory_are_free() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(dir.path(), 1);
    let (written, ports) = (write_cluster(&plan).unwrap(), &plan.replicas[0]);
    let (files, log) = (&written.replicas[0], dir.path().join("log"));
    let mut drained = Process::replica(&files.config, &log);
    let _log = PrintOnFailure(log);
    until("getting ready", || get(ports.metrics_listen, "/readyz").0 == 200);

    let mut drain = Command::new(env!("CARGO_BIN_EXE_muxcli"));
    let output = drain.args(["drain", "--force", "--json", "--config"]).arg(&files.config).output().unwrap();
    std::fs::File::open(files.data_dir.join("LOCK")).unwrap().try_lock().unwrap();
    for address in [ports.raft_listen, ports.api_listen, ports.metrics_listen] {
        drop(TcpListener::bind(address).unwrap());
    }
    assert!(output.status.success(), "{output:?}");
    let said: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(said["stopped"], true, "{said}");
    assert_eq!(drained.exit_code(DEADLINE), Some(0));
}

#[test]
fn a_typo_in_the_log_filter_causes_a_warning_and_does_not_silence_the_log_output() {
    let dir = tempfile::tempdir().unwrap();
    let mut plan = plan(dir.path(), 1);
    plan.settings = vec![("log.filter".into(), "\"inof\"".into())];
    let written = write_cluster(&plan).unwrap();
    let log = dir.path().join("log");
    let _replica = Process::replica(&written.replicas[0].config, &log);
    let says = |text: &str| std::fs::read_to_string(&log).unwrap().contains(text);
    until("the warning", || says("\"inof\\\" is neither a level") || says("\"inof\" is neither a level"));
    until("lines of level info", || says(" INFO "));
}

#[test]
fn without_a_quorum_a_replica_is_alive_but_not_ready_and_shuts_down_gracefully() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(dir.path(), 3);
    let written = write_cluster(&plan).unwrap();
    let http = plan.replicas[1].metrics_listen;
    let mut replica = Process::replica(&written.replicas[1].config, &dir.path().join("log"));
    until("listening", || get(http, "/livez").0 == 200);
    let (code, why) = get(http, "/readyz");
    assert_eq!(code, 503);
    assert!(why.contains("[-]"), "it says why: {why}");
    replica.signal("INT");
    assert_eq!(replica.exit_code(Duration::from_secs(10)), Some(0));
}

#[test]
fn a_replica_with_a_different_ca_logs_the_mismatch_for_each_peer() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(dir.path(), 3);
    let written = write_cluster(&plan).unwrap();
    let log = |number: usize| dir.path().join(format!("log-{number}"));
    let start = |number: usize| Process::replica(&written.replicas[number].config, &log(number));
    let ready = |number: usize| get(plan.replicas[number].metrics_listen, "/readyz").0 == 200;
    let [_first, _second, third] = [0, 1, 2].map(start);
    until("getting ready", || (0..3).all(ready));
    drop(third);
    let other = write_cluster(&ClusterPlan::loopback(dir.path().join("other"), 3)).unwrap();
    for file in ["ca.pem", "raft.pem", "raft.key"] {
        std::fs::copy(other.replicas[2].dir.join(file), written.replicas[2].dir.join(file)).unwrap();
    }
    let _logs = [0, 1, 2].map(|number| PrintOnFailure(log(number)));
    let mut third = start(2);
    let lines = |number: usize, with: &str| {
        std::fs::read_to_string(log(number)).unwrap().lines().filter(|line| line.contains(with)).count()
    };
    until("the CA warning about both peers", || {
        assert_eq!(third.0.try_wait().unwrap(), None, "the replica exited");
        lines(2, "were not issued by the same CA") >= 2
    });
    // By now, the leader's heartbeats to the third replica have been failing for seconds.
    for number in [0, 1] {
        let told = lines(number, "openraft");
        assert!(told <= OPENRAFT_LINES_MAX, "{told} lines of one cause");
    }
}

/// Returns whether the binary `program` contains `text`.
fn has(program: &[u8], text: &str) -> bool {
    let (first, mut rest) = (text.as_bytes()[0], program);
    while let Some(at) = rest.iter().position(|byte| *byte == first) {
        rest = &rest[at..];
        if rest.starts_with(text.as_bytes()) {
            return true;
        }
        rest = &rest[1..];
    }
    false
}

#[test]
fn the_default_muxd_build_contains_no_mutation_test_code() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_muxd")).unwrap();
    assert!(has(&program, "must join under a new id"), "texts are found in it");
    assert!(!has(&program, mux_raft::mutant::VARIABLE));
}

#[test]
fn the_help_for_removing_a_front_node_mentions_offers() {
    let help = Command::new(env!("CARGO_BIN_EXE_muxcli")).args(["front-node", "remove", "--help"]).output();
    assert!(String::from_utf8(help.unwrap().stdout).unwrap().contains("offer's"));
}

#[test]
fn muxcli_prints_its_commands_in_groups_and_without_escape_codes() {
    let help = Command::new(env!("CARGO_BIN_EXE_muxcli")).arg("--help").env("NO_COLOR", "1").output();
    let help = String::from_utf8(help.unwrap().stdout).unwrap();
    assert!(help.contains("\nReceive payments:\n  invoice ") && !help.contains('\x1b'), "{help}");
}

/// The container image has one binary under both names.
#[test]
fn muxd_acts_as_muxcli_when_invoked_under_that_name() {
    let dir = tempfile::tempdir().unwrap();
    let muxcli = dir.path().join("muxcli");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_muxd"), &muxcli).unwrap();
    let help = |program: &Path| Command::new(program).arg("--help").output().unwrap().stdout;
    assert_eq!(help(&muxcli), help(Path::new(env!("CARGO_BIN_EXE_muxcli"))));
}

/// The format is `muxd 0.11.0 (0123456789ab)`. Scripts rely on the version being the second word.
#[test]
fn version_output_has_the_version_and_the_commit_if_built_from_a_checkout() {
    for (name, program) in [("muxd", env!("CARGO_BIN_EXE_muxd")), ("muxcli", env!("CARGO_BIN_EXE_muxcli"))] {
        let output = Command::new(program).arg("--version").output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        let words: Vec<&str> = said.split_whitespace().collect();
        assert_eq!(words[..2], [name, env!("CARGO_PKG_VERSION")], "{said}");
        let commit = words.get(2).map(|word| word.trim_matches(['(', ')']));
        assert!(commit.is_some() || option_env!("MUX_GIT_JOURNAL").is_none(), "{said}");
        assert!(commit.is_none_or(|commit| commit.len() == 12 && hex::decode(commit).is_ok()), "{said}");
    }
}

#[test]
fn a_port_in_use_exits_with_64_and_names_the_config_key() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(dir.path(), 1);
    let written = write_cluster(&plan).unwrap();
    let _taken = TcpListener::bind(plan.replicas[0].api_listen).unwrap();
    let log = dir.path().join("log");
    let mut replica = Process::replica(&written.replicas[0].config, &log);
    assert_eq!(replica.exit_code(DEADLINE), Some(64));
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("api.listen"), "{log}");
}

/// Builds the Raft configuration that `muxd run` would use.
fn consensus_of(config: &Config) -> ReplicaConfig {
    let keys = ClusterKeys::derive(&ClusterSeed::load(&config.cluster.seed_file).unwrap());
    muxd_server::server::replica_config(config, &keys)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_too_old_for_the_cluster_exits_and_logs_the_required_version_last() {
    let dir = tempfile::tempdir().unwrap();
    let written = write_cluster(&plan(dir.path(), 1)).unwrap();
    let path = &written.replicas[0].config;
    let config = consensus_of(&Config::load(path, &[]).unwrap());
    // Simulate a newer version that raised the feature level.
    let newer = Replica::start(config).await.unwrap();
    newer.status().wait_for(|status| status.leads).await.unwrap();
    let raise = LogCommand::RaiseFeatureLevel { level: COMMAND_FORMAT + 1, version: "9.8.7".into() };
    // This version cannot apply the entry.
    assert!(newer.propose(raise, None).await.is_err());
    newer.shutdown().await;
    drop(newer);
    let log = dir.path().join("log");
    let mut replica = Process::replica(path, &log);
    let code = tokio::task::spawn_blocking(move || replica.exit_code(DEADLINE)).await.unwrap();
    assert_eq!(code, Some(70));
    let log = std::fs::read_to_string(log).unwrap();
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("needs muxd 9.8.7 or later") && last.contains("upgrade this replica"), "{log}");
}
