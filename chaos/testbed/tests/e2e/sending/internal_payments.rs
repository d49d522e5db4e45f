//! Applications pay each other without a route. The simulated nodes have no channel between them.

use super::*;
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, CancelInvoiceMsg, SettleInvoiceMsg};
use mux_proto::lnrpc::{
    DelCanceledInvoiceReq, Invoice, PaymentFailureReason, PaymentHash, invoice::InvoiceState,
};
use mux_proto::mux::v1::{AddInvoiceRequest, FetchInvoiceRequest};
use mux_proto::routerrpc::RouteFeeRequest;
use mux_raft::types::Preimage;
use mux_testbed::cluster::{ProxyProcess, fetch, metric, ports};
use mux_testbed::receiver::{DeliveryFault, Receiver};
use serde_json::{Value, json};
use std::{net::SocketAddr, time::Duration};

const RECORD_TYPE: u64 = 65_537;

/// A cluster with two applications.
#[derive(derive_more::Deref)]
struct Pair {
    #[deref]
    world: SendingCluster,
    wallet: ReplicaClient,
    mint: ReplicaClient,
    lnurl: SocketAddr,
}

impl Pair {
    async fn start() -> Self {
        let lnurl = ports::free(1).unwrap()[0];
        let settings =
            [("webhooks.allow", "[\"127.0.0.1\"]".to_owned()), ("lnurl.listen", format!("\"{lnurl}\""))];
        let change = |options: &mut ClusterOptions| {
            (options.replicas, options.lnd_proxies) = (1, true);
            options.settings.extend(settings.map(|(key, value)| (key.to_owned(), value)));
        };
        let mut world = Box::pin(SendingCluster::start(change)).await;
        world.world.cluster.wait_newest_level(SOON).await.unwrap();
        let (wallet, mint) = (world.add_paying_app("wallet").await, world.add_paying_app("mint").await);
        Self { world, wallet, mint, lnurl }
    }

    fn proxies(&mut self) -> impl Iterator<Item = &mut ProxyProcess> {
        self.world.world.cluster.lnds.iter_mut().filter_map(|lnd| lnd.proxy.as_mut())
    }

    /// Turns the setting on, and returns a backup that the journals continue.
    async fn enable(&self) -> PathBuf {
        self.cli(0, &["settings", "--internal-payments", "true"]).await;
        let (backup, (request, _)) = (self.covering_backup().await, self.stored().await);
        wait_until("the estimate needs no route", || async {
            let request = RouteFeeRequest { payment_request: request.clone(), ..Default::default() };
            let estimate = self.wallet.router.clone().estimate_route_fee(request).await.ok()?.into_inner();
            (estimate.failure_reason == 0 && estimate.routing_fee_msat == 0).then_some(())
        })
        .await;
        backup
    }

    /// Adds an invoice of the mint, and returns its payment request and its hash.
    async fn stored(&self) -> (String, String) {
        let invoice = Invoice { value_msat: AMOUNT_MSAT.cast_signed(), ..Default::default() };
        let added = self.mint.lightning.clone().add_invoice(invoice).await.unwrap().into_inner();
        (added.payment_request, hex::encode(added.r_hash))
    }

    async fn stateless(&self) -> (String, String) {
        let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, stateless: true, ..Default::default() };
        let added = self.mint.add_invoice(request).await.unwrap();
        (added.payment_request, hex::encode(added.hash))
    }

    /// Sends with a custom record.
    async fn begin(&self, payment_request: &str) -> Result<Streaming<Payment>, Status> {
        let dest_custom_records = [(RECORD_TYPE, vec![7].into())].into();
        let request = SendPaymentRequest {
            payment_request: payment_request.into(),
            dest_custom_records,
            ..Default::default()
        };
        Ok(self.wallet.router.clone().send_payment_v2(request).await?.into_inner())
    }

    async fn pay(&self, payment_request: &str) -> Payment {
        let request = SendPaymentRequest { payment_request: payment_request.into(), ..Default::default() };
        final_state(self.wallet.router.clone().send_payment_v2(request).await.unwrap().into_inner())
            .await
            .unwrap()
    }

    /// Pays a new hold invoice of the mint, and returns once that is accepted.
    async fn accept(&self, preimage: &Preimage) -> Streaming<Payment> {
        let hash = preimage.payment_hash().to_string();
        let updates = self.begin(&add_hold(&self.mint, &hash).await).await.unwrap();
        wait_invoice(&self.mint, &hash, InvoiceState::Accepted).await;
        updates
    }

    async fn settle(&self, preimage: &Preimage) {
        let request = SettleInvoiceMsg { preimage: preimage.0.to_vec().into() };
        self.mint.holds.clone().settle_invoice(request).await.unwrap();
    }

    async fn tracked(&self, hash: &str) -> Result<Payment, Status> {
        let request =
            TrackPaymentRequest { payment_hash: hex::decode(hash).unwrap().into(), ..Default::default() };
        final_state(self.wallet.router.clone().track_payment_v2(request).await?.into_inner()).await
    }

    /// Checks that both sides show the same payment, with one HTLC.
    async fn assert_paid(&self, payment: &Payment) -> Invoice {
        assert_eq!((payment.status(), payment.fee_msat), (PaymentStatus::Succeeded, 0), "{payment:?}");
        let invoice = lookup(&self.mint, &payment.payment_hash).await.unwrap();
        assert_eq!((invoice.state(), invoice.amt_paid_msat), (InvoiceState::Settled, payment.value_msat));
        assert_eq!(hex::encode(&invoice.r_preimage), payment.payment_preimage);
        let ([sent], [received]) = (&payment.htlcs[..], &invoice.htlcs[..]) else {
            panic!("{payment:?} {invoice:?}")
        };
        assert_eq!(sent.route.as_ref().unwrap().hops[0].chan_id, received.chan_id);
        assert!(
            0 < received.accept_height && received.accept_height < received.expiry_height,
            "{received:?}"
        );
        assert_eq!(serde_json::from_slice::<Value>(&received.custom_channel_data).unwrap()["internal"], true);
        invoice
    }
}

async fn add_hold(owner: &ReplicaClient, hash: &str) -> String {
    let (hash, value_msat) = (hex::decode(hash).unwrap().into(), AMOUNT_MSAT.cast_signed());
    let request = AddHoldInvoiceRequest { hash, value_msat, ..Default::default() };
    owner.holds.clone().add_hold_invoice(request).await.unwrap().into_inner().payment_request
}

async fn lookup(owner: &ReplicaClient, hash: &str) -> Result<Invoice, Status> {
    let request = PaymentHash { r_hash: hex::decode(hash).unwrap().into(), ..Default::default() };
    Ok(owner.lightning.clone().lookup_invoice(request).await?.into_inner())
}

async fn wait_invoice(owner: &ReplicaClient, hash: &str, state: InvoiceState) {
    let is_reached = || async { lookup(owner, hash).await.ok().filter(|invoice| invoice.state() == state) };
    wait_until(&format!("the invoice is {state:?}"), is_reached).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applications_pay_each_others_invoices_and_offers() {
    let pair = Pair::start().await;
    pair.step("while the setting is off, the failure names it");
    let (request, hash) = pair.stored().await;
    assert_eq!(pair.pay(&request).await.status(), PaymentStatus::Failed);
    let shown = pair.cli(0, &["payment", "show", &hash]).await;
    assert!(shown.contains("internal_payments is off"), "{shown}");

    pair.enable().await;
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let added = pair.json(0, &["webhook", "add", &receiver.url("/"), "--payments"]).await;
    receiver.expect("/", added["secret"].as_str().unwrap()).unwrap();
    Box::pin(pay_once(&pair, &request)).await;
    Box::pin(hold_and_wrap(&pair)).await;
    Box::pin(displace(&pair)).await;
    Box::pin(pay_offer_and_address(&pair)).await;

    pair.step("the ledger, the books, the metrics and the webhooks agree");
    let ledger = pair.cli(0, &["ledger", "export", "--format", "jsonl"]).await;
    let rows = ledger.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let nets: Vec<_> =
        rows.filter(|row| row["internal"] == "yes").map(|row| row["net_msat"].as_i64().unwrap()).collect();
    assert_eq!((nets.len(), nets.iter().sum()), (10, 0), "{ledger}");
    let is_exact = || async { pair.try_cli(0, &["books", "check"]).await.done().then_some(()) };
    wait_until("the books are equal", is_exact).await;
    let metrics = pair.cluster.replicas[0].metrics;
    let is_counted =
        || async { metric(metrics, "mux_internal_payments_total").await.filter(|count| *count >= 5.0) };
    wait_until("the metric counts the payments", is_counted).await;
    let count = |state: &str| receiver.notes().told.iter().filter(|change| change.state == state).count();
    wait_until("the webhook has the wrapped payment too", || async {
        (count("SUCCEEDED") == 6).then_some(())
    })
    .await;
    assert!(receiver.notes().wrong.is_empty());
}

async fn pay_once(pair: &Pair, request: &str) {
    pair.step("a stored invoice is paid once, by one of two concurrent calls");
    let (one, other) = tokio::join!(pair.begin(request), pair.begin(request));
    assert_ne!(one.is_ok(), other.is_ok());
    let paid = final_state(one.or(other).unwrap()).await.unwrap();
    assert_eq!(pair.assert_paid(&paid).await.htlcs[0].custom_records[&RECORD_TYPE], [7][..]);
    assert_eq!(pair.tracked(&paid.payment_hash).await.unwrap(), paid);
    assert_eq!(pair.begin(request).await.unwrap_err().message(), "invoice is already paid");
    pair.assert_refused(request).await;
    assert_eq!(lookup(&pair.wallet, &paid.payment_hash).await.unwrap_err().code(), Code::NotFound);
    for kind in ["invoice", "payment"] {
        assert_eq!(pair.json(0, &[kind, "show", &paid.payment_hash]).await["internal"], true);
    }
    let own = SendPaymentRequest { payment_request: pair.stored().await.0, ..Default::default() };
    let refused = pair.mint.router.clone().send_payment_v2(own).await.unwrap_err();
    assert_eq!(refused.message(), "self-payments not allowed");
}

async fn hold_and_wrap(pair: &Pair) {
    pair.step("a canceled hold invoice fails its payment");
    let canceled = Preimage([3; 32]);
    let updates = pair.accept(&canceled).await;
    let request = CancelInvoiceMsg { payment_hash: canceled.payment_hash().0.to_vec().into() };
    pair.mint.holds.clone().cancel_invoice(request).await.unwrap();
    let reason = final_state(updates).await.unwrap().failure_reason();
    assert_eq!(reason, PaymentFailureReason::FailureReasonIncorrectPaymentDetails);

    pair.step("the payee of a hold invoice buys its preimage from an outside invoice");
    let outside = ForeignInvoice::fresh(AMOUNT_MSAT);
    let updates = pair.accept(&outside.preimage()).await;
    assert_paid(&send(pair.mint.clone(), &outside).await.unwrap(), &outside);
    pair.settle(&outside.preimage()).await;
    pair.assert_paid(&final_state(updates).await.unwrap()).await;
    assert_paid(&track(pair.mint.clone(), &outside).await.unwrap(), &outside);
    assert_eq!(pair.payers_of(&outside).await.len(), 1);
}

async fn displace(pair: &Pair) {
    pair.step("a hold invoice with the hash of another's stateless invoice gives way");
    let (request, hash) = pair.stateless().await;
    add_hold(&pair.wallet, &hash).await;
    pair.assert_paid(&pair.pay(&request).await).await;
    let squatter = lookup(&pair.wallet, &hash).await.unwrap();
    assert!(squatter.state() == InvoiceState::Canceled && squatter.htlcs.is_empty(), "{squatter:?}");
    assert!(squatter.r_preimage.iter().all(|byte| *byte == 0), "{squatter:?}");

    pair.step("a deleted one does not prevent the cancel either");
    let (request, hash) = pair.stateless().await;
    add_hold(&pair.wallet, &hash).await;
    let hash: mux_raft::types::PaymentHash = hash.parse().unwrap();
    pair.wallet.cancel(hash, "").await.unwrap();
    let delete = DelCanceledInvoiceReq { invoice_hash: hash.to_string() };
    pair.wallet.lightning.clone().delete_canceled_invoice(delete).await.unwrap();
    pair.mint.cancel(hash, &request).await.unwrap();
    assert_eq!(pair.pay(&request).await.status(), PaymentStatus::Failed);
}

async fn pay_offer_and_address(pair: &Pair) {
    pair.step("an offer is paid with its quantity and note");
    let add = ["offer", "add", "100sat", "--description", "Tea", "--max-quantity", "5", "--app", "mint"];
    let offer = pair.json(0, &add).await;
    let offer = offer["offer"].as_str().unwrap().to_owned();
    let request =
        FetchInvoiceRequest { offer, quantity: 2, payer_note: "thanks".into(), ..Default::default() };
    let fetched = pair.wallet.offers.clone().fetch_invoice(request).await.unwrap().into_inner();
    let invoice = pair.assert_paid(&pair.pay(&fetched.payment_request).await).await;
    let data: Value = serde_json::from_slice(&invoice.htlcs[0].custom_channel_data).unwrap();
    assert_eq!((invoice.amt_paid_msat, &data["offer"]["payer_note"]), (200_000, &json!("thanks")));

    pair.step("a Lightning address is paid");
    pair.cli(0, &["settings", "--lnurl-domain", "pay.example"]).await;
    pair.cli(0, &["address", "add", "tips", "--app", "mint"]).await;
    let request = wait_until("the address has an invoice", || async {
        let page = fetch(pair.lnurl, "/.well-known/lnurlp/tips/invoice?amount=100000").await.ok()?;
        String::from_utf8_lossy(&page).split('"').find(|text| text.starts_with("lnbcrt")).map(str::to_owned)
    });
    pair.assert_paid(&pair.pay(&request.await).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_reported_before_a_proxy_has_it_and_a_restore_repeats_the_rest() {
    let mut pair = Pair::start().await;
    let backup = pair.enable().await;
    let (paid, held) = (pair.pay(&pair.stateless().await.0).await, Preimage([4; 32]));
    let _updates = pair.accept(&held).await;

    pair.step("while the proxies hang, a payment stays in flight");
    let (request, hash) = pair.stored().await;
    pair.proxies().for_each(|proxy| proxy.pause().unwrap());
    let mut updates = pair.begin(&request).await.unwrap();
    assert_eq!(updates.message().await.unwrap().unwrap().status(), PaymentStatus::InFlight);
    let reported = timeout(Duration::from_secs(2), final_state(updates)).await;
    assert!(reported.is_err(), "{reported:?}");
    assert_eq!(lookup(&pair.mint, &hash).await.unwrap().state(), InvoiceState::Open);
    pair.proxies().for_each(ProxyProcess::resume);
    pair.assert_paid(&pair.tracked(&hash).await.unwrap()).await;

    pair.world.world.cluster.lose_replicas().await.unwrap();
    let report = pair.world.world.restore_and_wait(&backup, &[]).await;
    assert!(!report.contains("GAP"), "{report}");

    pair.step("no restore could repeat a result before the next backup, so there is none");
    let held_hash = held.payment_hash().to_string();
    wait_invoice(&pair.mint, &held_hash, InvoiceState::Accepted).await;
    let settle = SettleInvoiceMsg { preimage: held.0.to_vec().into() };
    let unconfirmed = pair.mint.holds.clone().settle_invoice(settle).await.unwrap_err();
    assert!(unconfirmed.message().contains("a backup that is newer"), "{unconfirmed:?}");
    pair.covering_backup().await;
    for hash in [&paid.payment_hash, &hash, &held_hash] {
        let tracked = wait_until("the payment is tracked", || async { pair.tracked(hash).await.ok() }).await;
        pair.assert_paid(&tracked).await;
    }
    pair.assert_refused(&request).await;
    pair.settle(&held).await;

    pair.step("a restore without the log has a gap");
    pair.world.world.cluster.lose_replicas().await.unwrap();
    let report = pair.world.world.restore_and_wait(&backup, &["--no-replay"]).await;
    assert!(report.contains("internal payments may be missing"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "repeats a test for another set-up; the stage `long-tests` runs it"]
async fn slow_a_journal_that_returns_after_the_restore_reports_internal_payments_as_a_gap() {
    let mut pair = Pair::start().await;
    let backup = pair.covering_backup().await;
    pair.enable().await;
    let (request, _) = pair.stateless().await;
    pair.assert_paid(&pair.pay(&request).await).await;
    pair.world.world.settle_new("follows it in the journals", AMOUNT_MSAT, 2).await;
    pair.world.world.cluster.lose_replicas().await.unwrap();
    for proxy in pair.proxies() {
        proxy.kill_all().await.unwrap();
    }
    pair.world.world.cluster.restore(&backup, &[]).await.unwrap();
    for proxy in pair.proxies() {
        proxy.restart().await.unwrap();
    }
    wait_until("the status has the gap", || async {
        pair.try_cli(0, &["status"]).await.out.contains("internal payments may be missing").then_some(())
    })
    .await;
    pair.assert_refused(&request).await;
}
