//! Recovery files that are outdated or damaged.

use super::{CONFIG, SingleReplica};
use std::fs;

#[test]
fn a_file_from_before_replaced_keys_is_reported_until_a_new_one_is_written() {
    let mut replica = SingleReplica::new();
    replica.restart();
    replica.run("muxd recovery-file --dir . --save-to old.toml").is(0, "old.toml");
    replica.run("muxcli certificates renew --replace-keys").is(0, "muxd recovery-file");
    replica.run("muxcli certificates renew --clients-updated").is(0, "muxd recovery-file");
    assert!(replica.local("doctor").text.contains("MuxRecoveryFileOutdated"));
    replica.local("backup save backup").is(0, "verified");
    let warning = "from before the TLS keys were replaced";
    replica.run("muxd restore --recovery-file old.toml --dry-run backup").is(3, warning);
    replica.run("muxd restore --recovery-file old.toml --dir restored backup").is(0, warning);

    replica.run("muxd recovery-file --dir . --save-to new.toml").is(0, "new.toml");
    assert!(!replica.local("doctor").text.contains("MuxRecoveryFileOutdated"));
    replica.run("muxd restore --recovery-file new.toml --dry-run backup").is(0, "Dry run");
}

#[test]
fn a_new_credential_key_is_reported_until_a_recovery_file_has_it() {
    let mut replica = SingleReplica::new();
    replica.restart();
    replica.run("muxcli keys rotate --keep-tls-keys").is(0, "is in force");
    replica.run("muxcli keys finish").is(0, "are refused");
    let doctor = || replica.run(&format!("muxcli --config {CONFIG} --macaroon admin.macaroon doctor")).text;
    assert!(doctor().contains("MuxRecoveryFileOutdated"), "{}", doctor());
    replica.run("muxd recovery-file --dir . --save-to new.toml").is(0, "new.toml");
    assert!(!doctor().contains("MuxRecoveryFileOutdated"));
}

#[test]
fn a_damaged_ca_key_is_refused_on_writing_and_on_reading_and_a_utf_16_key_is_understood() {
    let mut replica = SingleReplica::new();
    replica.restart();
    replica.local("backup save backup").is(0, "verified");
    let key = fs::read_to_string(replica.path("ca.key")).unwrap();
    fs::write(replica.path("ca.key"), &key[..key.len() / 2]).unwrap();
    replica
        .run("muxd recovery-file --dir . --save-to new.toml")
        .is(64, "ca.key: it is not a whole private key");
    let wide: Vec<u8> =
        "\u{feff}".encode_utf16().chain(key.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    fs::write(replica.path("ca.key"), wide).unwrap();
    replica.run("muxd recovery-file --dir . --save-to new.toml").is(0, "new.toml");

    let (file, line) = (fs::read_to_string(replica.path("new.toml")).unwrap(), key.lines().nth(1).unwrap());
    fs::write(replica.path("damaged.toml"), file.replace(line, &line[1..])).unwrap();
    let number = file.lines().position(|line| line.starts_with("ca_key")).unwrap() + 1;
    let restore =
        |name: &str| replica.run(&format!("muxd restore --recovery-file {name} --dir restored backup"));
    restore("damaged.toml").is(64, &format!("`ca_key`, which begins in line {number}"));
    restore("new.toml --raft-address moved.example:7401").is(0, "restored");
    assert!(replica.path("restored/ca.key").exists());

    // The clock of the restore's machine may be days ahead.
    let pem = fs::read(replica.path("restored").join(CONFIG).with_file_name("raft.pem")).unwrap();
    let pem = x509_parser::pem::parse_x509_pem(&pem).unwrap().1;
    assert_eq!(pem.parse_x509().unwrap().validity().not_before.timestamp(), 0);
}
