//! The budget admin macaroon, budgets and the payment commands, on a replica without paying nodes.

use super::{CONFIG, SingleReplica};
use crate::foreign_invoice::foreign_invoice;
use crate::process_support::{Process, until};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

const ADD: &str = "budget add shop --per-payment 1000sat --per-day 5000sat --save-to shop.macaroon";

impl SingleReplica {
    /// Starts a replica, and bakes `budget-admin.macaroon`. Also returns that macaroon's root key id.
    pub(super) fn with_budget_admin() -> (Self, String) {
        let mut replica = Self::new();
        let baked = replica.bake_budget_admin("--save-to budget-admin.macaroon");
        baked.is(0, "muxcli macaroon revoke");
        replica.restart();
        until("raising the feature level", || {
            let probe = replica.local("status --json");
            let status: Value = serde_json::from_str(&probe.text).unwrap_or_default();
            status["feature_level"].as_u64() >= Some(12)
        });
        (replica, baked.text.split_whitespace().last().unwrap().to_owned())
    }

    fn bake_budget_admin(&self, arguments: &str) -> super::Outcome {
        self.run(&format!("muxd bake-budget-admin --config {CONFIG} {arguments}"))
    }

    pub(super) fn as_budget_admin(&self, arguments: &str) -> super::Outcome {
        self.remote("budget-admin.macaroon", arguments)
    }

    #[track_caller]
    pub(super) fn json(&self, arguments: &str) -> Value {
        let outcome = self.as_budget_admin(&format!("{arguments} --json"));
        serde_json::from_str(&outcome.text).unwrap_or_else(|_| panic!("{outcome:?}"))
    }

    pub(super) fn mode(&self, file: &str) -> u32 {
        fs::metadata(self.path(file)).unwrap().permissions().mode() & 0o777
    }
}

#[test]
fn only_the_budget_admin_macaroon_grants_budgets_and_it_can_be_revoked() {
    let (replica, root_key) = SingleReplica::with_budget_admin();
    assert_eq!(replica.mode("budget-admin.macaroon"), 0o600);
    let saved = fs::read(replica.path("budget-admin.macaroon")).unwrap();
    for (arguments, part) in [
        ("--save-to budget-admin.macaroon", "already exists"),
        ("--save-to nowhere/b", "nowhere is not a directory"),
        ("--save-to b --root-key-id 0", "could not revoke this one alone"),
        ("--save-to b --root-key-id 1000001", "could not revoke this one alone"),
    ] {
        replica.bake_budget_admin(arguments).is(64, part);
    }
    assert_eq!(fs::read(replica.path("budget-admin.macaroon")).unwrap(), saved);

    // No credential that `muxd init` wrote can grant a budget.
    let names = fs::read_dir(replica.path("")).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.retain(|name| name.ends_with(".macaroon") && name != "budget-admin.macaroon");
    assert!(names.len() >= 3, "{names:?}");
    for name in names {
        replica.remote(&name, ADD).is(1, "muxd bake-budget-admin");
    }
    replica.local(ADD).is(1, "muxd bake-budget-admin");

    replica.bake_budget_admin("--save-to old.macaroon --valid-for 0 --root-key-id 7").is(0, "revoke 7");
    replica.remote("old.macaroon", ADD).is(1, "expired");
    replica.local(&format!("macaroon revoke {root_key}")).is(0, "revoked");
    replica.as_budget_admin(ADD).is(1, "revoked");
    assert!(!replica.path("shop.macaroon").exists());
}

#[test]
fn a_budget_is_added_changed_and_revoked() {
    let (replica, _) = SingleReplica::with_budget_admin();
    replica.local("budget list").is(0, "No budgets");
    let added = replica.json(ADD);
    let id = added["root_key_id"].as_u64().unwrap();
    assert_eq!((replica.mode("shop.macaroon"), &added["file"]), (0o600, &json!("shop.macaroon")));
    replica.as_budget_admin("budget set shop --per-day 0.001btc --name store").is(0, "100,000 sat");
    let expected = json!({
        "name": "store", "root_key_id": id, "payment_max_msat": 1_000_000, "day_max_msat": 100_000_000,
        "fee_base_msat": 10_000, "fee_ppm": 10_000, "spent_msat": 0, "reserved_msat": 0, "left_msat": 100_000_000,
        "revoked": false,
    });
    assert_eq!(replica.json("budget list"), json!({ "budgets": [expected] }));
    for (arguments, code, part) in [
        (ADD, 1, "shop.macaroon already exists"),
        ("budget add store --per-payment 1sat --per-day 1sat --save-to b", 1, "another budget is called"),
        ("budget add other --per-payment 1sat --per-day 1sat --save-to nowhere/b", 1, "is not a directory"),
        ("budget add other --per-payment 1 --per-day 1sat --save-to b", 2, "unit"),
        ("budget set store", 2, "--per-day"),
        ("budget set store --fee-ppm 2000000", 2, "at most 1000000"),
        ("budget set shop --fee-ppm 1", 1, "there is no budget \"shop\""),
        ("budget set store --per-payment 1btc", 0, "warning: --per-payment is above --per-day"),
        (&format!("budget bake {id} --save-to second.macaroon"), 0, &format!("muxcli macaroon revoke {id}")),
    ] {
        replica.as_budget_admin(arguments).is(code, part);
    }
    assert_eq!(replica.json("budget list")["budgets"].as_array().unwrap().len(), 1);
    replica.remote("second.macaroon", "budget set store --per-day 1btc").is(1, "muxd bake-budget-admin");

    replica.as_budget_admin(&format!("macaroon revoke {id}")).is(0, "revoked");
    replica.local("budget list").is(0, "revoked");
    replica.as_budget_admin("budget bake store --save-to third.macaroon").is(1, "or it is revoked");
    replica
        .remote("second.macaroon", &format!("pay {} --yes", foreign_invoice(1, Some(1_000))))
        .is(1, "revoked");
}

#[test]
fn failed_payments_are_explained_listed_and_watched() {
    let (mut replica, _) = SingleReplica::with_budget_admin();
    replica.as_budget_admin(ADD).is(0, "saved");
    replica.local("payment list").is(0, "No payments.");
    let (small, large, open) =
        (foreign_invoice(1, Some(500_000)), foreign_invoice(2, Some(2_000_000)), foreign_invoice(3, None));
    for macaroon in ["lnd-admin.macaroon", "invoice.macaroon", "budget-admin.macaroon"] {
        replica.remote(macaroon, &format!("pay {small} --yes")).is(1, "this credential has no budget");
    }
    for (arguments, code, part) in [
        ("lnbc1 --yes".to_owned(), 2, "payment request"),
        (small.clone(), 2, "pass --yes"),
        (format!("{open} --yes"), 2, "the invoice has no amount"),
        (format!("{small} --amount 1sat --yes"), 2, "the invoice is for 500 sat"),
        (format!("{large} --yes"), 1, "at most 1000000 msat per payment"),
        (format!("{small} --yes"), 1, "sending is off on this replica"),
        (format!("{open} --amount 7sat --yes"), 1, "sending is off on this replica"),
    ] {
        replica.remote("shop.macaroon", &format!("pay {arguments}")).is(code, part);
    }

    let shown = replica.local(&format!("payment show {small}"));
    shown.is(0, "coffee\\x1b[2J");
    shown.is(0, "sending is off on this replica");
    replica.local(&format!("payment show {}", "00".repeat(32))).is(1, "no outgoing payment");
    replica.local("payment list --state in-flight").is(0, "No payments.");
    let newest = replica.json("payment list --state failed --limit 1");
    assert_eq!(newest["payments"][0]["amount_msat"], 7_000);
    let rest = replica.json(&format!("payment list --before {}", newest["next_before_index"]));
    let amounts: Vec<_> =
        rest["payments"].as_array().unwrap().iter().map(|one| &one["amount_msat"]).collect();
    assert_eq!((json!(amounts), &rest["next_before_index"]), (json!([500_000, 2_000_000]), &json!(0)));
    replica.local("payment status").is(0, "off: run `muxd setup --sending`");
    assert_eq!(replica.json("payment status")["failed"], 3);

    let mut watch = Command::new(env!("CARGO_BIN_EXE_muxcli"));
    watch.args(["payment", "watch", "--after", "2", "--json", "--config"]).arg(replica.path(CONFIG));
    let _watch = Process(watch.stdout(fs::File::create(replica.path("events")).unwrap()).spawn().unwrap());
    let file = replica.path("events");
    let events = || fs::read_to_string(&file).unwrap();
    until("the earlier events", || events().matches('\n').count() == 4);
    replica.restart();
    replica.remote("shop.macaroon", &format!("pay {small} --yes")).is(1, "the payment failed");
    until("the events after the restart", || events().matches('\n').count() == 6);
    for (line, sequence) in events().lines().zip(3..) {
        let event: Value = serde_json::from_str(line).unwrap();
        let state = if sequence % 2 == 1 { "in-flight" } else { "failed" };
        assert_eq!((&event["sequence"], &event["payment"]["state"]), (&json!(sequence), &json!(state)));
    }
}

#[test]
fn a_restore_requires_a_reconciliation_only_if_the_cluster_could_send() {
    let (mut replica, _) = SingleReplica::with_budget_admin();
    replica.local("backup save before").is(0, "verified");
    replica.as_budget_admin(ADD).is(0, "saved");
    replica.local("backup save after").is(0, "verified");
    replica.process = None;
    let restore = |backup: &str| {
        let settings = format!("--set cluster.name=new --set raft.data_dir={backup}-data");
        let outcome =
            replica.run(&format!("muxd restore --new-cluster --config {CONFIG} {settings} {backup}"));
        outcome.is(0, "restored entry");
        outcome.text
    };
    assert!(!restore("before").contains("reconcile"));
    let text = restore("after");
    assert!(text.contains("restore finish --backup FILE --former-replicas-stopped"), "{text}");
    let definitions = crate::commands_support::CliDefinitions::new();
    for command in crate::commands_support::printed(text.split("Sending is off").last().unwrap()) {
        assert_eq!(definitions.check(&command), Ok(()));
    }
}
