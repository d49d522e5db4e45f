//! Tests that short runs of `simulate` find no violations, are deterministic, and report how to reproduce a failure.

use std::process::{Command, Output};
use std::sync::LazyLock;

/// The output of seed 3, which two tests use as their reference.
static SEED_3: LazyLock<String> =
    LazyLock::new(|| simulate(&["--seeds", "1", "--seed", "3", "--seconds", "4"]).1);

fn simulate(args: &[&str]) -> (Output, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_simulate")).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output, text)
}

fn trace_of(text: &str) -> &str {
    text.lines().find(|line| line.starts_with("trace ")).unwrap()
}

#[test]
#[ignore = "takes a minute; the CI stage `faults` runs it"]
fn a_short_run_passes_and_is_deterministic() {
    let (output, text) = simulate(&["--seeds", "4", "--seconds", "8", "--twice", "--json"]);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("4 seeds of 8 s with faults, 0 failed"), "{text}");
    let report: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!(
        (&report["seeds"], &report["failed"], &report["seed"]),
        (&4.into(), &0.into(), &1.into()),
        "{report:#}"
    );
    assert_eq!(report["counts"], false, "so few seeds must not count as a full test: {report:#}");
    assert!(report["simulated_ms"].as_u64().unwrap() >= 32_000 && report["faults"].is_object(), "{report:#}");
    assert!(
        report["run"]["command"].as_str().unwrap().ends_with("--seeds 4 --seconds 8 --twice --json"),
        "{report:#}"
    );
}

#[test]
fn a_seed_gives_the_same_trace_in_another_process_with_a_column_for_each_host() {
    let (output, text) = simulate(&["--seeds", "1", "--seed", "2", "--seconds", "4", "--trace"]);
    assert!(output.status.success(), "{text}");
    assert_eq!(trace_of(&text), trace_of(&simulate(&["--seeds", "1", "--seed", "2", "--seconds", "4"]).1));
    assert_ne!(trace_of(&text), trace_of(&SEED_3), "another seed must give another trace");
    for name in ["| world", "| replica 1", "| replica 2", "| replica 3", "| alice", "| bob", "| payers"] {
        assert!(text.contains(name), "{name}: {text}");
    }
    assert!(text.contains("leads, term"), "{text}");
    // Each LND node's events appear in its own column.
    let table: Vec<&str> = text.lines().take_while(|line| !line.starts_with("trace ")).collect();
    let place = |text: &str| table.iter().find_map(|line| line.find(text));
    let alice = place("| alice").unwrap();
    assert!(
        table.iter().any(|line| line.get(alice..).is_some_and(|cell| cell.starts_with("| starts"))),
        "{text}"
    );
    assert!(table.iter().any(|line| line.contains("| HTLC ")), "{text}");
}

/// This seed restores the oldest backup, and then the newest.
#[test]
fn a_cluster_that_loses_all_replicas_recovers_its_payments() {
    let (output, text) = simulate(&["--disaster", "--seeds", "1", "--seed", "8", "--seconds", "10"]);
    assert!(output.status.success(), "{text}");
    let recovered = text.lines().find(|line| line.ends_with("a restore recovered a payment from a journal"));
    assert!(!recovered.unwrap().contains("NEVER"), "{text}");
}

/// In seed 34, a subscriber reads an internal payment that `lnd_settled_at_decision` has numbered before it is final. In seed 35,
/// an outside HTLC arrives for a hold invoice that holds an internal payment, and the restore has no replay.
#[test]
#[ignore = "takes a minute; the CI stage `faults` runs it"]
fn a_short_run_with_internal_payments_survives_a_restore() {
    let (output, text) =
        simulate(&["--disaster", "--internal", "--seeds", "2", "--seed", "34", "--seconds", "20"]);
    assert!(output.status.success(), "{text}");
}

#[test]
fn a_failed_seed_is_reported_with_its_trace_and_a_command_to_reproduce_it() {
    let dir = tempfile::TempDir::new().unwrap();
    let traces = dir.path().to_str().unwrap();
    let arguments = ["--seeds", "1", "--seed", "3", "--seconds", "4", "--traces", traces, "--doctor"];
    let (output, text) = simulate(&arguments);
    assert_eq!(output.status.code(), Some(1), "{text}");
    let kept = dir.path().join("simulate-3.trace");
    for line in [
        "seed 3 FAILED".to_owned(),
        "  failure forced by --doctor".to_owned(),
        format!("  trace saved to {}", kept.display()),
        "  to reproduce: cargo run --release --bin simulate -- --seeds 1 --seed 3 --seconds 4 --trace"
            .to_owned(),
        "1 seeds of 4 s with faults, 1 failed".to_owned(),
    ] {
        assert!(text.lines().any(|printed| printed == line), "{line}: {text}");
    }
    let trace = std::fs::read_to_string(kept).unwrap();
    assert!(
        trace.contains("| replica 1") && trace.contains("| alice") && trace.contains("starts"),
        "{trace}"
    );
    assert!(SEED_3.contains("1 seeds of 4 s with faults, 0 failed"), "without --doctor: {}", *SEED_3);
}
