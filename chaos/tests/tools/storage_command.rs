//! A short run of `storage`. Power cuts need root, loop devices, mkfs.ext4 and python3.

use serde_json::Value;
use std::process::Command;

#[test]
#[ignore = "needs root and loop devices; run by `.ci/run storage`"]
fn acknowledged_writes_survive_power_cuts() {
    let output = Command::new(env!("CARGO_BIN_EXE_storage"))
        .args(["--rounds", "21", "--seed", "1", "--json"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}", output.status);
    let report: Value = serde_json::from_str(said.lines().last().unwrap()).unwrap();
    assert_eq!(report["violations"].as_array().unwrap().len(), 0);
    let rounds = |kind: &str| report["rounds"][kind].as_u64().unwrap();
    assert_eq!((rounds("power-at-point"), rounds("damage")), (11, 4));
    for kind in ["power-at-random", "kill-at-point", "kill-at-random", "full", "broken", "short"] {
        assert!(rounds(kind) > 0, "{kind}");
    }
    assert_eq!(report["short"], 1, "one short write must have occurred");
    assert!(said.contains("To reproduce: cargo run --release --bin storage -- --rounds 21 --seed"), "{said}");
    assert!(report["found"].as_u64().unwrap() > 100, "{report}");
    // Corrupting an unused byte is harmless, but at least one corruption must be detected.
    let (refused, unharmed) = (report["refused"].as_u64().unwrap(), report["unharmed"].as_u64().unwrap());
    assert!(refused >= 1 && refused + unharmed >= 4, "{report}");
    assert!(said.contains("only a smoke test"), "{said}");
}
