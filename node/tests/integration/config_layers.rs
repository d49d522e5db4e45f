//! How `muxd` combines the configuration file, the environment and flags, and how it reports errors in them.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn muxd(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_muxd"));
    command.args(arguments).env_remove("MUXD_CONFIG").env_remove("RUST_LOG");
    command.envs(environment.iter().copied()).output().unwrap()
}

fn cluster(dir: &Path) -> PathBuf {
    let target = dir.join("cluster");
    let output = muxd(&["init", "--dir", target.to_str().unwrap(), "--network", "signet"], &[]);
    assert!(output.status.success(), "{}", stderr(&output));
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(
        said.contains("recovery.toml offline") && said.contains("muxd run --config"),
        "init prints the next steps: {said}"
    );
    (1..=3).for_each(|id| listen_anywhere(&target.join(format!("replica-{id}/muxd.toml"))));
    target
}

/// Sets every listen address to port 0. `check-config` briefly binds the ports, so parallel tests would collide on
/// those that `init` writes.
fn listen_anywhere(config: &Path) {
    let text = std::fs::read_to_string(config).unwrap();
    let anywhere: Vec<_> = text
        .lines()
        .map(|line| if line.starts_with("listen = ") { "listen = \"127.0.0.1:0\"" } else { line })
        .collect();
    assert_eq!(anywhere.iter().filter(|line| line.starts_with("listen = ")).count(), 3, "{text}");
    std::fs::write(config, anywhere.join("\n") + "\n").unwrap();
}

/// Creates a cluster, and returns the configuration file of its first replica.
fn replica_config() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let config = cluster(dir.path()).join("replica-1/muxd.toml");
    (dir, config)
}

/// Asserts that `muxd` exited with a configuration error that contains `part`.
#[track_caller]
fn assert_refused(output: &Output, part: &str) {
    assert_eq!(output.status.code(), Some(64));
    assert!(stderr(output).contains(part), "{}", stderr(output));
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn check(config: &Path, environment: &[(&str, &str)], flags: &[&str]) -> Output {
    let mut arguments = vec!["check-config", "--config", config.to_str().unwrap()];
    arguments.extend(flags);
    muxd(&arguments, environment)
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let (_dir, config) = replica_config();
    assert!(check(&config, &[], &[]).status.success());
    let by_file = String::from_utf8(check(&config, &[], &[]).stdout).unwrap();
    assert!(by_file.contains("replica 1 of \"mux\""), "{by_file}");
    let environment = [
        ("MUX__CLUSTER__NAME", "shop"),
        ("MUX__CLUSTER__REPLICA_ID", "2"),
        ("MUX__RAFT__TLS_CERT", "../replica-2/raft.pem"),
        ("MUX__RAFT__TLS_KEY", "../replica-2/raft.key"),
    ];
    let by_environment = String::from_utf8(check(&config, &environment, &[]).stdout).unwrap();
    assert!(by_environment.contains("replica 2 of \"shop\""), "{by_environment}");
    let output = check(&config, &environment, &["--set", "cluster.name=bank"]);
    let by_flag = String::from_utf8(output.stdout).unwrap();
    assert!(by_flag.contains("replica 2 of \"bank\""), "{by_flag}");
}

#[test]
fn the_charts_receivable_threshold_applies_unless_the_key_is_set() {
    let (_dir, config) = replica_config();
    let chart = [("MUXD_MIN_RECEIVABLE_SAT", "25000000")];
    for (environment, flags, sat) in [
        (&[][..], &["--print-config"][..], 100_000),
        (&chart[..], &["--print-config"][..], 25_000_000),
        (&chart[..], &["--print-config", "--set", "monitoring.min_receivable_sat=0"][..], 0),
    ] {
        let printed = String::from_utf8(check(&config, environment, flags).stdout).unwrap();
        let printed: toml::Table = printed.parse().unwrap();
        assert_eq!(printed["monitoring"]["min_receivable_sat"].as_integer(), Some(sat));
    }
}

/// The pods of a StatefulSet share one configuration file and differ only in their names.
#[test]
fn the_replica_id_is_derived_from_the_pod_name() {
    let (_dir, config) = replica_config();
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text.replace("\nreplica_id = 1\n", "\n")).unwrap();
    let environment = [
        ("MUX__CLUSTER__REPLICA_NAME", "mux-1"),
        ("MUX__RAFT__TLS_CERT", "../replica-2/raft.pem"),
        ("MUX__RAFT__TLS_KEY", "../replica-2/raft.key"),
    ];
    let output = check(&config, &environment, &[]);
    let said = String::from_utf8(output.stdout.clone()).unwrap();
    assert!(said.contains("replica 2 of \"mux\""), "{said} {}", stderr(&output));
    assert_eq!(check(&config, &[], &[]).status.code(), Some(64), "neither an id nor a name is set");
}

#[test]
fn an_invalid_environment_variable_is_reported_with_exit_code_64() {
    let (_dir, config) = replica_config();
    let output = check(&config, &[("MUX__API__LISTNE", "127.0.0.1:1")], &[]);
    assert_eq!(output.status.code(), Some(64));
    let said = stderr(&output);
    assert!(said.contains("api.listne") && said.contains("environment"), "{said}");
    assert!(said.contains("listen"), "the error suggests the correct key: {said}");
    let output = check(&config, &[("MUX__RAFT__HEARTBEAT_MS", "soon")], &[]);
    assert_refused(&output, "raft.heartbeat_ms");
}

#[test]
fn a_variable_with_too_few_underscores_is_warned_of() {
    let (_dir, config) = replica_config();
    let environment = [
        ("MUX_API__LISTEN", "127.0.0.1:1"),
        ("MUX_TELEMETRY_OTLP_ENDPOINT", ""),
        // Kubernetes sets this variable for a Service named `mux-api`.
        ("MUX_API_PORT", "tcp://10.0.0.1:10009"),
        ("MUX__LINKS__RESCUE", "False"),
    ];
    let output = check(&config, &environment, &["--print-config"]);
    let (said, printed) = (stderr(&output), String::from_utf8_lossy(&output.stdout).into_owned());
    assert!(output.status.success() && printed.contains("rescue = false # env"), "{said}{printed}");
    assert!(
        said.contains("environment variable MUX_API__LISTEN: api.listen: the variable is ignored"),
        "{said}"
    );
    assert!(said.contains("rename it to MUX__TELEMETRY__OTLP__ENDPOINT"), "{said}");
    assert_eq!(said.matches("the variable is ignored").count(), 2, "{said}");
}

#[test]
fn init_accepts_bitcoin_as_an_alias_for_mainnet() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("cluster");
    let output = muxd(&["init", "--dir", target.to_str().unwrap(), "--network", "bitcoin"], &[]);
    assert!(output.status.success(), "{}", stderr(&output));
    let written = std::fs::read_to_string(target.join("replica-1/muxd.toml")).unwrap();
    assert!(written.contains("network = \"mainnet\""), "{written}");
}

#[test]
fn run_refuses_an_invalid_or_missing_configuration() {
    let (_dir, config) = replica_config();
    let arguments = ["run", "--config", config.to_str().unwrap(), "--set", "api.auth=maybe"];
    let output = muxd(&arguments, &[]);
    assert_refused(&output, "api.auth");
    let output = muxd(&["run", "--config", "/nowhere/muxd.toml"], &[]);
    assert_refused(&output, "muxd init");
}

#[test]
fn all_config_errors_are_reported_in_one_run_with_source_key_and_fix() {
    let (_dir, config) = replica_config();
    let text =
        std::fs::read_to_string(&config).unwrap().replace("tls_ca = \"ca.pem\"", "tls_ca = \"gone.pem\"");
    let node = "[[front_nodes]]\npubkey = \"02ab\"\nalias = \"alice\"\nmacaroon = \"none\"\nendpoints = []\n";
    std::fs::write(&config, format!("{text}\n{node}{node}")).unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("metrics.listen={}", taken.local_addr().unwrap());
    for command in ["check-config", "check", "run"] {
        let arguments = [command, "--config", config.to_str().unwrap(), "--set", &port];
        let output = muxd(&arguments, &[("MUX__RAFT__HEARTBEET_MS", "5")]);
        assert_eq!(output.status.code(), Some(64));
        let said = stderr(&output);
        for part in [
            "environment variable MUX__RAFT__HEARTBEET_MS: raft.heartbeet_ms: unknown key",
            "did you mean \"heartbeat_ms\"?",
            "flag --set metrics.listen: metrics.listen: cannot listen on",
            "muxd.toml: raft.tls_ca: ",
            "front_nodes[0].pubkey: ",
            "front_nodes[1].alias: \"alice\" is also the alias of front_nodes[0]",
            "front_nodes[0].macaroon: ",
            "front_nodes[0].endpoints: the front node has no endpoint",
        ] {
            assert!(said.contains(part), "{command}: {part} is not in {said}");
        }
        assert!(!config.with_file_name("data").exists(), "nothing was started");
    }
}

#[test]
fn the_configuration_in_effect_is_printed_with_its_sources() {
    let (_dir, config) = replica_config();
    for command in ["check-config", "run"] {
        let arguments = ["--config", config.to_str().unwrap(), "--print-config", "--set", "log.format=json"];
        let output = muxd(&[&[command], &arguments[..]].concat(), &[("MUX__INVOICES__HINTS", "2")]);
        assert!(output.status.success(), "{}", stderr(&output));
        let printed = String::from_utf8(output.stdout).unwrap();
        for line in [
            "hints = 2 # environment variable MUX__INVOICES__HINTS",
            "format = \"json\" # flag --set log.format",
            "name = \"mux\" # file",
        ] {
            assert!(printed.lines().any(|printed| printed == line), "{line} is not in {printed}");
        }
        let read: toml::Table = printed.parse().unwrap();
        assert_eq!(read["invoices"]["hints"].as_integer(), Some(2), "it is TOML");
    }
}

#[test]
fn print_config_prints_the_valid_keys_and_reports_the_invalid_key() {
    let (_dir, config) = replica_config();
    for command in ["check-config", "run"] {
        let arguments =
            ["--config", config.to_str().unwrap(), "--print-config", "--set", "invoices.hints=many"];
        let output = muxd(&[&[command], &arguments[..]].concat(), &[]);
        assert_eq!(output.status.code(), Some(64));
        let printed = String::from_utf8(output.stdout.clone()).unwrap();
        assert!(printed.contains("name = \"mux\" # file"), "{printed}");
        assert!(
            stderr(&output).contains("flag --set invoices.hints: invoices.hints: "),
            "{}",
            stderr(&output)
        );
    }
}

#[test]
fn a_rust_log_override_is_shown_and_invalid_log_filters_are_refused() {
    let (_dir, config) = replica_config();
    let output = check(&config, &[("RUST_LOG", "muxd=trace")], &["--print-config"]);
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("# file; overridden by RUST_LOG=\"muxd=trace\""), "{printed}");
    let output = check(&config, &[("RUST_LOG", "muxd=loud")], &[]);
    assert_refused(&output, "RUST_LOG overrides this key");
    // Occupy the metrics port, so that the replica exits immediately.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("metrics.listen={}", taken.local_addr().unwrap());
    let output =
        muxd(&["run", "--config", config.to_str().unwrap(), "--set", &port, "--set", "log.filter=a=b"], &[]);
    assert_refused(&output, "log.filter: \"a=b\" is not a valid filter");
}

/// Returns the seed as hex, as Base64 in both alphabets, and as Base64 of the whole file, as in a Kubernetes Secret.
fn forms_of(seed: &Path) -> Vec<String> {
    use base64::Engine as _;
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
    let text = std::fs::read_to_string(seed).unwrap();
    let bytes = hex::decode(text.trim()).unwrap();
    vec![
        text.trim().to_owned(),
        BASE64_STANDARD.encode(&bytes),
        BASE64_URL_SAFE_NO_PAD.encode(&bytes),
        BASE64_STANDARD.encode(&text),
    ]
}

#[test]
fn a_misplaced_seed_never_appears_in_the_output() {
    let dir = tempfile::tempdir().unwrap();
    let target = cluster(dir.path());
    let config = target.join("replica-1/muxd.toml");
    let sound = std::fs::read_to_string(&config).unwrap();
    let line = "seed_file = \"seed\"";
    assert!(sound.contains(line), "{sound}");
    for seed in forms_of(&target.join("seed")) {
        for written in [
            format!("seed_file = {seed:?}"),
            format!("seed_file = {seed}"),
            format!("seed_file=\n  {seed}"),
            format!("founding_order = {seed:?}\nseed_file = \"seed\""),
            format!("seed_file = \"seed\"\n{seed} = 1"),
            format!("seed_file = [{seed:?}]"),
        ] {
            std::fs::write(&config, sound.replace(line, &written)).unwrap();
            let path = config.to_str().unwrap();
            let check = muxd(&["check-config", "--config", path, "--print-config"], &[]);
            let run = muxd(&["run", "--config", path, "--set", "api.auth=nobody"], &[]);
            let mut muxcli = Command::new(env!("CARGO_BIN_EXE_muxcli"));
            let muxcli = muxcli.args(["status", "--config", path]).output().unwrap();
            for output in [check, run, muxcli] {
                let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), stderr(&output));
                assert!(!said.contains(&seed), "{written}: {said}");
            }
        }
        let file = dir.path().join("secret");
        std::fs::write(&file, format!("{seed}\n")).unwrap();
        for arguments in [
            ["check-config", "--config", file.to_str().unwrap()],
            ["check-config", "--config", &seed],
            ["check-config", &seed, "--print-config"],
        ] {
            let output = muxd(&arguments, &[]);
            assert_eq!(output.status.code(), Some(64));
            assert!(!stderr(&output).contains(&seed), "{}", stderr(&output));
        }
    }
}

#[test]
fn a_toml_syntax_error_is_reported_with_its_line_column_and_key() {
    let (_dir, config) = replica_config();
    let sound = std::fs::read_to_string(&config).unwrap();
    let line = sound.lines().position(|line| line.starts_with("data_dir")).unwrap() + 1;
    std::fs::write(&config, sound.replace("data_dir = \"data\"", "data_dir = /srv/data")).unwrap();
    let said = stderr(&check(&config, &[], &[]));
    assert!(said.contains(&format!("line {line}, column 12, at data_dir: ")), "{said}");
}

#[test]
fn init_warns_about_a_single_replica_or_an_even_number_of_replicas() {
    for (count, warned) in
        [("1", Some("cannot tolerate a failure")), ("3", None), ("4", Some("an even number"))]
    {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("cluster");
        let output = muxd(&["init", "--dir", target.to_str().unwrap(), "--replicas", count], &[]);
        assert!(output.status.success(), "{}", stderr(&output));
        let said = stderr(&output);
        match warned {
            Some(part) => assert!(said.contains("warning: --replicas") && said.contains(part), "{said}"),
            None => assert_eq!(said, ""),
        }
    }
}

#[test]
fn init_refuses_a_name_that_check_config_would_refuse() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("cluster");
    for name in ["My Mux", "a\"b", "", &"a".repeat(40)] {
        let arguments = ["init", "--dir", target.to_str().unwrap(), "--cluster-name", name];
        for output in [muxd(&arguments, &[]), muxd(&["init", "--kubernetes", "--cluster-name", name], &[])] {
            assert_eq!(output.status.code(), Some(64), "{name}");
            assert!(stderr(&output).contains("1 to 32 lower-case letters"), "{}", stderr(&output));
        }
        assert!(!target.exists(), "nothing was written");
    }
}

#[test]
fn init_never_overwrites_an_existing_cluster_directory() {
    let dir = tempfile::tempdir().unwrap();
    let target = cluster(dir.path());
    let seed = std::fs::read(target.join("seed")).unwrap();
    let output = muxd(&["init", "--dir", target.to_str().unwrap()], &[]);
    assert_refused(&output, "never overwrites");
    assert_eq!(std::fs::read(target.join("seed")).unwrap(), seed);
}

#[test]
fn init_takes_addresses_for_every_replica_or_none() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("far");
    let target = target.to_str().unwrap();
    let output = muxd(&["init", "--dir", target, "--raft-address", "a.example:7401"], &[]);
    assert_eq!(output.status.code(), Some(64));
    let addresses = ["a", "b", "c"].map(|name| format!("{name}.example:7401"));
    let mut arguments = vec!["init", "--dir", target];
    addresses.iter().for_each(|address| arguments.extend(["--raft-address", address]));
    let output = muxd(&arguments, &[]);
    assert!(output.status.success(), "{}", stderr(&output));
    let text = std::fs::read_to_string(Path::new(target).join("replica-2/muxd.toml")).unwrap();
    assert!(text.contains("listen = \"[::]:7401\""), "reachable from the others");
    assert!(text.contains("3 = \"c.example:7401\""));
    assert!(text.contains("listen = \"[::]:10009\""), "one port for all, reachable for clients");
}

#[test]
fn a_listen_address_that_is_not_up_yet_ends_in_a_restartable_exit() {
    let (_dir, config) = replica_config();
    let output =
        muxd(&["run", "--config", config.to_str().unwrap(), "--set", "raft.listen=192.0.2.1:9000"], &[]);
    assert_eq!(output.status.code(), Some(70));
    assert!(stderr(&output).contains("start its network interface"), "{}", stderr(&output));
}

#[test]
fn the_password_of_the_egress_proxy_is_never_printed() {
    let (_dir, config) = replica_config();
    for (url, code) in [("http://me:hunter2@egress:3128", 0), ("socks5://me:hunter2@egress:1080", 64)] {
        let set = format!("webhooks.proxy={url}");
        let output = muxd(
            &["check-config", "--print-config", "--config", config.to_str().unwrap(), "--set", &set],
            &[],
        );
        let said = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.code() == Some(code) && said.contains("proxy") && !said.contains("hunter2"),
            "{said}"
        );
    }
}
