//! Creates an application's records, and remembers their values under the names that `cases.txt` uses.

use super::json_client::{JsonClient, bytes_of, text};
use crate::support::{SOON, TestCluster};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::{Msat, PaymentHash, Preimage};
use mux_testbed::cluster::until;
use mux_testbed::lndsim::payee::ForeignInvoice;
use mux_testbed::payer::{PaymentDefect, PaymentPlan};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use muxd_offers::offer::{self, OfferSpec};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const ADD_APPLICATION: &str = "mux.v1.ApplicationService/AddApplication";
pub(super) const ADD_INVOICE: &str = "mux.v1.InvoiceService/AddInvoice";
pub(super) const RECEIVED_MSAT: u64 = 400_000;
const SENT_MSAT: u64 = 100_000;

pub(super) struct Application {
    pub(super) client: JsonClient,
    /// The values that no other application may see.
    pub(super) private: BTreeMap<String, String>,
    /// The values that another application knows, or that are too short to recognize.
    pub(super) public: BTreeMap<String, String>,
}

impl Application {
    /// Adds an application. Its name is also its address and the description of its records.
    pub(super) async fn add(operator: &JsonClient, name: &str, privileges: &[&str]) -> Self {
        let request = json!({ "name": name, "privileges": privileges, "root_key_id": long_number() });
        let added = operator.call(ADD_APPLICATION, request).await;
        let client = operator.with_credential(&added);
        let mut this = Self { client, private: BTreeMap::new(), public: BTreeMap::new() };
        this.note("name", name);
        this.note("id", text(&added["application"]["id"]));
        this.note("root_key", text(&added["root_key_id"]));
        this.note("macaroon", text(&added["macaroon"]));
        this
    }

    fn note(&mut self, key: &str, value: &str) {
        assert!(value.len() >= 8, "{key} is too short to recognize: {value:?}");
        self.private.insert(key.to_owned(), value.to_owned());
    }

    fn note_bytes(&mut self, key: &str, value: &[u8]) {
        self.note(key, &BASE64_STANDARD.encode(value));
        self.note(&format!("{key}.hex"), &hex::encode(value));
    }

    pub(super) async fn add_invoice(&mut self, label: &str, mut request: Value) -> PaymentHash {
        request["amount_msat"] = json!(RECEIVED_MSAT);
        // All applications use their idempotency key with equal parameters.
        if request["idempotency_key"].is_null() {
            request["description"] = json!(self.private["name"]);
        }
        let added = self.client.call(ADD_INVOICE, request).await;
        let hash = bytes_of(&added["hash"]);
        self.note_bytes(&format!("{label}.hash"), &hash);
        self.note_bytes(&format!("{label}.secret"), &bytes_of(&added["payment_secret"]));
        self.note(&format!("{label}.request"), text(&added["payment_request"]));
        PaymentHash::try_from(hash.as_slice()).unwrap()
    }

    /// Adds an invoice, pays it, and waits until it has this state.
    pub(super) async fn receive(
        &mut self,
        world: &mut TestCluster,
        label: &str,
        request: Value,
        state: InvoiceState,
    ) {
        let hash = self.add_invoice(label, request).await;
        drop(world.begin(PaymentPlan::new(label, &self.private[&format!("{label}.request")], 1)));
        let invoice = world.wait_state(hash, state).await;
        self.note_bytes(&format!("{label}.set_id"), &invoice.set_id);
        if state == InvoiceState::Settled {
            self.note_bytes(&format!("{label}.preimage"), &invoice.preimage);
        }
    }

    /// Adds an address, a second root key, and a webhook whose receiver refuses every delivery.
    pub(super) async fn add_settings(&mut self, receiver_url: &str) {
        let name = self.private["name"].clone();
        self.client
            .call("mux.v1.AddressService/AddAddress", json!({ "name": name, "description": name }))
            .await;
        let key = long_number();
        let request = json!({ "root_key_id": key, "permissions": [{ "entity": "info", "action": "read" }] });
        self.client.call("lnrpc.Lightning/BakeMacaroon", request).await;
        self.note("spare_key", &key);
        let request = json!({ "url": format!("{receiver_url}{name}") });
        let added = self.client.call("mux.v1.WebhookService/AddWebhook", request).await;
        self.note("webhook.secret", text(&added["secret"]));
        self.note("webhook.failure", &format!("\"webhook_id\":{}", added["webhook"]["id"]));
        self.public.insert("webhook".into(), text(&added["webhook"]["id"]).into());
    }

    /// Adds invoices of every kind.
    pub(super) async fn add_invoices(&mut self, world: &mut TestCluster) {
        self.add_invoice("open", json!({ "idempotency_key": "order-17" })).await;
        self.add_invoice("unseen", json!({ "stateless": true })).await;
        let canceled = self.add_invoice("canceled", json!({})).await;
        world.cluster.replicas[0].client.cancel(canceled, "").await.unwrap();
        world
            .pay(
                PaymentPlan::new("late", &self.private["canceled.request"], 1)
                    .deviating(PaymentDefect::Canceled),
            )
            .await;
        self.receive(world, "paid", json!({}), InvoiceState::Settled).await;
        self.receive(world, "stateless", json!({ "stateless": true }), InvoiceState::Settled).await;
        self.hold(world, "held").await;
        let event = self.client.call("mux.v1.InvoiceService/SubscribeEvents", json!({})).await;
        self.public.insert("event".into(), text(&event["sequence"]).into());
    }

    /// Waits until the webhook has failed to deliver an event.
    pub(super) async fn wait_for_failed_delivery(&self) {
        let has_failed = until("a delivery fails", SOON, || async {
            let failures = self.client.call("mux.v1.ConsoleService/ListWebhookFailures", json!({})).await;
            failures.to_string().contains(&self.private["webhook.failure"]).then_some(())
        });
        has_failed.await.unwrap();
    }

    /// Builds two offers from the seed and stores one, which needs no working message path.
    pub(super) async fn add_offers(&mut self, world: &TestCluster) {
        let seed = ClusterSeed::load(&world.cluster.macaroon.with_file_name("seed")).unwrap();
        for label in ["offer", "lost_offer"] {
            let spec = OfferSpec {
                nonce: rand::random(),
                owner: Some(self.private["id"].parse().unwrap()),
                amount_msat: Msat(RECEIVED_MSAT),
                description: self.private["name"].clone(),
                expires_at_ms: None,
                quantity_max: None,
                front_nodes: vec![world.cluster.lnds[0].node],
            };
            let record = offer::create(&ClusterKeys::derive(&seed), Network::Regtest, &spec).unwrap();
            self.note(&format!("{label}.text"), &offer::text(&record.encoded));
            self.note_bytes(&format!("{label}.hash"), &record.id.0);
        }
        let request = json!({ "offer": self.private["offer.text"] });
        self.client.call("mux.v1.OfferService/EnableOffer", request).await;
    }

    /// Adds an accepted hold invoice.
    pub(super) async fn hold(&mut self, world: &mut TestCluster, label: &str) {
        let preimage = Preimage(rand::random());
        self.note_bytes(&format!("{label}.preimage"), &preimage.0);
        let request = json!({ "payment_hash": BASE64_STANDARD.encode(preimage.payment_hash().0) });
        self.receive(world, label, request, InvoiceState::Accepted).await;
    }

    /// Gives the application a daily budget, and a macaroon that pays from it.
    pub(super) async fn grant_budget(&mut self, budget_admin: &JsonClient, day_max_msat: u64) {
        let name = &self.private["name"];
        let budget = json!({ "payment_max_msat": day_max_msat.min(1_000_000), "day_max_msat": day_max_msat, "fee_base_msat": 5_000 });
        let request = json!({ "application": name, "budget": budget });
        budget_admin.call("mux.v1.ApplicationService/SetApplicationBudget", request).await;
        let request =
            json!({ "application": name, "root_key_id": self.private["root_key"], "keep_old": true });
        let paying = budget_admin.call("mux.v1.ApplicationService/RotatePayingApplication", request).await;
        self.client = self.client.with_credential(&paying);
    }

    /// Gives the application a budget, and makes its outgoing payments.
    pub(super) async fn add_payments(&mut self, budget_admin: &JsonClient) {
        self.grant_budget(budget_admin, 9_000_000).await;
        for (label, hold_ms, awaited) in [
            ("sent", 0, Some("SUCCEEDED")),
            ("contested", 0, Some("SUCCEEDED")),
            ("in_flight", 600_000, Some("\"htlcs\":[{")),
            ("unsent", 0, None),
        ] {
            let mut invoice = ForeignInvoice::fresh(SENT_MSAT);
            invoice.behavior.hold_ms = hold_ms;
            self.note_bytes(&format!("{label}.hash"), &invoice.hash().0);
            self.note_bytes(&format!("{label}.preimage"), &invoice.preimage().0);
            self.note(&format!("{label}.request"), &invoice.encode());
            if let Some(awaited) = awaited {
                let is_final = hold_ms == 0;
                let request = json!({ "payment_request": invoice.encode(), "fee_limit_sat": 5, "no_inflight_updates": is_final });
                self.client.expect("routerrpc.Router/SendPaymentV2", request, awaited).await;
            }
        }
        // The other application sends this payment too, and gets records of its own.
        for key in ["contested.hash", "contested.hash.hex", "contested.request"] {
            self.public.extend(self.private.remove_entry(key));
        }
    }

    /// Returns everything that the application owns.
    pub(super) async fn snapshot(&self) -> Vec<Value> {
        let mut lists = Vec::new();
        for rpc in [
            "lnrpc.Lightning/ListInvoices",
            "mux.v1.InvoiceService/ListInvoices",
            "mux.v1.SendingService/ListOutgoingPayments",
            "mux.v1.WebhookService/ListWebhooks",
            "mux.v1.AddressService/ListAddresses",
            "mux.v1.OfferService/ListOffers",
            "mux.v1.ApplicationService/ListRootKeys",
            "mux.v1.ApplicationService/ListApplications",
        ] {
            lists.push(self.client.call(rpc, json!({})).await);
        }
        lists.iter_mut().for_each(remove_estimates);
        lists
    }

    /// Returns a client with the token of a console session.
    pub(super) async fn log_in(&self) -> JsonClient {
        let ticket = self.client.call("mux.v1.ConsoleService/CreateLoginTicket", json!({})).await;
        let browser = self.client.with_token(text(&ticket["ticket"]));
        let session = browser.call("mux.v1.ConsoleService/Login", json!({})).await;
        browser.with_token(text(&session["token"]))
    }

    /// Replaces each `<role.key>` with the application's value.
    pub(super) fn fill(&self, role: &str, template: &str) -> String {
        let values = self.private.iter().chain(&self.public);
        values.fold(template.to_owned(), |text, (key, value)| text.replace(&format!("<{role}.{key}>"), value))
    }
}

fn long_number() -> String {
    rand::random_range(1_u64 << 48..1 << 52).to_string()
}

/// Removes the fields with a hold invoice's estimated deadline, which moves with the clock, and an offer's path status.
fn remove_estimates(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_estimates),
        Value::Object(fields) => {
            fields.retain(|name, _| {
                !["settle_deadline_ms", "custom_channel_data", "paths"].contains(&name.as_str())
            });
            fields.values_mut().for_each(remove_estimates);
        }
        _ => {}
    }
}
