//! Runs `bench --quick` and checks the structure of its report, not the speed.

use serde_json::Value;
use std::process::Command;

fn bench(arguments: &[&str]) -> Value {
    let output = Command::new(env!("CARGO_BIN_EXE_bench")).args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{errors}");
    serde_json::from_str(text.lines().last().unwrap()).unwrap()
}

fn count(value: &Value, name: &str) -> u64 {
    value[name].as_u64().unwrap_or_else(|| panic!("{name} in {value}"))
}

/// Asserts that the sample count matches and that the percentiles are ascending and positive.
fn assert_quantiles(value: &Value, samples: u64) {
    assert_eq!(count(value, "count"), samples, "{value}");
    let names = ["p50_ms", "p90_ms", "p95_ms", "p99_ms", "max_ms"];
    let all: Vec<f64> = names.iter().map(|name| value[*name].as_f64().unwrap()).collect();
    assert!(all.is_sorted() && all[0] > 0.0, "{value}");
}

/// Asserts that every payment settled.
fn assert_saturation(value: &Value, parts: u64) {
    let counts = &value["counts"];
    let payments = count(counts, "payments");
    assert!(payments > 0);
    assert_eq!(count(counts, "settled"), payments, "{value}");
    assert_eq!(count(counts, "failed"), 0, "{value}");
    assert_eq!(count(counts, "htlcs"), payments * parts);
    assert_eq!(count(counts, "htlcs_settled"), payments * parts);
    let by_node: Vec<_> =
        counts["htlcs_by_node"].as_array().unwrap().iter().map(|n| n.as_u64().unwrap()).collect();
    assert_eq!(by_node.iter().sum::<u64>(), payments * parts);
    assert!(by_node[0].abs_diff(by_node[1]) <= 1, "the front nodes take turns: {by_node:?}");
    assert!(value["payments_per_s"].as_f64().unwrap() > 0.0);
    assert_quantiles(&value["offered_to_settled"], payments);
    assert_quantiles(&value["locked_to_settled"], payments);
    let processes: Vec<_> = value["cpu"].as_array().unwrap().iter().map(|cpu| &cpu["process"]).collect();
    assert_eq!(processes, ["replica-1", "replica-2", "replica-3", "lnd-alice", "lnd-bob", "bench"]);
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn latency_and_throughput_are_reported_and_the_received_amounts_match() {
    let report = bench(&["latency", "--quick", "--json"]);
    assert_quantiles(&report["machine"]["fsync"], 300);
    for name in ["cpu", "kernel", "file_system", "rustc", "version", "commit"] {
        assert!(!report["machine"][name].as_str().unwrap().is_empty(), "{name}");
    }
    assert_eq!(report["quick"], true);
    assert!(!report["settings"].as_array().unwrap().is_empty());
    let latency = &report["latency"];
    assert_quantiles(&latency["owner_is_leader"], 50);
    assert_quantiles(&latency["owner_is_follower"], 50);
    assert_eq!((count(latency, "settled"), count(latency, "failed")), (100, 0));
    assert!(report.get("throughput").is_none(), "the throughput benchmark was not requested");

    let report = bench(&["throughput", "--quick", "--json"]);
    let throughput = &report["throughput"];
    assert_saturation(&throughput["single"], 1);
    assert_saturation(&throughput["four_parts"], 4);
    assert_eq!(count(throughput, "received_msat"), count(throughput, "expected_msat"));
    for (creation, kind) in throughput["invoices"].as_array().unwrap().iter().zip(["stored", "stateless"]) {
        assert_eq!(creation["kind"], kind);
        assert_quantiles(&creation["answered"], count(creation, "made"));
    }
}

fn assert_catch_up(catch_up: &Value) {
    for figure in ["voter_s", "payments_per_s", "paying_s", "p99_ms", "disk_bytes", "resident_bytes"] {
        assert!(catch_up[figure].as_f64().unwrap() > 0.0, "{catch_up}");
    }
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn a_replica_rejoins_automatically_after_a_disk_loss() {
    let report = bench(&["lost-disk", "--quick", "--json"]);
    assert_eq!(count(&report["lost_disk"], "invoices"), 500);
    assert_catch_up(&report["lost_disk"]["came_back"]);
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn an_idle_cluster_is_measured_by_replica() {
    let report = bench(&["idle", "--quick", "--json"]);
    let idle = &report["idle"];
    assert_eq!((count(idle, "seconds"), count(idle, "front_nodes")), (1, 3));
    let replicas = idle["replicas"].as_array().unwrap();
    assert_eq!(replicas.iter().filter(|replica| replica["leads"] == true).count(), 1, "{idle}");
    assert!(replicas.len() == 3 && replicas.iter().all(|replica| count(replica, "resident_bytes") > 1 << 20));
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn every_kind_of_failover_is_measured_once() {
    let report = bench(&["failover", "--quick", "--json"]);
    let kinds = report["failover"].as_array().unwrap();
    // Losing the leader affects both front nodes. Losing a link owner affects only that owner's node.
    let expected = [
        ("kill-leader", 2),
        ("kill-owner", 1),
        ("kill-both", 1),
        ("stop-leader", 2),
        ("stop-owner", 1),
        ("stop-both", 1),
    ];
    for (kind, (name, samples)) in kinds.iter().zip(expected) {
        assert_eq!(kind["kind"], name);
        assert_eq!(count(kind, "times"), 1);
        assert_quantiles(&kind["answered"], samples);
        assert_eq!(kind["samples_ms"].as_array().unwrap().len() as u64, samples);
    }
    assert_eq!(kinds.len(), expected.len());
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn the_history_benchmark_reports_resource_usage_restarts_and_matching_amounts() {
    let report = bench(&["history", "--quick", "--json"]);
    let history = &report["history"];
    assert_eq!(count(history, "invoices"), 500);
    assert_saturation(&history["empty"], 1);
    assert_saturation(&history["full"], 1);
    assert_eq!(count(history, "received_msat"), count(history, "expected_msat"));
    let replicas = history["replicas"].as_array().unwrap();
    assert_eq!(replicas.len(), 3);
    for replica in replicas {
        assert!(count(replica, "resident_bytes") > 1 << 20 && count(replica, "disk_bytes") > 0, "{replica}");
    }
    let restarts = history["restarts"].as_array().unwrap();
    assert_eq!(
        restarts.len(),
        8,
        "each replica, including the added one, restarts after SIGTERM and after SIGKILL"
    );
    assert_catch_up(&history["catch_up"]);
    assert!(restarts.iter().all(|restart| restart["ready_s"].as_f64().unwrap() > 0.0));
    assert_eq!(history["growth"].as_array().unwrap().last().unwrap()["invoices"], 500);
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn all_clients_are_served_and_idle_connections_are_closed() {
    let report = bench(&["clients", "--quick", "--json"]);
    let clients = &report["clients"];
    assert_quantiles(&clients["others_before"], 100);
    assert_quantiles(&clients["others_with"], 100);
    assert_eq!(count(clients, "burst_served"), count(clients, "burst"), "{clients}");
    assert_eq!(count(clients, "silent_closed"), count(clients, "silent"), "{clients}");
    assert_eq!(clients["next_call"], Value::Null, "the next call must succeed");
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn open_invoices_are_measured_and_none_is_lost() {
    let report = bench(&["open", "--quick", "--json"]);
    let open = &report["open"];
    assert_eq!(count(open, "invoices"), 500);
    for figures in [&open["empty"], &open["full"]] {
        assert_quantiles(&figures["answered"], count(figures, "made"));
    }
    for calls in [&open["calls"], &open["pages"]] {
        assert_quantiles(calls, count(calls, "count"));
    }
    assert_eq!(open["growth"].as_array().unwrap().last().unwrap()["invoices"], 500);
    assert_eq!(
        (open["replicas"].as_array().unwrap().len(), open["restarts"].as_array().unwrap().len()),
        (3, 6)
    );
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn the_firewall_is_timed_with_every_kind_of_decision() {
    let report = bench(&["firewall", "--quick", "--json"]);
    let firewall = &report["firewall"];
    assert_eq!(count(firewall, "peers"), 2_000);
    let decisions = |mode: &str| ["forwarded", "queued", "refused"].map(|name| count(&firewall[mode], name));
    assert!(decisions("enforcing").iter().all(|decided| *decided > 500), "{firewall}");
    assert_eq!(decisions("observing"), [15_000, 0, 0]);
    for calls in [&firewall["enforcing"], &firewall["observing"]] {
        assert_eq!(count(&calls["decision"], "count"), 15_000);
        assert!(count(calls, "pending") > 2_000, "{calls}");
        for call in ["decision", "resolution", "queue_check", "reconciliation"] {
            let times = ["p50_us", "p99_us", "max_us"].map(|name| calls[call][name].as_f64().unwrap());
            assert!(times.is_sorted() && times[2] > 0.0, "{call} in {calls}");
        }
    }
    let memory = firewall["memory"].as_array().unwrap();
    assert_eq!(
        memory.iter().map(|sample| count(sample, "forwards")).collect::<Vec<_>>(),
        [0, 10_000, 20_000]
    );
    assert!(memory.iter().all(|sample| count(sample, "resident_bytes") > 1 << 20));
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn hint_rules_are_compared_on_the_same_payments_in_every_run() {
    let hints = &bench(&["hints", "--quick", "--json"])["hints"];
    assert_eq!(hints, &bench(&["hints", "--quick", "--json"])["hints"]);
    let scenarios = hints["scenarios"].as_array().unwrap();
    assert_eq!(scenarios.len(), 8);
    for scenario in scenarios {
        assert!(count(scenario, "payments") == 5 && count(&scenario["new"], "paid") > 0, "{scenario}");
    }
    for scenario in &scenarios[..4] {
        assert_eq!(scenario["new"], scenario["all"], "three hints name all three nodes");
    }
    let by_amount = hints["amounts"].as_array().unwrap().iter().map(|range| count(range, "payments"));
    assert_eq!(by_amount.sum::<u64>(), 20, "each payment without a lost node is in one range");
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn the_comparison_has_a_point_and_a_label_for_every_load() {
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("plot.svg");
    let report = bench(&["compare", "--quick", "--json", "--plot", plot.to_str().unwrap()]);
    let median = &report["compare"][0]["median"];
    assert!(median["invoices_per_s"].as_f64() > Some(0.0) && median["stateless_per_s"].as_f64() > Some(0.0));
    for calls in ["add_invoice", "sparse_add_invoice"] {
        let [p50, p99] = ["p50", "p99"].map(|rank| median[format!("{calls}_{rank}_ms")].as_f64().unwrap());
        assert!(0.0 < p50 && p50 <= p99, "{calls} in {median}");
    }
    let (loads, svg) = (median["loads"].as_array().unwrap(), std::fs::read_to_string(plot).unwrap());
    assert_eq!(Vec::from_iter(loads.iter().map(|load| count(load, "in_flight"))), [1, 4, 16, 64, 256]);
    assert!(svg.contains("cluster, p99") && svg.contains("\n256\n"), "{svg}");
}

#[test]
fn a_server_that_exits_is_reported_with_its_log() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_bench")).args(["compare", "--server", "ls"]).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("the server exited") && errors.contains("ls: "), "{errors}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn a_payment_across_zones_takes_at_least_its_round_trips() {
    let zones = &bench(&["zones", "--quick", "--json"])["zones"][0];
    assert_quantiles(&zones["owner_is_leader"], 10);
    assert!(zones["owner_is_leader"]["p50_ms"].as_f64() >= Some(30.0), "{zones}");
    assert!(zones["owner_is_follower"]["p50_ms"].as_f64() >= Some(60.0), "{zones}");
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn payments_continue_next_to_busy_threads() {
    let stability = &bench(&["stability", "--quick", "--json"])["stability"];
    assert!(count(&stability["settled"], "count") > 0 && count(stability, "failed") == 0, "{stability}");
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn an_applications_reads_are_timed_and_the_export_has_every_row() {
    let results = &bench(&["applications", "--quick", "--json"])["applications"];
    for read in ["first_page", "resumed_by_settle_index", "resumed_by_add_index", "resumed_events"] {
        assert_quantiles(&results[read], 21);
    }
    let export = &results["export"];
    assert_eq!(count(export, "rows"), count(results, "invoices") + 100);
    assert!(count(export, "progress_lines") > 0 && count(export, "muxcli_bytes") > 0, "{export}");
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn invoice_requests_are_timed_and_payments_settle_during_floods() {
    let results = &bench(&["offers", "--quick", "--json"])["offers"];
    assert_quantiles(&results["request"], 10);
    for at in 0..3 {
        let flood = &results["floods"][at];
        assert_quantiles(&flood["htlc"], 20);
        assert_quantiles(&flood["add_invoice"], 20);
        assert_eq!(flood["junk_per_s"].as_f64().unwrap() > 0.0, at > 0, "{flood}");
    }
}

#[test]
fn real_lnd_names_a_missing_program_and_exits_with_code_3() {
    let (empty, program) = (tempfile::tempdir().unwrap(), env!("CARGO_BIN_EXE_bench"));
    for (lnd, expected) in [
        (None, "lnd is not on the PATH: set MUX_TEST_LND_0_22"),
        (Some(empty.path().join("lnd")), "is not a file: set MUX_TEST_LND_0_22"),
        (Some(program.into()), "btcd is not on the PATH"),
    ] {
        let mut command = Command::new(program);
        command.args(["real-lnd", "--quick"]).env("PATH", empty.path()).env_remove("MUX_TEST_LND_0_22");
        let output = command.envs(lnd.map(|path| ("MUX_TEST_LND_0_22", path))).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{errors}");
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn separate_cores_are_refused_without_taskset_or_with_one_cpu() {
    let (empty, program) = (tempfile::tempdir().unwrap(), env!("CARGO_BIN_EXE_bench"));
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let allowed = status.split_once("Cpus_allowed_list:").unwrap().1.trim_start();
    let first_cpu = allowed.split(['-', ',', '\n']).next().unwrap();
    let (mut without_taskset, mut with_one_cpu) = (Command::new(program), Command::new("taskset"));
    without_taskset.env("PATH", empty.path());
    with_one_cpu.args(["--cpu-list", first_cpu, program]);
    for (mut command, code, expected) in
        [(without_taskset, 3, "taskset is not on the PATH"), (with_one_cpu, 1, "needs two CPUs")]
    {
        let output = command.args(["real-lnd", "--quick", "--separate-cores"]).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{errors}");
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
#[ignore = "saturates the CPU; run by `.ci/run bench`"]
fn every_feature_is_timed_at_two_sizes() {
    let features = &bench(&["features", "--quick", "--json"])["features"];
    let names = |size: &str| {
        Vec::from_iter(features[size]["figures"].as_array().unwrap().iter().map(|one| one["name"].clone()))
    };
    assert!(names("large").starts_with(&names("small")));
    assert!(names("large").len() > 100 && names("large").contains(&"adding a replica".into()));
    assert!(count(&features["small"], "invoices") < count(&features["large"], "invoices"));
}
