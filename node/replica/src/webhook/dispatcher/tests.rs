//! Tests the dispatcher with the real state machine, no other replicas, and test receivers on loopback.

use super::super::{AllowedNetworks, DeliveryPolicy, Sender, SystemNetwork};
use super::*;
use crate::lnurl::Payees;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use mux_raft::clock::SystemClock;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::Reply;
use mux_raft::machine::applications::{ApplicationCommand, NewWebhook};
use mux_raft::machine::command::{CancelScope, NewInvoice};
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms};
use mux_raft::machine::sending::{self, AttemptTag, FailureReason, NewPayment, PaymentOrder, SendingCommand};
use mux_raft::types::{Msat, PaymentHash, PaymentSecret};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_lightning::secrets::Issuer;
use parking_lot::Mutex;
use serde_json::Value;
use std::net::SocketAddr;
use tokio::task::JoinHandle;

/// A timeout that only a hanging test reaches.
const SOON: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Receiver {
    /// The payment hash and state of each accepted delivery.
    got: Mutex<Vec<(String, String)>>,
    /// The Lightning address in each accepted delivery.
    addresses: Mutex<Vec<Value>>,
    /// The headers and the body of each delivery after the rejected ones.
    requests: Mutex<Vec<(HeaderMap, String)>>,
    /// Number of deliveries to reject before accepting any.
    refuses: Mutex<u32>,
    /// The payment hash of an invoice whose deliveries are always rejected.
    dislikes: Mutex<Option<String>>,
}

async fn hook(State(receiver): State<Arc<Receiver>>, headers: HeaderMap, body: String) -> StatusCode {
    let mut refuses = receiver.refuses.lock();
    if *refuses > 0 {
        *refuses -= 1;
        return StatusCode::INTERNAL_SERVER_ERROR;
    }
    assert!(headers.contains_key("webhook-signature"));
    receiver.requests.lock().push((headers, body.clone()));
    let body: Value = serde_json::from_str(&body).unwrap();
    let text = |name: &str| body["data"][name].as_str().unwrap().to_owned();
    if receiver.dislikes.lock().as_ref() == Some(&text("payment_hash")) {
        return StatusCode::INTERNAL_SERVER_ERROR;
    }
    receiver.got.lock().push((text("payment_hash"), text("state")));
    receiver.addresses.lock().push(body["data"]["lightning_address"].clone());
    StatusCode::OK
}

async fn receiver(refuses: u32) -> (SocketAddr, Arc<Receiver>) {
    let receiver = Arc::new(Receiver { refuses: Mutex::new(refuses), ..Receiver::default() });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().route("/", post(hook)).with_state(Arc::clone(&receiver));
    tokio::spawn(async move { axum::serve(listener, router).await });
    (address, receiver)
}

fn cluster() -> Arc<LocalConsensus> {
    let consensus = Arc::new(LocalConsensus::new(1, 1_700_000_000_000));
    consensus.commit(Command::raise_feature_level(), None);
    consensus
}

fn register(consensus: &LocalConsensus, address: SocketAddr) -> u64 {
    let (url, description) = (format!("http://{address}/"), String::new());
    match consensus.commit(Command::PutWebhook { id: None, url, description, active: true }, None).reply {
        Reply::Webhook { id } => id,
        other => panic!("{other:?}"),
    }
}

fn keys() -> Arc<ClusterKeys> {
    Arc::new(ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32])))
}

fn payees() -> Payees {
    let config = serde_json::json!({ "domain": "pay.example", "names": [{ "name": "shop" }] });
    Payees::of(&serde_json::from_value(config).unwrap()).0
}

/// Starts a leader's dispatcher, which runs until its task is aborted.
fn lead(consensus: &Arc<LocalConsensus>) -> JoinHandle<()> {
    lead_giving_up_after(consensus, SOON)
}

fn lead_giving_up_after(consensus: &Arc<LocalConsensus>, give_up_after: Duration) -> JoinHandle<()> {
    lead_with(consensus, give_up_after, Keyring::open(keys(), Vec::new()))
}

fn lead_with(
    consensus: &Arc<LocalConsensus>,
    give_up_after: Duration,
    keyring: Arc<Keyring>,
) -> JoinHandle<()> {
    let allowed = AllowedNetworks(vec!["127.0.0.1".parse().unwrap()]);
    let sender = Sender::new(allowed, None, Arc::new(SystemNetwork)).unwrap();
    let rules = DeliveryPolicy {
        first_pause: Duration::from_millis(5),
        longest_pause: Duration::from_millis(50),
        give_up_after,
        ..DeliveryPolicy::default()
    };
    let setup = WebhookConfig { sender: Arc::new(sender), rules };
    let dispatcher = Dispatcher {
        definition: Definition::new(setup.add_to(Default::default()), keys().definition().clone()),
        has_fence: Box::new(|| false),
        failures: LatestFailures::default(),
        setup,
        keyring,
        addresses: AddressDirectory::new(payees(), keys(), Arc::clone(consensus) as Arc<dyn Consensus>),
        consensus: Arc::clone(consensus) as Arc<dyn Consensus>,
        clock: Arc::new(SystemClock::new()),
        blocking: BlockingRunner::on_threads(),
    };
    tokio::spawn(run(dispatcher, CancellationToken::new()))
}

const TERMS: InvoiceTerms = InvoiceTerms {
    kind: InvoiceKind::Stored,
    amount_msat: Msat(1_000),
    expires_at_ms: 1_800_000_000_000,
    min_final_cltv: 80,
    key_epoch: 0,
};

fn add(consensus: &LocalConsensus, hash: PaymentHash, secret: PaymentSecret) {
    add_with(consensus, hash, secret, TERMS);
}

fn add_with(consensus: &LocalConsensus, hash: PaymentHash, secret: PaymentSecret, terms: InvoiceTerms) {
    let (payment_request, description) = (String::new(), String::new());
    let new = NewInvoice { hash, secret, terms, payment_request, description, description_hash: None };
    let reply = consensus.commit(Command::AddInvoice(Box::new(new)), None).reply;
    assert!(matches!(reply, Reply::InvoiceAdded { .. }), "{reply:?}");
}

/// Produces two state changes for each invoice: OPEN and CANCELED.
fn add_and_cancel(consensus: &LocalConsensus, invoices: std::ops::Range<u8>) {
    for number in invoices.clone() {
        add(consensus, PaymentHash([number; 32]), PaymentSecret([number; 32]));
    }
    for number in invoices {
        let (hash, scope) = (PaymentHash([number; 32]), CancelScope::Invoice);
        consensus.commit(Command::CancelInvoice { hash, scope }, None);
    }
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let waited = timeout(SOON, async {
        while !is_so() {
            sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(waited.await.is_ok(), "{what} takes too long");
}

fn is_all_noted(consensus: &LocalConsensus, id: u64) -> bool {
    consensus.state().read(|state| {
        state.applications.webhook(id).unwrap().told.without_gap() == state.receiving.event_sequence()
    })
}

/// Returns the states received for each invoice, in order and without duplicates.
fn orders(receiver: &Receiver) -> BTreeMap<String, Vec<String>> {
    let mut orders: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (hash, state) in receiver.got.lock().iter() {
        let order = orders.entry(hash.clone()).or_default();
        if !order.contains(state) {
            order.push(state.clone());
        }
    }
    orders
}

#[tokio::test]
async fn all_events_arrive_in_order_despite_receiver_failures_and_a_leader_change() {
    let (consensus, (address, receiver)) = (cluster(), receiver(30).await);
    let id = register(&consensus, address);
    let first = lead(&consensus);
    add_and_cancel(&consensus, 0..20);
    until("the first deliveries", || receiver.got.lock().len() >= 5).await;
    first.abort();
    add_and_cancel(&consensus, 20..40);
    let _second = lead(&consensus);
    until("the rest", || is_all_noted(&consensus, id)).await;
    let orders = orders(&receiver);
    assert_eq!(orders.len(), 40);
    assert!(orders.values().all(|order| order == &["OPEN", "CANCELED"]), "{orders:?}");
}

#[tokio::test]
async fn deliveries_wait_for_a_missing_credential_key_and_have_both_signatures_only_during_the_overlap() {
    use crate::credentials::{KEY_FILE, KeyFile};
    use mux_raft::machine::cluster::definition::DefinitionCommand::SetCredentialKey;
    let (consensus, (address, receiver)) = (cluster(), receiver(0).await);
    let (id, dir) = (register(&consensus, address), tempfile::tempdir().unwrap());
    let (file, path) = (KeyFile::after(None, &mut rand::rng()), dir.path().join(KEY_FILE));
    let keyring = Keyring::open(keys(), vec![path.clone()]);
    consensus.commit(SetCredentialKey(file.phase()).into(), None);
    add_and_cancel(&consensus, 0..1);
    let _leader = lead_with(&consensus, SOON, Arc::clone(&keyring));
    // Lets the dispatcher find the key missing.
    tokio::task::yield_now().await;
    std::fs::write(&path, file.to_text(&keys()).as_bytes()).unwrap();
    keyring.reload().unwrap();
    until("the deliveries of the overlap", || receiver.got.lock().len() == 2).await;
    consensus.commit(SetCredentialKey(file.finished().phase()).into(), None);
    add_and_cancel(&consensus, 1..2);
    until("the later deliveries", || receiver.got.lock().len() == 4).await;

    let secrets = [SigningKey::of(&keys(), id), SigningKey::of(&file.keys(&keys()), id)];
    let verified = |(headers, body): &(HeaderMap, String)| {
        let header = |name: &str| headers[name].to_str().unwrap().to_owned();
        let time_s: u64 = header("webhook-timestamp").parse().unwrap();
        let expected =
            secrets.each_ref().map(|secret| secret.sign(&header("webhook-id"), time_s, body.as_bytes()));
        expected.map(|expected| header("webhook-signature").split(' ').any(|given| given == expected))
    };
    let found: Vec<[bool; 2]> = receiver.requests.lock().iter().map(verified).collect();
    assert_eq!(found, [[true, true], [true, true], [false, true], [false, true]]);
}

#[tokio::test]
async fn an_event_includes_the_lightning_address_that_was_paid() {
    let (consensus, (address, receiver)) = (cluster(), receiver(0).await);
    let id = register(&consensus, address);
    let label = Some(keys().secrets().label("shop@pay.example"));
    let (secret, hash) = keys().secrets().issue_labelled(&TERMS, label, &mut rand::rng()).unwrap();
    add(&consensus, hash, secret);
    let _leader = lead(&consensus);
    until("the first", || is_all_noted(&consensus, id)).await;
    add_and_cancel(&consensus, 0..1);
    until("the others", || is_all_noted(&consensus, id)).await;
    assert_eq!(*receiver.addresses.lock(), ["shop@pay.example".into(), Value::Null, Value::Null]);
}

#[tokio::test]
async fn recorded_deliveries_are_not_repeated_by_the_next_leader() {
    let (consensus, (address, receiver)) = (cluster(), receiver(0).await);
    let id = register(&consensus, address);
    let first = lead(&consensus);
    add_and_cancel(&consensus, 0..3);
    until("the note", || is_all_noted(&consensus, id)).await;
    first.abort();
    let _second = lead(&consensus);
    add_and_cancel(&consensus, 3..4);
    until("the next note", || is_all_noted(&consensus, id)).await;
    assert_eq!(receiver.got.lock().len(), 8);
}

#[tokio::test]
async fn events_delivered_after_a_failed_event_are_not_repeated_by_the_next_leader() {
    let (consensus, (address, receiver)) = (cluster(), receiver(0).await);
    let (id, disliked) = (register(&consensus, address), hex::encode([3; 32]));
    *receiver.dislikes.lock() = Some(disliked.clone());
    let first = lead(&consensus);
    add_and_cancel(&consensus, 0..10);
    let is_noted = || {
        let told = consensus.state().read(|state| state.applications.webhook(id).unwrap().told.clone());
        told.until == 20 && told.open.len() == 2
    };
    until("the note of all but one invoice", is_noted).await;
    first.abort();
    *receiver.dislikes.lock() = None;
    let _second = lead(&consensus);
    until("the rest", || is_all_noted(&consensus, id)).await;
    assert_eq!(orders(&receiver)[&disliked], ["OPEN", "CANCELED"]);
    let others = receiver.got.lock().iter().filter(|(hash, _)| *hash != disliked).count();
    assert_eq!(others, 18, "each once");
}

#[tokio::test]
async fn a_paused_webhook_misses_no_events_and_a_hung_receiver_blocks_no_other_webhook() {
    let (consensus, (address, receiver)) = (cluster(), receiver(0).await);
    // This listener accepts connections but never responds.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dead = register(&consensus, silent.local_addr().unwrap());
    let id = register(&consensus, address);
    let set = |active| {
        let (url, description) = (format!("http://{address}/"), String::new());
        consensus.commit(Command::PutWebhook { id: Some(id), url, description, active }, None);
    };
    set(false);
    let _leader = lead(&consensus);
    add_and_cancel(&consensus, 0..30);
    let until_silent_is_asked = timeout(SOON, silent.accept()).await;
    assert!(until_silent_is_asked.is_ok() && receiver.got.lock().is_empty());
    set(true);
    until("what was missed", || is_all_noted(&consensus, id)).await;
    assert_eq!(orders(&receiver).len(), 30);
    assert!(!is_all_noted(&consensus, dead));
}

fn add_application(consensus: &LocalConsensus, number: u32) -> ApplicationId {
    let id = ApplicationId::new(number).unwrap();
    let command = ApplicationCommand::Add { id, name: format!("app{number}"), settings: Default::default() };
    assert_eq!(consensus.commit(Command::Application(Box::new(command)), None).reply, Reply::Done);
    id
}

fn register_with_payments(
    consensus: &LocalConsensus,
    address: SocketAddr,
    owner: Option<ApplicationId>,
) -> u64 {
    let (url, description) = (format!("http://{address}/"), String::new());
    let new = NewWebhook { owner, url, description, active: true, payments: true };
    match consensus.commit(Command::Application(Box::new(ApplicationCommand::AddWebhook(new))), None).reply {
        Reply::Webhook { id } => id,
        other => panic!("{other:?}"),
    }
}

/// Adds an application's invoice, and returns its hash in hex.
fn add_owned(consensus: &LocalConsensus, owner: ApplicationId) -> String {
    let issuer = Issuer { owner: Some(owner), ..Issuer::default() };
    let (secret, hash) = keys().secrets().issue_as(issuer, &TERMS, None, &mut rand::rng()).unwrap();
    add_with(consensus, hash, secret, InvoiceTerms { key_epoch: InvoiceTerms::OWNED, ..TERMS });
    hex::encode(hash.0)
}

/// Produces the events IN_FLIGHT and FAILED of an outgoing payment, and returns its hash in hex.
fn fail_payment(consensus: &LocalConsensus, owner: ApplicationId, number: u8) -> String {
    let payment = NewPayment {
        hash: PaymentHash([number; 32]),
        id: AttemptTag([number; 16]),
        root_key: owner.budget_key(),
        order: PaymentOrder::default(),
        amount_msat: Msat(1_000),
        fee_limit_msat: Msat(10),
        timeout_ms: 0,
    };
    let attempt = Err(sending::Failure::new(FailureReason::NoRoute, "no route"));
    let command = SendingCommand::Start { payment, follows: 0, attempt };
    assert_eq!(consensus.commit(Command::Sending(Box::new(command)), None).reply, Reply::Done);
    hex::encode([number; 32])
}

fn are_payments_noted(consensus: &LocalConsensus, id: u64) -> bool {
    consensus.state().read(|state| {
        state.applications.payment_deliveries(id).unwrap().told.without_gap() == state.payment_sequence()
    })
}

#[tokio::test]
async fn each_webhook_gets_only_its_owners_events_and_payment_events_only_if_enabled() {
    let consensus = cluster();
    let (shop, desk) = (add_application(&consensus, 1), add_application(&consensus, 2));
    let (of_shop, of_all, of_invoices) = (receiver(0).await, receiver(0).await, receiver(0).await);
    let ids = [
        register_with_payments(&consensus, of_shop.0, Some(shop)),
        register_with_payments(&consensus, of_all.0, None),
        register(&consensus, of_invoices.0),
    ];
    add_and_cancel(&consensus, 0..1);
    let (invoice, payment) = (add_owned(&consensus, shop), fail_payment(&consensus, shop, 1));
    add_owned(&consensus, desk);
    fail_payment(&consensus, desk, 2);
    let _leader = lead(&consensus);
    until("the invoices", || ids.iter().all(|id| is_all_noted(&consensus, *id))).await;
    until("the payments", || ids[..2].iter().all(|id| are_payments_noted(&consensus, *id))).await;
    let got = orders(&of_shop.1);
    assert_eq!(got[&invoice], ["OPEN"]);
    assert_eq!(got[&payment], ["IN_FLIGHT", "FAILED"]);
    assert_eq!((got.len(), orders(&of_all.1).len(), orders(&of_invoices.1).len()), (2, 5, 3));
}

#[tokio::test]
async fn the_next_leader_sends_exactly_the_payment_events_not_recorded_as_delivered() {
    let (consensus, (address, receiver)) = (cluster(), receiver(0).await);
    let (shop, desk) = (add_application(&consensus, 1), add_application(&consensus, 2));
    let id = register_with_payments(&consensus, address, Some(shop));
    let disliked = fail_payment(&consensus, shop, 1);
    fail_payment(&consensus, desk, 2);
    let liked = fail_payment(&consensus, shop, 3);
    *receiver.dislikes.lock() = Some(disliked.clone());
    let first = lead(&consensus);
    let told =
        || consensus.state().read(|state| state.applications.payment_deliveries(id).unwrap().told.clone());
    until("the note of one payment", || told() == DeliveryCursor { until: 6, open: [1, 2].into() }).await;
    first.abort();
    *receiver.dislikes.lock() = None;
    let _second = lead(&consensus);
    until("the rest", || are_payments_noted(&consensus, id)).await;
    assert_eq!(orders(&receiver)[&disliked], ["IN_FLIGHT", "FAILED"]);
    assert_eq!(receiver.got.lock().iter().filter(|(hash, _)| *hash == liked).count(), 2);
}

#[tokio::test]
async fn a_payments_dead_letter_is_kept_apart_from_those_of_invoices() {
    let (consensus, (address, receiver)) = (cluster(), receiver(1).await);
    let id = register_with_payments(&consensus, address, None);
    let payment = fail_payment(&consensus, add_application(&consensus, 1), 1);
    let _leader = lead_giving_up_after(&consensus, Duration::ZERO);
    until("the event after the dead letter", || !receiver.got.lock().is_empty()).await;
    assert_eq!(orders(&receiver)[&payment], ["FAILED"]);
    consensus.state().read(|state| {
        assert_eq!(state.applications.payment_deliveries(id).unwrap().dead[0].sequence, 1);
        assert!(state.applications.webhook(id).unwrap().dead.is_empty());
    });
}
