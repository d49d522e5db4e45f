//! `muxcli keys`: the rotation of the credential key.

use super::{CONFIG, SingleReplica};
use crate::foreign_invoice::foreign_invoice;
use crate::process_support::{Process, until};
use std::fs;
use std::net::TcpListener;

impl SingleReplica {
    fn copy(&self, from: &str, to: &str) {
        fs::copy(self.path(from), self.path(to)).unwrap();
    }

    fn wait_readiness(&self, code: u16) {
        until("changing the readiness", || self.page("/readyz").starts_with(&format!("HTTP/1.1 {code}")));
    }

    #[track_caller]
    fn refuses(&self, macaroon: &str) {
        self.remote(macaroon, "app list").is(1, "rotation of its credential key");
    }
}

fn is_file_outdated(replica: &SingleReplica) -> bool {
    replica.local("doctor").text.contains("no recovery file has been written since")
}

/// Rotates to key `number`. The name of each credential's file ends with the number of its key.
fn rotate(replica: &SingleReplica, number: u8, old_secret: &str) {
    let [old, new] =
        [number - 1, number].map(|key| ["admin", "budget", "desk"].map(|name| format!("{name}-{key}")));
    for _ in 0..2 {
        replica.run("muxcli keys rotate").is(0, &format!("Credential key {number} is in force"));
    }
    replica.local("status").is(0, "muxcli keys finish");

    replica.copy("admin.macaroon", &new[0]);
    replica.run(&format!("muxd bake-budget-admin --config {CONFIG} --save-to {}", new[1])).is(0, "saved");
    let renew = format!("app rotate desk --keep-old --save-to {}", new[2]);
    replica.remote(&old[1], &renew).is(1, "previous credential key");
    replica.remote(&new[1], &renew).is(0, &new[2]);
    replica.remote(&old[0], "webhook secret 1").is(1, "previous credential key");
    let new_secret = replica.local("webhook secret 1").text;
    assert!(new_secret.starts_with("whsec_") && new_secret != old_secret);
    for macaroon in old.iter().chain(&new) {
        replica.remote(macaroon, "app list").is(0, "desk");
    }

    let finished = replica.run("muxcli keys finish");
    finished.is(0, "the admin token (");
    finished.is(0, "of application desk (");
    assert!(is_file_outdated(replica), "only a file for the offline copy ends the reminder");
    let copies = format!("muxcli keys finish --recovery-file {number}.toml --backup {number}.backup");
    replica.run(&copies).is(0, "are refused");
    assert!(!is_file_outdated(replica));
    replica.run(&copies).is(1, "exists");
    replica
        .run(&format!("muxd restore --recovery-file {number}.toml --dry-run {number}.backup"))
        .is(0, "stay invalid");
    for (old, new) in old.iter().zip(&new) {
        replica.refuses(old);
        replica.remote(new, "app list").is(0, "desk");
    }
    assert!(!replica.local("status").text.contains("keys finish"));
    replica.local("webhook secret 1").is(0, &new_secret);
    // Only a macaroon with a budget gets this far.
    let pay = format!("pay {} --yes", foreign_invoice(number, Some(1_000)));
    replica.remote(&new[2], &pay).is(1, "sending is off on this replica");
}

#[test]
fn each_rotation_replaces_all_credentials_and_keeps_applications_budgets_and_signed_settings() {
    let (mut replica, _) = SingleReplica::with_budget_admin();
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let add_webhook = format!("webhook add http://{}/", receiver.local_addr().unwrap());
    replica.local("settings --webhooks-allow 127.0.0.1").is(0, "127.0.0.1");
    replica.local(&add_webhook).is(0, "whsec_");
    replica
        .as_budget_admin("app add desk --per-payment 1000sat --per-day 5000sat --save-to desk-0")
        .is(0, "desk-0");
    replica.copy("admin.macaroon", "admin-0");
    replica.copy("budget-admin.macaroon", "budget-0");

    replica.run("muxcli keys finish").is(1, "no rotation has begun");
    for number in [1, 2] {
        let stored = fs::read(replica.path("credential-keys")).ok();
        let old_secret = replica.local("webhook secret 1").text;
        for flag in ["--replace-keys", "--clients-updated"] {
            replica.run("muxcli keys rotate").is(1, flag);
            assert!(fs::read(replica.path("credential-keys")).ok() == stored, "a refusal changed the keys");
            // `keys rotate` can take the second step itself.
            let command =
                if (number, flag) == (2, "--clients-updated") { "keys rotate" } else { "certificates renew" };
            replica.run(&format!("muxcli {command} {flag}")).is(0, "muxd recovery-file");
        }
        rotate(&replica, number, &old_secret);
    }

    let file: toml::Table = fs::read_to_string(replica.path("credential-keys")).unwrap().parse().unwrap();
    let secret = file["secret"].as_str().unwrap();
    replica.local("backup save backup").is(0, "verified");
    let has_secret = |name: &str| {
        let bytes = fs::read(replica.path(name)).unwrap();
        hex::encode(&bytes).contains(secret) || String::from_utf8_lossy(&bytes).contains(secret)
    };
    assert_eq!(["recovery.toml", "backup", "log"].map(has_secret), [true, false, false]);
    assert_eq!(
        ["credential-keys", "replica-1/data/credential-keys"].map(|name| replica.mode(name)),
        [0o600; 2]
    );

    replica.restart();
    replica.refuses("admin-0");
    replica.remote("admin-2", &format!("{add_webhook}second")).is(0, "whsec_");
}

#[test]
fn no_earlier_backup_or_recovery_file_revives_the_old_credentials() {
    let (mut replica, _) = SingleReplica::with_budget_admin();
    replica.run("muxd recovery-file --dir . --save-to old.toml").is(0, "old.toml");
    replica.copy("admin.macaroon", "old.macaroon");
    replica.local("restore finish").is(1, "does not come from a restore");
    replica.local("backup save before").is(0, "verified");
    replica.run("muxcli keys rotate --keep-tls-keys").is(0, "are still valid");
    replica.local("backup save during").is(0, "verified");
    replica.run("muxcli keys finish").is(0, "are refused");
    replica.process = None;

    // A replica on its own machine has the key only in its data directory.
    fs::remove_file(replica.path("replica-1/credential-keys")).unwrap();
    replica.run(&format!("muxd restore --config {CONFIG} --dry-run during")).is(0, "stay invalid");
    replica.run("muxd restore --recovery-file old.toml --dry-run during").is(3, "lacks credential key 1");
    replica.run("muxd restore --recovery-file old.toml --dir new during").is(0, "lacks credential key 1");
    let process = Process::replica(&replica.path(&format!("new/{CONFIG}")), &replica.path("log"));
    replica.wait_readiness(200);
    for macaroon in ["old.macaroon", "admin.macaroon"] {
        replica.remote(macaroon, "app list").is(1, "");
    }
    replica.remote("new/admin.macaroon", "app list").is(0, "No applications");
    replica.remote("new/admin.macaroon", "restore finish --backup first").is(0, "Undetermined HTLCs: 0");
    replica.local("backup inspect first").is(0, "mux-r");
    drop(process);
    for backup in ["before", "during"] {
        let restore = format!("muxd restore --recovery-file recovery.toml --dir from-{backup} {backup}");
        replica.run(&restore).is(0, "stay invalid");
        let config = replica.path(&format!("from-{backup}/{CONFIG}"));
        let _process = Process::replica(&config, &replica.path("log"));
        replica.wait_readiness(200);
        replica.refuses("old.macaroon");
        for macaroon in ["admin.macaroon".to_owned(), format!("from-{backup}/admin.macaroon")] {
            replica.remote(&macaroon, "app list").is(0, "No applications");
        }
    }
}

/// This is the procedure with the operator's own CA, or with cert-manager.
#[test]
fn without_the_ca_key_a_copied_file_delivers_the_key_and_its_loss_fails_closed() {
    let (replica, _) = SingleReplica::with_budget_admin();
    fs::create_dir(replica.path("own")).unwrap();
    replica.copy("replica-1/seed", "own/seed");
    let keys = |command: &str| {
        replica.run(&format!("muxcli --rpc {} --tls-cert api.pem keys {command} --dir own", replica.api))
    };
    let reload = || replica.process.as_ref().unwrap().signal("HUP");

    keys("rotate --keep-tls-keys").is(1, "so it is not in force");
    keys("finish").is(1, "no rotation has begun");
    let first = fs::read(replica.path("own/credential-keys")).unwrap();
    replica.copy("own/credential-keys", "replica-1/credential-keys");
    reload();
    until("putting the key in force", || keys("rotate").code == Some(0));
    assert_eq!(fs::read(replica.path("own/credential-keys")).unwrap(), first);
    keys("finish").is(0, "are refused");
    replica.refuses("admin.macaroon");

    fs::remove_file(replica.path("replica-1/credential-keys")).unwrap();
    reload();
    replica.wait_readiness(503);
    replica.local("doctor").is(4, "muxcli keys deliver");
    replica.remote("admin.macaroon", "status").is(4, "muxcli keys deliver");
    keys("deliver").is(4, "next to the seed file");
    replica.copy("own/credential-keys", "replica-1/credential-keys");
    reload();
    replica.wait_readiness(200);
    replica.remote("own/admin.macaroon", "app list").is(0, "No applications");
}
