//! `muxcli app`, and the commands for root keys and indexes.

use super::SingleReplica;
use crate::foreign_invoice::foreign_invoice;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::{Value, json};
use std::fs;

const BUDGET: &str = "--per-payment 1000sat --per-day 5000sat";

impl SingleReplica {
    /// Runs a command as an administrator, and returns its JSON output without the warnings that follow it.
    #[track_caller]
    fn local_json(&self, arguments: &str) -> Value {
        let outcome = self.local(&format!("{arguments} --json"));
        outcome.is(0, "{");
        serde_json::Deserializer::from_str(&outcome.text).into_iter::<Value>().next().unwrap().unwrap()
    }
}

#[test]
fn an_application_is_added_rotated_removed_and_added_again() {
    let (replica, _) = SingleReplica::with_budget_admin();
    let added = replica.local_json("app add shop --host mux.example --root-key-id 7 --print-macaroon");
    let (id, saved) = (added["id"].as_str().unwrap(), fs::read(replica.path("shop.macaroon")).unwrap());
    let uri = added["lndconnect"].as_str().unwrap();
    assert!(uri.starts_with("lndconnect://mux.example:10009?cert=MII"), "{uri}");
    assert!(uri.ends_with(&format!("&macaroon={}", BASE64_URL_SAFE_NO_PAD.encode(&saved))), "{uri}");
    assert_eq!(added["certificate"], fs::read_to_string(replica.path("api.pem")).unwrap());
    assert_eq!(replica.mode("shop.macaroon"), 0o600);
    for (arguments, code, part) in [
        ("app add shop", 1, "shop.macaroon already exists"),
        ("app add shop --no-file", 1, "application shop exists"),
        ("app add ../desk", 2, "characters from a to z"),
        ("app add deadbeef", 1, "looks like an id"),
        ("app add desk --root-key-id 1000001", 1, "in use"),
        ("app add desk --open-invoices 0", 2, "unlimited"),
        ("app rotate shop --dir nowhere", 1, "not a directory"),
        ("app remove shop", 2, "--yes"),
        ("app set shop", 2, "nothing to change"),
        (&format!("app add shop --id {id} --root-key-id 7 --no-file"), 0, "BEGIN CERTIFICATE"),
        ("app set shop --open-invoices 5 --grant baking,sign-message", 0, "baking, sign-message"),
        ("app set shop --deny baking", 0, "at most 5"),
    ] {
        replica.local(arguments).is(code, part);
    }
    assert_eq!(fs::read(replica.path("shop.macaroon")).unwrap(), saved);
    assert!(!replica.path("desk.macaroon").exists());
    let shown = replica.local_json("app show shop");
    assert_eq!((&shown["root_key_ids"], &shown["privileges"]), (&json!([7]), &json!(["sign-message"])));
    assert_eq!(replica.local_json("app list"), json!({ "applications": [shown] }));

    replica.local("app rotate shop --keep-old --root-key-id 8").is(0, "muxcli macaroon revoke 7");
    replica.remote("shop.macaroon", "app list").is(0, id);
    let piped = replica.local("app rotate shop --root-key-id 9");
    piped.is(0, "shop-9.macaroon");
    assert!(!piped.text.contains("lndconnect"), "{piped:?}");
    assert_eq!(replica.local_json("app rotate shop --keep-old")["macaroon"], Value::Null);
    assert_eq!(replica.mode("replica-1/data"), 0o700);
    replica.remote("shop-8.macaroon", "app list").is(1, "revoked");
    replica.remote("shop-9.macaroon", "app list").is(0, id);
    replica.local("app remove shop --yes").is(0, &format!("--id {id}"));
    replica.remote("shop-9.macaroon", "app list").is(1, "revoked");
    replica.local("app list").is(0, "No applications");
    let again = replica.local_json(&format!("app add store --id {id}"));
    assert_eq!(again["created_at_ms"], added["created_at_ms"]);
}

#[test]
fn an_administrator_cannot_obtain_a_macaroon_that_pays() {
    let (replica, _) = SingleReplica::with_budget_admin();
    replica.remote("admin.macaroon", &format!("app add desk {BUDGET}")).is(1, "muxd bake-budget-admin");
    replica.as_budget_admin(&format!("app add desk {BUDGET} --grant webhooks")).is(1, "cannot grant");
    replica.as_budget_admin(&format!("app add desk {BUDGET} --root-key-id 7")).is(0, "desk.macaroon");
    replica.remote("admin.macaroon", "app rotate desk").is(1, "muxd bake-budget-admin");
    replica.local("app rotate desk --receive-only --root-key-id 7").is(0, "desk-7.macaroon");
    // With --config, muxcli has the seed.
    replica.local("app rotate desk --keep-old --root-key-id 6").is(0, "desk-6.macaroon");

    replica.local("app add shop").is(0, "shop.macaroon");
    replica.remote("admin.macaroon", &format!("app set shop {BUDGET}")).is(1, "muxd bake-budget-admin");
    replica.as_budget_admin("app set shop --per-day 1sat").is(2, "needs both");
    replica.as_budget_admin(&format!("app set shop {BUDGET}")).is(0, "app rotate shop --keep-old");
    replica.as_budget_admin("app rotate shop --keep-old --root-key-id 8").is(0, "shop-8.macaroon");
    for (number, macaroon, part) in [
        (1, "desk.macaroon", "sending is off on this replica"),
        (2, "shop-8.macaroon", "sending is off on this replica"),
        (3, "desk-7.macaroon", "this credential has no budget"),
        (4, "shop.macaroon", "this credential has no budget"),
        (5, "desk-6.macaroon", "sending is off on this replica"),
    ] {
        replica.remote(macaroon, &format!("pay {} --yes", foreign_invoice(number, Some(1_000)))).is(1, part);
    }
    assert_eq!(replica.json("app set shop --fee-ppm 5")["budget"]["day_max_msat"], 5_000_000);
    assert_eq!(replica.json("app set shop --no-budget")["budget"], Value::Null);
}

#[test]
fn config_changes_an_applications_budget_and_no_text_shows_its_key_as_a_root_key() {
    let (replica, _) = SingleReplica::with_budget_admin();
    replica.local("app add shop --root-key-id 7").is(0, "shop.macaroon");
    replica.local(&format!("app set shop {BUDGET}")).is(0, "app rotate shop --keep-old");
    let shown = replica.local_json("app set shop --per-day 9000sat");
    assert_eq!((&shown["root_key_ids"], &shown["budget"]["day_max_msat"]), (&json!([7]), &json!(9_000_000)));
    let key = shown["budget"]["root_key_id"].as_u64().unwrap().to_string();
    for arguments in ["app show shop", "budget list", "macaroon list"] {
        let outcome = replica.local(arguments);
        outcome.is(0, "shop");
        assert!(!outcome.text.contains(&key), "{outcome:?}");
    }
    assert_eq!(replica.local_json("app set shop --no-budget")["budget"], Value::Null);
}

#[test]
fn root_keys_are_described_and_a_mistyped_revocation_warns() {
    let (replica, _) = SingleReplica::with_budget_admin();
    replica.local("bakemacaroon invoice info:read --name till --root-key-id 7 --save-to till").is(0, "saved");
    replica.local("app add shop --root-key-id 8").is(0, "shop.macaroon");
    replica.local("macaroon list").is(0, "invoice info:read\n");
    let list = replica.local_json("macaroon list");
    assert_eq!(list["root_key_ids"], json!([0, 7, 8, 1_000_001, 1_000_002, 1_000_003]));
    let keys = &list["root_keys"];
    assert_eq!(
        json!([keys[1]["name"], keys[2]["application"], keys[3]["name"]]),
        json!(["till", "shop", "lnd-admin.macaroon"])
    );
    assert!(keys[1]["created_at_ms"].as_u64() > Some(0));
    replica.local("macaroon revoke 77").is(0, "never seen root key 77");
    assert_eq!(
        replica.local("macaroon revoke 7").text,
        "revoked root key 7 and all macaroons signed with it\n"
    );
}

#[test]
fn save_to_names_the_file_of_an_applications_macaroon_and_never_overwrites_one() {
    let (replica, _) = SingleReplica::with_budget_admin();
    for (arguments, code, part) in [
        ("app add shop --save-to first", 0, "/first"),
        ("app add desk --save-to first", 1, "first already exists"),
        ("app rotate shop --save-to first", 1, "first already exists"),
        ("app add desk --save-to second --dir replica-1", 2, "cannot be used with"),
        ("app add desk --save-to second --no-file", 2, "cannot be used with"),
        ("app show desk", 1, "desk"),
    ] {
        replica.local(arguments).is(code, part);
    }
    assert!(!replica.path("shop.macaroon").exists());
    assert_eq!(replica.mode("first"), 0o600);
    replica.remote("first", "app list").is(0, "shop");
    replica.local("app rotate shop --save-to second").is(0, "/second");
    replica.remote("second", "app list").is(0, "shop");
}

#[test]
fn raise_indexes_never_lowers_an_index() {
    let (replica, _) = SingleReplica::with_budget_admin();
    replica.local("cluster raise-indexes --add-index 900 --settle-index 800").is(0, "900");
    replica.local("cluster raise-indexes --add-index 1000000000001").is(1, "at most");
    let last = replica.local_json("cluster raise-indexes --add-index 5 --payment-index 700");
    assert_eq!(last, json!({ "add_index": 900, "settle_index": 800, "payment_index": 700 }));
}
