//! Encrypted backups and receipts.

#![expect(deprecated, reason = "backups are encrypted to X25519 keys")]

use super::{CONFIG, SingleReplica};
use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;
use std::fs;

/// Writes an identity file as `age-keygen` does, and returns its recipient.
fn keygen(replica: &SingleReplica, file: &str) -> String {
    let identity = Identity::generate();
    let text = format!("# public key: {}\n{}\n", identity.to_public(), identity.to_string().expose_secret());
    fs::write(replica.path(file), text).unwrap();
    identity.to_public().to_string()
}

/// Copies a file and flips a bit near its end.
fn damage(replica: &SingleReplica, file: &str) {
    let mut bytes = fs::read(replica.path(file)).unwrap();
    *bytes.iter_mut().nth_back(20).unwrap() ^= 1;
    fs::write(replica.path("damaged"), bytes).unwrap();
}

#[test]
fn an_encrypted_backup_is_inspected_and_restored_with_a_recipients_identity() {
    let mut replica = SingleReplica::new();
    replica.use_seed_command();
    replica.restart();
    let [first, second, _] = ["first.key", "second.key", "other.key"].map(|file| keygen(&replica, file));
    let secret = fs::read_to_string(replica.path("first.key")).unwrap().lines().last().unwrap().to_owned();
    for (arguments, code) in [(format!("save b --recipient {secret}"), 2), ("save b --recipient=".into(), 2)]
    {
        let refused = replica.local(&format!("backup {arguments}"));
        refused.is(code, "pass the public key");
        assert!(!refused.text.contains(&secret) && !replica.path("b").exists());
    }
    // A key works in upper and in lower case.
    let second = second.to_uppercase();
    fs::write(replica.path("lower.key"), secret.to_lowercase()).unwrap();
    replica
        .run(&format!("MUXCLI_BACKUP_RECIPIENTS={first},{second} muxcli --config {CONFIG} backup save b"))
        .is(0, "verified");
    assert!(fs::read(replica.path("b")).unwrap().starts_with(b"age-encryption.org/v1"));

    damage(&replica, "b");
    let foreign = age::encrypt(&first.parse::<age::x25519::Recipient>().unwrap(), &vec![7; 2 << 20]).unwrap();
    fs::write(replica.path("foreign"), foreign).unwrap();
    for (arguments, code, part) in [
        ("b --identity first.key", 0, "verified"),
        ("b --identity lower.key", 0, "verified"),
        ("b", 1, "b is encrypted: pass --identity"),
        ("b --identity other.key", 1, "is not encrypted to a key in other.key"),
        ("b --identity api.pem", 1, "age-keygen"),
        (&format!("b --identity {secret}"), 1, "not the key itself"),
        ("damaged --identity first.key", 1, "cannot decrypt damaged"),
        ("foreign --identity first.key", 1, "foreign is not a complete, valid backup"),
    ] {
        replica.run(&format!("muxcli backup inspect {arguments}")).is(code, part);
    }

    replica.process = None;
    let restore = format!(
        "muxd restore --new-cluster --config {CONFIG} --set cluster.name=new --set raft.data_dir=new"
    );
    replica.run(&format!("{restore} b")).is(64, "b is encrypted: pass --identity");
    replica.run(&format!("{restore} foreign --identity first.key")).is(64, "foreign is not a complete");
    replica.run(&format!("MUXD_BACKUP_IDENTITY=second.key {restore} b")).is(0, "restored entry");

    let (pipe, key) = (replica.path("pipe"), std::fs::read(replica.path("first.key")).unwrap());
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::thread::spawn(|| std::fs::write(pipe, key));
    replica.run(&format!("muxd restore b --dry-run --config {CONFIG} --identity pipe")).is(0, "Dry run");
}

#[test]
fn with_a_receipt_the_timestamps_advance_only_once_the_stored_copy_is_verified() {
    for is_encrypted in [false, true] {
        let mut replica = SingleReplica::new();
        replica.restart();
        // The first command sets the log time. It is refused until the new replica has raised the feature level.
        super::until("the zone is set", || replica.local("settings --zone 1=a").code == Some(0));
        let advanced = || {
            let page = replica.page("/metrics");
            ["last", "stored"]
                .map(|which| !page.contains(&format!("\nmux_backup_{which}_timestamp_seconds 0\n")))
        };
        let job = |arguments: &str| {
            replica.run(&format!("MUXCLI_BACKUP_RECEIPT=r muxcli --config {CONFIG} backup {arguments}"))
        };
        let flag =
            if is_encrypted { format!(" --recipient {}", keygen(&replica, "key")) } else { String::new() };
        job(&format!("save b{flag}")).is(0, "verified");
        job("save newer --receipt ./b").is(1, "is not a receipt");
        damage(&replica, "b");
        job("inspect damaged").is(1, "does not match the receipt");
        job("inspect b --receipt api.pem").is(1, "is not a receipt");
        assert_eq!(advanced(), [false, false]);
        job("inspect b").is(0, if is_encrypted { "matches the receipt" } else { "verified" });
        assert_eq!(advanced(), [true, true]);

        // A receipt from before 0.8.0 has only the checksum and the size.
        let new: serde_json::Value = serde_json::from_slice(&fs::read(replica.path("r")).unwrap()).unwrap();
        assert!(new["log_time_ms"].as_u64() > Some(0), "{new}");
        let old = serde_json::json!({ "sha256": new["sha256"], "bytes": new["bytes"] });
        fs::write(replica.path("r"), old.to_string()).unwrap();
        job("inspect b").is(0, "bytes");
    }
}
