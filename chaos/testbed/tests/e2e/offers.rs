//! BOLT 12 offers between a cluster and a wallet that is a peer of a simulated LND.

mod outages;

use crate::applications::json_client::{JsonClient, text};
use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use axum::{Json, Router, routing::post};
use mux_proto::lnrpc;
use mux_proto::mux::v1::{BudgetLimits, Invoice, InvoiceState};
use mux_raft::types::{Msat, PaymentHash};
use mux_testbed::offer_wallet::{OfferWallet, payment_plan};
use muxd_offers::fetch::FetchedInvoice;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tokio::{net::TcpListener, sync::mpsc, time::timeout};

const NOTE: &str = "für Zoë";

/// A cluster with one offer.
struct Shop {
    world: TestCluster,
    /// A peer of Alice.
    wallet: OfferWallet,
    id: String,
    offer: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_applications_offer_is_paid_and_survives_a_restore() {
    let world = TestCluster::start(|options| {
        (options.replicas, options.lnd_proxies, options.paying_nodes) = (1, true, true);
        options.proxy_cap_sat = Some(50);
        options.settings.push(("webhooks.allow".into(), "[\"127.0.0.1\"]".into()));
    });
    let world = Box::pin(world).await;
    for name in ["shop", "desk"] {
        world.cli(0, &["app", "add", name, "--dir", world.cluster.dir().to_str().unwrap()]).await;
    }
    let backup = world.covering_backup().await;

    world.step("the proxies become peers of their nodes only for an offer");
    assert_eq!(peer_count(&world).await, 0);
    let mut shop = Box::pin(Shop::open(world, &["--app", "shop", "--front-node", "bob,alice"])).await;
    wait_until("both proxies and the wallet are peers", || async {
        (peer_count(&shop.world).await >= 3).then_some(())
    })
    .await;

    Box::pin(shop.request_without_writing()).await;
    let (hash, paid) = Box::pin(shop.receive()).await;
    Box::pin(shop.keep_applications_apart(hash)).await;
    Box::pin(shop.disable_and_enable()).await;
    Box::pin(shop.pay_the_wallet()).await;
    Box::pin(shop.use_lnds_calls()).await;

    shop.world.step("a restore recovers the payment, and `offer enable` the offer");
    shop.world.cluster.lose_replicas().await.unwrap();
    Box::pin(shop.world.restore_and_wait(&backup, &["--no-replay"])).await;
    let recovered = shop.world.wait_state(hash, InvoiceState::Settled).await;
    assert_eq!((recovered.offer, recovered.application), (paid.offer, paid.application));
    assert_eq!(shop.world.json(0, &["offer", "list"]).await["offers"], json!([]));
    let enabled = shop.world.json(0, &["offer", "enable", &shop.offer]).await;
    assert_eq!([text(&enabled["id"]), text(&enabled["application"])], [shop.id.as_str(), "shop"]);
    Box::pin(shop.buy()).await;
    Box::pin(shop.disable_front_node()).await;
    Box::pin(shop.remove_front_nodes()).await;
}

async fn call(world: &TestCluster, rpc: &str) -> Value {
    Box::pin(JsonClient::new(&world.cluster, &world.cluster.macaroon).call(rpc, json!({}))).await
}

async fn peer_count(world: &TestCluster) -> usize {
    call(world, "lnrpc.Lightning/ListPeers").await["peers"].as_array().unwrap().len()
}

/// Adds a webhook, and returns the data of its messages about settled invoices.
async fn settlements(world: &TestCluster) -> mpsc::Receiver<Value> {
    let (listener, (sender, settled)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), mpsc::channel(1));
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let receive = move |Json(body): Json<Value>| async move {
        if body["data"]["state"] == "SETTLED" {
            drop(sender.try_send(body["data"].clone()));
        }
    };
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(receive))).into_future());
    world.cli(0, &["webhook", "add", &url]).await;
    settled
}

impl Shop {
    async fn open(world: TestCluster, flags: &[&str]) -> Self {
        let add = ["offer", "add", "100sat", "--description", "Tea", "--max-quantity", "5"];
        let added = world.json(0, &[&add[..], flags].concat()).await;
        assert_eq!(added["paths"].as_array().unwrap().len(), 2, "{added}");
        assert!(!added.to_string().contains("unchecked"), "{added}");
        let wallet = OfferWallet::connect(&world.cluster.lnds[ALICE]).await.unwrap();
        Self { world, wallet, id: text(&added["id"]).to_owned(), offer: text(&added["offer"]).to_owned() }
    }

    async fn fetch(&mut self) -> anyhow::Result<FetchedInvoice> {
        self.wallet.fetch(&self.offer, 3, NOTE).await
    }

    async fn pay(&mut self, invoice: &FetchedInvoice) -> Invoice {
        self.world.pay_settled(payment_plan(&self.world.cluster, invoice, 2)).await;
        self.world.wait_state(invoice.hash, InvoiceState::Settled).await
    }

    async fn buy(&mut self) -> (PaymentHash, Invoice) {
        let invoice = self.fetch().await.unwrap();
        (invoice.hash, Box::pin(self.pay(&invoice)).await)
    }

    async fn request_without_writing(&mut self) {
        const REQUESTS: u64 = 12;
        self.world.step("a repeated request gets new hashes, and writes nothing");
        let (client, mut hashes) = (&self.world.cluster.replicas[0].client, BTreeSet::new());
        let request = self.wallet.prepare(&self.offer, 1, "").unwrap();
        let before = client.status().await.unwrap().commit_index;
        for _ in 0..REQUESTS {
            self.wallet.send(&request).unwrap();
            assert!(hashes.insert(self.wallet.reply_to(&request).await.unwrap().hash));
        }
        assert!(client.list_invoices().await.unwrap().is_empty());
        // An idle cluster also writes a few entries.
        let entries = client.status().await.unwrap().commit_index - before;
        assert!(entries < REQUESTS, "{entries} entries");
    }

    async fn receive(&mut self) -> (PaymentHash, Invoice) {
        self.world.step("a payment through both nodes appears in both APIs, the webhook and the ledger");
        let mut settled = settlements(&self.world).await;
        let (hash, invoice) = self.buy().await;
        for lnd in [ALICE, BOB] {
            assert_eq!(self.world.htlcs(lnd, hash).await.len(), 1);
        }
        let request = lnrpc::PaymentHash { r_hash: invoice.hash.clone(), ..Default::default() };
        let found = self.world.cluster.replicas[0]
            .client
            .lightning
            .lookup_invoice(request)
            .await
            .unwrap()
            .into_inner();
        assert_eq!(
            (found.state(), found.amt_paid_msat, found.memo.as_str()),
            (lnrpc::invoice::InvoiceState::Settled, 300_000, "Tea")
        );
        let htlc: Value = serde_json::from_slice(&found.htlcs[0].custom_channel_data).unwrap();
        let shown = self.world.json(0, &["invoice", "show", &hash.to_string()]).await;
        let delivered = timeout(SOON, settled.recv()).await.unwrap().unwrap();
        let ledger = self.world.cli(0, &["ledger", "export", "--format", "jsonl"]).await;
        let rows: Vec<Value> = ledger.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(rows.len(), 2, "one row per front node: {ledger}");
        for one in [&htlc["offer"], &shown["offer"], &delivered["offer"], &rows[0], &rows[1]] {
            assert_eq!(
                json!([one["offer_id"], one["quantity"], one["payer_note"]]),
                json!([self.id, 3, NOTE]),
                "{one}"
            );
        }
        (hash, invoice)
    }

    async fn keep_applications_apart(&self, hash: PaymentHash) {
        self.world.step("only its application sees the offer and its invoice");
        let [shop, desk] = ["shop", "desk"]
            .map(|name| format!("--macaroon={}/{name}.macaroon", self.world.cluster.dir().display()));
        assert_eq!(self.world.json(0, &["offer", "list", &desk]).await["offers"], json!([]));
        for verb in ["enable", "disable"] {
            let refused = self.world.try_cli(0, &["offer", verb, &self.offer, &desk]).await;
            assert!(!refused.done() && refused.err.contains("unknown offer"), "{refused:?}");
        }
        let listed = self.world.json(0, &["offer", "list", &shop]).await;
        assert_eq!(["id", "state"].map(|key| text(&listed["offers"][0][key])), [self.id.as_str(), "active"]);
        for (macaroon, is_owner) in [(shop, true), (desk, false)] {
            let shown = self.world.try_cli(0, &["invoice", "show", &hash.to_string(), &macaroon]).await;
            assert_eq!(shown.done(), is_owner, "{shown:?}");
        }
    }

    async fn disable_and_enable(&mut self) {
        self.world.step("a disabled offer is refused, but its invoices stay payable");
        let earlier = self.fetch().await.unwrap();
        assert_eq!(self.world.json(0, &["offer", "disable", &self.id[..8]]).await["state"], "disabled");
        let refusal = self.fetch().await.unwrap_err().to_string();
        assert!(refusal.contains("disabled"), "{refusal}");
        self.pay(&earlier).await;
        assert_eq!(self.world.json(0, &["offer", "enable", &self.id]).await["state"], "active");
        assert_eq!(self.fetch().await.unwrap().amount_msat, Msat(300_000));
    }

    async fn use_lnds_calls(&mut self) {
        const EXPIRY: &str = "4000000000";
        self.world.step("LND's calls create, decode, list and disable an application's offer");
        let desk = JsonClient::new(&self.world.cluster, &self.world.cluster.dir().join("desk.macaroon"));
        let call =
            async |method: &str, request| desk.call(&format!("invoicesrpc.Invoices/{method}"), request).await;
        let terms = json!({ "description": "Cake", "amount_msat": 7_000, "absolute_expiry": EXPIRY, "quantity_max": 0 });
        let created = call("CreateOffer", terms).await;
        let (offer, hash) = (text(&created["offer"]), &created["offer_hash"]);
        let decoded = call("DecodeOffer", json!({ "offer": offer })).await;
        assert_eq!(
            json!([
                decoded["offer_hash"],
                decoded["description"],
                decoded["amount"],
                decoded["absolute_expiry"]
            ]),
            json!([hash, "Cake", "7000", EXPIRY])
        );
        assert_eq!(self.wallet.fetch(offer, 40, "").await.unwrap().amount_msat, Msat(280_000));

        desk.expect("invoicesrpc.Invoices/DisableOffer", json!({ "offer_hash": hash }), "Ok:").await;
        let page = call("ListOffers", json!({})).await;
        let [listed] = page["offers"].as_array().unwrap().as_slice() else { panic!("{page}") };
        assert_eq!(
            json!([listed["offer"], listed["disabled"], page["last_index_offset"]]),
            json!([offer, true, "2"])
        );
        assert_eq!(call("ListOffers", json!({ "index_offset": 2 })).await["offers"], json!([]));
    }

    async fn pay_the_wallet(&mut self) {
        self.world.step("`muxcli pay` pays another wallet's offer once");
        let limits = BudgetLimits {
            payment_max_msat: 100_000,
            day_max_msat: 500_000,
            fee_base_msat: 5_000,
            fee_ppm: 0,
        };
        let macaroon = self.world.cluster.grant_budget("payouts", limits).await.unwrap();
        let offer = self.wallet.offer(Msat(20_000), 3).unwrap();
        let pay = [
            "pay",
            &offer,
            "--quantity",
            "2",
            "--note",
            NOTE,
            "--yes",
            "--macaroon",
            macaroon.to_str().unwrap(),
        ];
        let (receipt, answered) = tokio::join!(self.world.json(0, &pay), self.wallet.answer());
        let (asked, invoice) = answered.unwrap();
        assert_eq!((asked.quantity, asked.note.as_str()), (Some(2), NOTE));
        assert_eq!(text(&receipt["preimage"]), hex::encode(invoice.preimage().0));

        self.world.step("the proxies' cap refuses a fetched invoice that is within the budget");
        let pay = ["pay", &offer, "--quantity", "3", "--yes", "--macaroon", macaroon.to_str().unwrap()];
        let (refused, answered) = tokio::join!(self.world.try_cli(0, &pay), self.wallet.answer());
        answered.unwrap();
        assert!(!refused.done() && refused.err.contains("sending.payment_max_sat (50)"), "{refused:?}");
        let mut amounts = Vec::new();
        for lnd in &self.world.cluster.lnds {
            amounts.extend(lnd.payouts().await.unwrap().payouts.iter().map(|payout| payout.amount_msat));
        }
        assert_eq!(amounts, [40_000]);
    }
}
