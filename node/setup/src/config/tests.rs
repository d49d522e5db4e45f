mod mounted;

mod paying;

mod printed;

mod security;

use super::*;
use muxd_replica::config::{Monitoring, Security};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    path
}

fn dir_with_files() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let plan = crate::init::ClusterPlan::loopback(dir.path().join("cluster"), 3);
    let own = crate::init::write_cluster(&plan).unwrap().replicas[0].dir.clone();
    for name in ["seed", "ca.pem", "raft.pem", "raft.key", "api.pem", "api.key"] {
        std::fs::copy(own.join(name), dir.path().join(name)).unwrap();
    }
    std::fs::copy(own.join("api.pem"), dir.path().join("alice.cert")).unwrap();
    write(dir.path(), "alice.macaroon", "m");
    dir
}

/// Creates a directory with all required files, and returns it with the path of its configuration file.
fn dir_with_config(text: &str) -> (tempfile::TempDir, PathBuf) {
    let dir = dir_with_files();
    let file = write(dir.path(), "muxd.toml", text);
    (dir, file)
}

fn problems(text: &str, overrides: &[&str]) -> Vec<Problem> {
    let (_dir, file) = dir_with_config(text);
    let overrides: Vec<_> = overrides.iter().map(ToString::to_string).collect();
    Config::load(&file, &overrides).err().map(|error| error.problems).unwrap_or_default()
}

fn keys_of(problems: &[Problem]) -> Vec<&str> {
    problems.iter().map(|problem| problem.key.as_str()).collect()
}

#[test]
fn the_example_configuration_is_valid_and_shows_the_default_values() {
    let (dir, file) = dir_with_config(&full_example());
    let config = Config::load(&file, &[]).unwrap();
    assert_eq!(config.front_nodes[0].macaroon, dir.path().join("alice.macaroon"), "relative to the file");
    // Keep only the keys that have no default. The defaults must produce the same configuration.
    const NEEDED: &str = "names name network seed_file replica_id initial_members listen tls_ca tls_cert tls_key \
                          data_dir pubkey alias endpoints address macaroon front_nodes 1";
    let mut table: toml::Table = full_example().parse().unwrap();
    for name in ["metrics", "log", "lnmux", "invoices", "links", "telemetry", "webhooks"] {
        table.remove(name).unwrap();
    }
    for (name, value) in &mut table {
        let keep = |key: &str| NEEDED.split(' ').any(|needed| needed == key);
        let tables = match value {
            toml::Value::Table(table) => vec![table],
            toml::Value::Array(list) => list.iter_mut().filter_map(toml::Value::as_table_mut).collect(),
            other => panic!("{name} is {other}"),
        };
        tables.into_iter().for_each(|table| table.retain(|key, _| keep(key)));
    }
    let file = write(dir.path(), "short.toml", &table.to_string());
    // Without this key, each API has its own default.
    let expiry = ["invoices.expiry_secs=3600".to_owned()];
    assert_eq!(Config::load(&file, &expiry).unwrap(), config, "the example says the defaults");
}

#[test]
fn the_example_documents_every_key_and_no_other() {
    let (_dir, file) = dir_with_config(&full_example());
    let config = Config::load(&file, &[]).unwrap();
    let mut written = toml::Table::try_from(&config).unwrap();
    written.insert("security".into(), toml::Value::try_from(Security::default()).unwrap());
    written.insert("monitoring".into(), toml::Value::try_from(Monitoring::default()).unwrap());
    let written = toml::Value::Table(written);
    let example: toml::Value = full_example().parse::<toml::Table>().unwrap().into();
    let mut keys = Vec::new();
    all_keys("", &written, &mut keys);
    let mut documented = Vec::new();
    all_keys("", &example, &mut documented);
    assert_eq!(keys, documented);
    assert!(keys.iter().any(|key| key == "front_nodes[0].endpoints[0].tls_cert"), "{keys:?}");
}

fn all_keys(path: &str, value: &toml::Value, keys: &mut Vec<String>) {
    match value {
        toml::Value::Table(table) => {
            for (key, value) in table {
                let dot = if path.is_empty() { "" } else { "." };
                all_keys(&format!("{path}{dot}{key}"), value, keys);
            }
        }
        toml::Value::Array(list) => {
            list.iter().enumerate().for_each(|(at, one)| all_keys(&format!("{path}[{at}]"), one, keys));
        }
        _ => keys.push(path.to_owned()),
    }
}

#[test]
fn every_key_of_the_example_has_a_comment_above_its_block() {
    let mut commented = false;
    for line in EXAMPLE.lines() {
        if line.is_empty() || line.starts_with('[') {
            commented = line.starts_with('[') && commented;
        } else if line.starts_with("# ") || line == "#" {
            commented = true;
        }
        let key =
            line.strip_prefix('#').unwrap_or(line).split_once(" = ").filter(|(key, _)| !key.contains(' '));
        assert!(commented || key.is_none(), "nothing explains {line:?}");
    }
}

#[test]
fn unknown_keys_are_refused_by_name() {
    let wrong = problems(&EXAMPLE.replace("[api]", "[api]\nlistne = \"x\""), &[]);
    assert_eq!(wrong.len(), 1);
    assert_eq!(wrong[0].key, "api.listne");
    assert!(wrong[0].remedy.contains("listen"), "{wrong:?}");
    assert_eq!(problems(&format!("{EXAMPLE}\n[nonsense]\n"), &[])[0].key, "nonsense");
}

#[test]
fn the_error_for_a_missing_key_names_its_environment_variable() {
    let wrong = problems(&EXAMPLE.replace("data_dir = \"data\"", ""), &[]);
    assert_eq!(wrong[0].key, "raft.data_dir");
    assert!(wrong[0].remedy.contains("MUX__RAFT__DATA_DIR"), "{wrong:?}");
}

#[test]
fn set_flags_override_the_configuration_file() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    let overrides = ["api.listen=127.0.0.1:5".to_owned(), "invoices.hints=2".to_owned()];
    let config = Config::load(&file, &overrides).unwrap();
    assert_eq!(config.api.listen.port(), 5);
    assert_eq!(config.invoices.hints, 2);
    assert_eq!(problems(EXAMPLE, &["api.listne=1"])[0].key, "api.listne");
    assert_eq!(problems(EXAMPLE, &["nonsense"])[0].remedy, "write --set section.key=value");
}

#[test]
fn a_list_override_may_be_comma_separated_text() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    let allowed = |given: &str| {
        let config = Config::load(&file, &[format!("webhooks.allow={given}")]).unwrap();
        config.webhooks.allow.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(allowed("127.0.0.1"), ["127.0.0.1/32"]);
    assert_eq!(allowed("10.0.0.0/8, fd00::/8"), ["10.0.0.0/8", "fd00::/8"]);
    assert_eq!(allowed(r#"["10.0.0.0/8"]"#), ["10.0.0.0/8"]);
    let wrong = problems(EXAMPLE, &["webhooks.allow=10.0.0.0/8,nonsense"]);
    assert_eq!(wrong[0].key, "webhooks.allow");
}

#[test]
fn a_replica_may_be_configured_by_id_or_by_name() {
    let dir = dir_with_files();
    let named = EXAMPLE
        .replace("replica_id = 1", "replica_name = \"mux-0\"")
        .replace("1 = \"127.0.0.1:7401\"", "mux-0 = \"127.0.0.1:7401\"")
        .replace("2 = \"127.0.0.1:7402\"", "mux-1 = \"127.0.0.1:7402\"")
        .replace("3 = \"127.0.0.1:7403\"", "mux-2 = \"127.0.0.1:7403\"")
        .replace("\n[cluster.zones]\n", "\n[cluster.zones]\nmux-2 = \"c\"\n");
    let file = write(dir.path(), "muxd.toml", &named);
    let examined = Config::examine(&file, &[]).unwrap();
    // The printed configuration can be loaded again.
    let printed = write(dir.path(), "printed.toml", &examined.print());
    let config = examined.into_config().unwrap();
    assert_eq!(Config::load(&printed, &[]).unwrap(), config);
    let by_number = Config::load(&write(dir.path(), "muxd.toml", EXAMPLE), &[]).unwrap();
    assert_eq!(config.cluster.replica_id, 1);
    assert_eq!(config.cluster.initial_members, by_number.cluster.initial_members);
    assert_eq!(config.cluster.zones.get(&3).map(String::as_str), Some("c"));

    let wrong = problems(&named, &["cluster.replica_name=mux"]);
    assert!(wrong[0].key == "cluster.replica_name" && wrong[0].remedy.contains("mux-0"), "{wrong:?}");
    let wrong = problems(EXAMPLE, &["cluster.replica_name=mux-2"]);
    assert!(wrong[0].wrong.contains("belongs to replica 3, but cluster.replica_id is 1"), "{wrong:?}");
    let nobody = EXAMPLE.replace("replica_id = 1", "");
    assert_eq!(problems(&nobody, &[])[0].key, "cluster.replica_id");
}

#[test]
fn all_configuration_errors_are_reported_together() {
    let text = EXAMPLE
        .replace("name = \"mux\"", "name = \"My Cluster\"")
        .replace("heartbeat_ms = 100", "heartbeat_ms = 400")
        .replace("replica_id = 1", "replica_id = 9")
        .replace("\"ca.pem\"", "\"nowhere.pem\"");
    let keys: Vec<_> = problems(&text, &[]).into_iter().map(|problem| problem.key).collect();
    assert_eq!(keys, ["cluster.name", "cluster.initial_members", "raft.tls_ca", "raft.heartbeat_ms"]);
}

#[test]
fn a_world_readable_seed_file_is_refused() {
    let (dir, file) = dir_with_config(EXAMPLE);
    let seed = dir.path().join("seed");
    std::fs::set_permissions(&seed, std::fs::Permissions::from_mode(0o644)).unwrap();
    let error = Config::load(&file, &[]).unwrap_err();
    assert_eq!(error.problems[0].key, "cluster.seed_file");
    assert!(error.to_string().contains("chmod 600"), "{error}");
}

#[test]
fn a_duplicate_front_node_or_too_small_a_cltv_delta_is_refused() {
    let example = full_example();
    let at = example.find("[[front_nodes]]").unwrap();
    let twice = format!("{example}\n{}", &example[at..]);
    let keys: Vec<_> = problems(&twice, &[]).into_iter().map(|problem| problem.key).collect();
    let twice = ["front_nodes[1].pubkey", "front_nodes[1].endpoints[0].address", "front_nodes[1].alias"];
    assert_eq!(keys, twice);
    let short = full_example().replace("cltv_delta = 80", "cltv_delta = 4").replace("cltv = 80", "cltv = 24");
    assert_eq!(problems(&short, &[])[0].key, "front_nodes[0].cltv_delta");
}

#[test]
fn validation_stops_after_a_hundred_errors() {
    let keys: String = (0..1_000).map(|number| format!("key{number} = 1\n")).collect();
    let text = full_example().replace("[invoices]\n", &format!("[invoices]\n{keys}"));
    let wrong = problems(&text, &[]);
    assert_eq!(wrong.len(), 101);
    assert!(wrong[100].wrong.contains("too many errors"), "{:?}", wrong[100]);
}

#[test]
fn a_data_directory_that_is_a_symlink_loop_is_refused() {
    let (dir, file) = dir_with_config(EXAMPLE);
    std::os::unix::fs::symlink("loop", dir.path().join("loop")).unwrap();
    let mut examined = Config::examine(&file, &["raft.data_dir=loop".to_owned()]).unwrap();
    examined.examine_machine(true);
    let wrong = examined.problems.iter().find(|problem| problem.key == "raft.data_dir").unwrap();
    assert!(wrong.wrong.contains("cannot be used"), "{wrong}");
}

#[test]
fn errors_in_the_file_and_in_flags_are_reported_together_with_their_sources() {
    let text = full_example()
        .replace("expiry_secs = 3600", "expiry_secs = \"an hour\"\nexpiri = 1")
        .replace("auth = \"macaroon\"", "auth = \"maybe\"\nheartbeat_ms = 7")
        .replace("heartbeat_ms = 100", "heartbeat_ms = -1")
        .replace("pubkey = \"0279be", "pubkey = \"79be")
        .replace("address = \"alice.example:10019\"", "address = 5")
        .replace("data_dir = \"data\"\n", "")
        .replace("name = \"mux\"", "name = \"My Cluster\"");
    let wrong = problems(&text, &["metrics.listen=here", "nonsense.key=1", "invoices.hints=0"]);
    let keys = keys_of(&wrong);
    for key in [
        "invoices.expiry_secs",
        "invoices.expiri",
        "api.auth",
        "api.heartbeat_ms",
        "raft.heartbeat_ms",
        "raft.data_dir",
        "front_nodes[0].pubkey",
        "front_nodes[0].endpoints[0].address",
        "metrics.listen",
        "nonsense",
        "cluster.name",
        "invoices.hints",
    ] {
        assert!(keys.contains(&key), "{key} is not among {keys:?}");
    }
    assert_eq!(keys.len(), 12, "{wrong:#?}");
    let of = |key: &str| wrong.iter().find(|problem| problem.key == key).unwrap();
    assert!(of("metrics.listen").place.contains("--set metrics.listen"), "{wrong:#?}");
    assert!(of("invoices.expiry_secs").place.ends_with("muxd.toml"), "{wrong:#?}");
    assert!(of("api.heartbeat_ms").remedy.contains("[raft]"), "it says where the key belongs");
    assert!(of("invoices.expiri").remedy.contains("did you mean \"expiry_secs\""), "{wrong:#?}");
    assert!(of("front_nodes[0].pubkey").remedy.contains("lncli getinfo"), "{wrong:#?}");
}

#[test]
fn a_pubkey_that_is_not_on_the_curve_is_refused() {
    // x = 5 has no point on the curve.
    let off = format!("02{}05", "00".repeat(31));
    let at =
        full_example().replace("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798", &off);
    let wrong = problems(&at, &[]);
    assert_eq!((wrong.len(), wrong[0].key.as_str()), (1, "front_nodes[0].pubkey"), "{wrong:?}");
}

#[test]
fn invalid_or_mismatched_certificates_and_keys_are_refused() {
    let (dir, file) = dir_with_config(&full_example());
    let found = || {
        let problems = Config::load(&file, &[]).err().map(|error| error.problems).unwrap_or_default();
        problems.into_iter().map(|problem| problem.key).collect::<Vec<_>>()
    };
    let swap = |name: &str, with: &str| {
        let saved = std::fs::read(dir.path().join(name)).unwrap();
        std::fs::copy(dir.path().join(with), dir.path().join(name)).unwrap();
        let keys = found();
        std::fs::write(dir.path().join(name), saved).unwrap();
        keys
    };
    assert_eq!(found(), Vec::<String>::new());
    assert_eq!(swap("api.key", "raft.key"), ["api.tls_key"], "another certificate's key");
    assert_eq!(swap("ca.pem", "api.pem"), ["raft.tls_cert"], "another authority");
    assert_eq!(swap("raft.pem", "cluster/replica-2/raft.pem"), ["raft.tls_key"]);
    std::fs::copy(dir.path().join("cluster/replica-2/raft.key"), dir.path().join("other.key")).unwrap();
    let other = ["raft.tls_cert=cluster/replica-2/raft.pem".to_owned(), "raft.tls_key=other.key".to_owned()];
    let error = Config::load(&file, &other).unwrap_err();
    assert!(error.to_string().contains("not issued for replica 1"), "{error}");
    write(dir.path(), "alice.cert", "no certificate");
    write(dir.path(), "alice.macaroon", "");
    assert_eq!(found(), ["front_nodes[0].endpoints[0].tls_cert", "front_nodes[0].macaroon"]);
}

#[test]
fn an_even_voter_count_expiring_certificate_or_world_readable_macaroon_causes_a_warning() {
    let text = full_example().replace("3 = \"127.0.0.1:7403\"\n", "");
    let (dir, file) = dir_with_config(&text);
    let open = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(dir.path().join("alice.macaroon"), open).unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap();
    let soon = std::time::SystemTime::now() + std::time::Duration::from_secs(86_400 * 41 / 2);
    params.not_after = soon.into();
    let key = rcgen::KeyPair::generate().unwrap();
    write(dir.path(), "alice.cert", &params.self_signed(&key).unwrap().pem());
    let examined = Config::examine(&file, &[]).unwrap();
    let warnings: Vec<_> = examined.warnings.iter().map(ToString::to_string).collect();
    assert_eq!(examined.problems, []);
    for part in ["even number of voters", "expires in 20 days", "alice.macaroon is accessible to all users"] {
        assert!(warnings.iter().any(|warning| warning.contains(part)), "{part} is not in {warnings:#?}");
    }
}

#[test]
fn an_invalid_log_filter_is_refused() {
    let wrong = problems(&EXAMPLE.replace("filter = \"info,", "filter = \"loud=very,"), &[]);
    assert_eq!((wrong.len(), wrong[0].key.as_str()), (1, "log.filter"), "{wrong:?}");
    assert!(wrong[0].wrong.contains("loud=very"), "{wrong:?}");
}

#[test]
fn a_path_with_a_tilde_is_refused_unless_the_literal_directory_exists() {
    let wrong = problems(EXAMPLE, &["raft.data_dir=~/data", "api.tls_cert=~/api.pem"]);
    assert_eq!(keys_of(&wrong), ["raft.data_dir", "api.tls_cert"], "{wrong:?}");
    assert!(wrong.iter().all(|problem| problem.remedy.contains("write the full path")), "{wrong:?}");
    let dir = dir_with_files();
    std::fs::create_dir_all(dir.path().join("~/data")).unwrap();
    let file = write(dir.path(), "muxd.toml", EXAMPLE);
    let examined = Config::examine(&file, &["raft.data_dir=~/data".to_owned()]).unwrap();
    assert!(examined.problems.is_empty(), "a replica that runs there goes on: {:?}", examined.problems);
    assert_eq!(examined.warnings[0].key, "raft.data_dir");
}

#[test]
fn malformed_lnd_addresses_are_refused() {
    for address in ["host;10009", "10009", "10.0.0.300:10009", "10.0.0:10009", "host..x:10009"] {
        let wrong = problems(&full_example().replace("alice.example:10019", address), &[]);
        assert_eq!(keys_of(&wrong), ["front_nodes[0].endpoints[0].address"], "{address}: {wrong:?}");
    }
}

#[test]
fn values_that_earlier_versions_accepted_are_only_warnings_for_an_existing_replica() {
    let text = full_example().replace("\"alice\"", "\"alice\\n\"").replace("alice.example", "10.0.0.300");
    let (dir, file) = dir_with_config(&text);
    let odd = ["front_nodes[0].alias", "front_nodes[0].endpoints[0].address"];
    assert_eq!(keys_of(&Config::examine(&file, &[]).unwrap().problems), odd);
    std::fs::create_dir_all(dir.path().join("data")).unwrap();
    let examined = Config::examine(&file, &[]).unwrap();
    assert_eq!(keys_of(&examined.problems), [""; 0]);
    let warned = keys_of(&examined.warnings);
    assert!(odd.iter().all(|key| warned.contains(key)), "{warned:?}");
}

#[test]
fn excessive_front_node_fees_cause_a_warning() {
    let dir = dir_with_files();
    let dear = full_example()
        .replace("fee_base_msat = 0", "fee_base_msat = 4000000000")
        .replace("fee_ppm = 0", "fee_ppm = 2000000");
    let examined = Config::examine(&write(dir.path(), "muxd.toml", &dear), &[]).unwrap();
    let warned =
        |key: &str| examined.warnings.iter().any(|warning| warning.key == format!("front_nodes[0].{key}"));
    assert!(examined.problems.is_empty() && warned("fee_base_msat") && warned("fee_ppm"));
}

#[test]
fn a_log_filter_word_that_is_neither_a_level_nor_a_module_causes_a_warning() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    let examined = Config::examine(&file, &["log.filter=loud".to_owned()]).unwrap();
    assert_eq!((examined.problems.len(), keys_of(&examined.warnings)), (0, vec!["log.filter"]));
}

#[test]
fn a_wildcard_listener_shows_the_metrics_only_to_this_machine_and_to_allowed_networks() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    for (listen, expected) in [("[::]:9101", [true, true, false]), ("10.0.0.1:9101", [true; 3])] {
        let settings = [format!("metrics.listen={listen}"), r#"metrics.allow=["10.1.0.0/16"]"#.to_owned()];
        let metrics = Config::examine(&file, &settings).unwrap().config.metrics;
        let clients = ["::ffff:127.0.0.1", "::ffff:10.1.2.3", "10.2.0.1"];
        assert_eq!(clients.map(|client| metrics.admits(client.parse().unwrap())), expected);
    }
}

#[test]
fn a_disabled_or_late_force_close_is_accepted_with_a_warning() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    for (setting, text) in [
        ("links.rescue=false", "hold invoices are unprotected"),
        ("links.rescue_margin_blocks=4", "4 is ignored"),
    ] {
        let examined = Config::examine(&file, &[setting.to_owned()]).unwrap();
        assert_eq!((examined.problems.len(), examined.warnings.len()), (0, 1), "{setting}");
        assert!(format!("{:?}", examined.warnings).contains(text), "{:?}", examined.warnings);
    }
}

#[test]
fn link_timing_settings_out_of_range_are_refused() {
    for (key, wrong) in [
        ("links.quorum_lost_after_ms", "0"),
        ("links.quorum_lost_after_ms", "1199"),
        ("links.quorum_lost_after_ms", "86400000"),
        ("links.degraded_after_ms", "0"),
        ("links.degraded_after_ms", "86400000"),
        ("links.rescue_margin_blocks", "0"),
        ("links.rescue_margin_blocks", "65"),
        ("raft.election_max_ms", "86400000"),
    ] {
        let found = problems(EXAMPLE, &[&format!("{key}={wrong}")]);
        assert!(found.iter().any(|problem| problem.key == key), "{key} = {wrong}: {found:?}");
        assert!(found.iter().all(|problem| problem.remedy.contains("use ")), "{found:?}");
    }
    assert_eq!(problems(EXAMPLE, &["links.quorum_lost_after_ms=1200"]), []);
    let long = problems(&full_example(), &["invoices.min_final_cltv=1008"]);
    assert_eq!(long, [], "as long as it can be");
    let long = full_example().replace("cltv_delta = 80", "cltv_delta = 2000");
    assert_eq!(problems(&long, &[])[0].key, "front_nodes[0].cltv_delta");
}

#[test]
fn quoted_numbers_and_booleans_are_accepted() {
    let quoted = full_example()
        .replace("replica_id = 1", "replica_id = \"1\"")
        .replace("join = false", "join = \"No\"")
        .replace("rescue = true", "rescue = \"True\"")
        .replace("sample_ratio = 0.01", "sample_ratio = \"0.01\"")
        .replace("cltv_delta = 80", "cltv_delta = \"80\"");
    assert_eq!(problems(&quoted, &[]), []);
    for (text, expected) in [
        ("replica_id = \"one\"", "a whole number"),
        ("join = \"never\"", "true or false"),
        ("min_final_cltv = 70000", "a whole number up to 65535"),
        ("hints = true", "a whole number"),
    ] {
        let key = text.split(' ').next().unwrap();
        let line = EXAMPLE.lines().find(|line| line.starts_with(key)).unwrap();
        let wrong = problems(&EXAMPLE.replace(line, text), &[]);
        assert!(wrong.len() == 1 && wrong[0].wrong.ends_with(expected), "{wrong:?}");
    }
}

#[test]
fn a_pem_key_on_one_line_is_accepted_and_a_damaged_one_is_not_quoted_in_the_error() {
    let (dir, file) = dir_with_config(EXAMPLE);
    let key = std::fs::read_to_string(dir.path().join("api.key")).unwrap();
    write(dir.path(), "api.key", &key.replace('\n', " "));
    Config::load(&file, &[]).unwrap();
    let cut = key.replace("-----END PRIVATE KEY", "").replace('\n', "");
    write(dir.path(), "api.key", &cut);
    let error = Config::load(&file, &[]).unwrap_err();
    let found = (error.problems.len(), error.problems[0].key.as_str());
    assert_eq!(found, (1, "api.tls_key"));
    assert!(error.problems[0].wrong.len() < dir.path().as_os_str().len() + 80, "{error}");
}

#[test]
fn a_wildcard_member_address_causes_a_warning_and_an_invalid_otlp_endpoint_is_refused() {
    let (_dir, file) = dir_with_config(&EXAMPLE.replace("2 = \"127.0.0.1", "2 = \"0.0.0.0"));
    let examined = Config::examine(&file, &[]).unwrap();
    assert_eq!(
        (examined.problems.len(), keys_of(&examined.warnings)),
        (0, vec!["cluster.initial_members.2"])
    );
    for endpoint in ["collector:4317", "http://collector:4318/v1/traces", "http://collector"] {
        let wrong = problems(EXAMPLE, &[&format!("telemetry.otlp.endpoint={endpoint:?}")]);
        assert!(wrong[0].remedy.contains("http://host:4317"), "{wrong:?}");
    }
}

#[test]
fn an_invalid_listen_address_is_reported_only_once() {
    let dir = dir_with_files();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let free = ["raft", "api"].map(|section| format!("{section}.listen='127.0.0.1:0'"));
    let overrides = [&free[..], &["metrics.listen=':9101'".to_owned()]].concat();
    let file = write(dir.path(), "muxd.toml", EXAMPLE);
    let mut examined = Config::examine(&file, &overrides).unwrap();
    examined.config.metrics.listen = taken.local_addr().unwrap();
    examined.examine_machine(true);
    assert_eq!(examined.problems.len(), 1, "{:?}", examined.problems);
}

#[test]
fn an_initial_member_with_cluster_join_set_is_refused() {
    let wrong = problems(EXAMPLE, &["cluster.join=true"]);
    assert_eq!((wrong.len(), wrong[0].key.as_str()), (1, "cluster.join"), "{wrong:?}");
    let joins = EXAMPLE.replace("1 = \"127.0.0.1:7401\"\n", "");
    assert_eq!(problems(&joins, &["cluster.join=true"]), []);
}

#[test]
fn a_data_directory_of_another_cluster_name_or_network_is_refused() {
    let (dir, file) = dir_with_config(EXAMPLE);
    let found = |overrides: &[&str]| {
        let free = ["raft", "api", "metrics"].map(|section| format!("{section}.listen='127.0.0.1:0'"));
        let overrides: Vec<_> = free.into_iter().chain(overrides.iter().map(ToString::to_string)).collect();
        let mut examined = Config::examine(&file, &overrides).unwrap();
        examined.examine_machine(true);
        examined.problems
    };
    assert_eq!(found(&[]), [], "it is new");
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    DataDirOwner::of(&Config::load(&file, &[]).unwrap()).note(&data).unwrap();
    assert_eq!(found(&[]), []);
    let wrong = found(&["cluster.name=shop"]);
    assert_eq!((wrong.len(), wrong[0].key.as_str()), (1, "cluster.name"), "{wrong:?}");
    assert!(wrong[0].wrong.contains("\"shop\"") && wrong[0].wrong.contains("\"mux\""), "{wrong:?}");
    assert_eq!(found(&["cluster.network=mainnet"])[0].key, "cluster.network");
}

#[test]
fn unusable_listen_addresses_and_an_unusable_data_directory_are_reported() {
    let (_dir, file) = dir_with_config(EXAMPLE);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let overrides = [
        format!("raft.listen='{taken}'"),
        "api.listen='192.0.2.1:1'".to_owned(),
        "metrics.listen='192.0.2.1:1'".to_owned(),
        "raft.data_dir='muxd.toml/data'".to_owned(),
    ];
    let mut examined = Config::examine(&file, &overrides).unwrap();
    examined.examine_machine(true);
    assert_eq!(
        keys_of(&examined.problems),
        ["raft.data_dir", "raft.listen", "api.listen", "metrics.listen"],
        "{:?}",
        examined.problems
    );
}

#[test]
fn a_cors_origin_is_refused_unless_it_has_the_form_that_browsers_send() {
    let with = |origins: &str| problems(EXAMPLE, &[&format!("api.rest_cors={origins}")]);
    assert!(with(r#"["*", "https://shop.example", "http://localhost:3000"]"#).is_empty());
    for wrong in ["shop.example", "https://shop.example/", "https://Shop.example", "https://"] {
        let problems = with(&format!("[{wrong:?}]"));
        assert_eq!(problems[0].key, "api.rest_cors[0]", "{problems:?}");
    }
}
