//! Runs `nemesis` on loopback for under a minute. Checks that it injects faults, that payments continue, and that it
//! detects falsified observations.

use serde_json::Value;
use std::process::Command;

/// Runs the nemesis without the programs that create network namespaces. Returns its exit code, its output and the JSON
/// on its last line.
fn nemesis(arguments: &[&str]) -> (Option<i32>, String, Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nemesis"));
    let output = command.env("PATH", "/nonexistent").arg("--json").args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    println!("{text}\n{errors}");
    let last = text.lines().last().unwrap_or_default();
    let report = serde_json::from_str(last).unwrap_or_else(|error| panic!("{error}: {last}"));
    (output.status.code(), text, report)
}

fn count(value: &Value, path: &str) -> u64 {
    value.pointer(path).and_then(Value::as_u64).unwrap_or_else(|| panic!("{path} in {value:#}"))
}

#[test]
#[ignore = "takes a minute; the CI stage `faults` runs it"]
fn a_short_run_injects_faults_during_payments_and_reports_a_result() {
    const KINDS: [&str; 6] = ["kill", "pause", "minority-leader", "half-open", "lnd-restart", "block"];
    let kinds = KINDS.join(",");
    // Three rounds: auto-settle, settlement by an application, and isolated faults.
    let arguments =
        ["--minutes", "0.9", "--round", "18", "--seed", "11", "--kinds", &kinds, "--all-at-once", "0"];
    let (code, text, report) = nemesis(&arguments);
    assert_eq!(code, Some(0), "{:#}", report["violations"]);
    assert_eq!(report["violations"], Value::Array(Vec::new()));
    assert!(text.contains("ATTENTION: NO ZONES"), "a run on loopback must print a warning");
    assert_eq!(report["zones"], false);
    let why = report["no_zones_because"].as_str().unwrap();
    assert!(why.contains("cannot start unshare (util-linux)") && text.contains(why), "{why}");
    assert_eq!(count(&report, "/seed"), 11);
    for kind in KINDS {
        assert!(
            count(&report, &format!("/faults_by_kind/{kind}")) > 0,
            "{kind}: {}",
            report["faults_by_kind"]
        );
    }
    assert_eq!(report["counts"], true);
    let waits = report["failover"].as_object().unwrap();
    // The fault kind that a wait is attributed to depends on the machine: more faults overlap on a slow one.
    assert!(waits.values().any(|times| count(times, "/max_ms") > 0), "{waits:?}");
    assert_eq!(count(&report, "/heal/count"), 3, "one recovery per round");
    for what in ["/payments/settled", "/invoices", "/calls", "/events", "/webhooks/told"] {
        assert!(count(&report, what) > 0, "{what}");
    }
    assert_eq!(count(&report, "/payments/undecided") + count(&report, "/payments/partial"), 0);
}

#[test]
fn a_falsified_history_ledger_event_stream_or_webhook_is_found_and_the_evidence_is_kept() {
    let doctor = "history,ledger,events,webhooks";
    let arguments = ["--minutes", "0.08", "--seed", "12", "--kinds", "block", "--doctor", doctor];
    let (code, text, report) = nemesis(&[&arguments[..], &["--network", "loopback"]].concat());
    assert_eq!(code, Some(1));
    let violations = report["violations"].as_array().unwrap();
    let rules: Vec<_> = violations.iter().map(|violation| violation["rule"].as_str().unwrap()).collect();
    for rule in ["not_linearizable", "events", "received_unpaid", "webhook"] {
        assert!(rules.contains(&rule), "{rule} in {rules:?}");
    }
    // Each falsification causes one violation plus its consequences, and nothing else fails.
    for rule in ["not_linearizable", "webhook"] {
        assert_eq!(rules.iter().filter(|one| **one == rule).count(), 1, "{rules:?}");
    }
    assert!(text.contains("does not fit"), "the history must be printed in a readable form");
    assert!(text.contains("Seed 12. To reproduce: cargo run --release --bin nemesis -- --minutes 0.08"));
    let dir = std::path::PathBuf::from(report["dir"].as_str().unwrap());
    for file in ["verdict.json", "histories.txt", "payments.json", "logs/replica-1.log"] {
        assert!(dir.join(file).exists(), "{file}");
    }
    std::fs::remove_dir_all(dir).unwrap();
}
