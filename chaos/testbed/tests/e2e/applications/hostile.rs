//! A hostile application floods every RPC that it may call and fills the disks, while an honest one keeps working.

use super::cases::cases;
use super::json_client::{JsonClient, text};
use super::records::{ADD_INVOICE, Application, RECEIVED_MSAT};
use crate::support::{SOON, TestCluster, wait_until};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::join_all;
use mux_raft::types::Preimage;
use mux_testbed::cluster::{SmallVolumes, until};
use mux_testbed::ledger::PaymentOutcome;
use mux_testbed::lndsim::payee::ForeignInvoice;
use mux_testbed::payer::PaymentPlan;
use muxd_access::rpc::ApplicationAccess;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::{CancellationToken, DropGuard};

const SEND: &str = "routerrpc.Router/SendPaymentV2";

/// The number of times that the honest application does each of its jobs in one measurement.
const ROUNDS: usize = 300;

/// How much a flood may raise a p99. The hostile application has a share of each replica, and here all three run on the
/// same cores as the front nodes and the clients. `docs/test-figures.md` has the measured factors.
const P99_FACTOR_MAX: u32 = 5;

/// The number of calls in which a flood uses up its bursts.
const WARM_UP_CALLS: u64 = 2_000;

/// The number of each case's latest calls that stay open, if they are streams.
const STREAMS_PER_CASE: usize = 20;

/// The number of concurrent loops that add invoices, and that send payments.
const LOOPS: usize = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount namespaces, an optimised build and a quiet machine"]
async fn an_honest_application_keeps_working_next_to_a_hostile_one() {
    let Some(volumes) = SmallVolumes::for_this_test(64).unwrap() else { return };
    let mut world = Box::pin(TestCluster::start(|options| {
        (options.lnd_proxies, options.paying_nodes) = (true, true);
        options.site = volumes;
    }))
    .await;
    let operator = JsonClient::new(&world.cluster, &world.cluster.macaroon);
    let budget_admin = JsonClient::new(&world.cluster, &world.cluster.budget_admin_macaroon().unwrap());
    wait_until("the replica reaches its paying nodes", || async {
        let status = operator.call("mux.v1.SendingService/GetSendingStatus", json!({})).await;
        status["nodes"].as_array()?.iter().all(|node| node["connected"] == true).then_some(())
    })
    .await;
    let hostile = Box::pin(prepare_hostile(&mut world, &operator, &budget_admin)).await;
    let mut honest = Application::add(&operator, "honest-shop", &[]).await;
    honest.grant_budget(&budget_admin, 1_000_000_000).await;
    let order = json!({ "amount_msat": 1_000, "idempotency_key": "order-1" });
    let ordered = honest.client.call(ADD_INVOICE, order.clone()).await;

    world.step("the honest application works alone");
    let alone = Box::pin(measure(&world, &honest.client)).await;

    world.step("the hostile application floods every replica");
    let flood = Flood::start(&world, &hostile, |_| true);
    flood.wait_for(ADD_INVOICE, "Ok", SOON).await;
    flood.wait_for_calls(WARM_UP_CALLS).await;
    let flooded = Box::pin(measure(&world, &honest.client)).await;
    drop(flood);

    world.step("the hostile application adds invoices until it has used its share of the disks");
    let filling = Flood::start(&world, &hostile, |rpc| rpc == ADD_INVOICE);
    filling.wait_for(ADD_INVOICE, "low on disk space", Duration::from_secs(300)).await;
    drop(filling);

    world.step("the hostile application floods every replica again");
    let flood = Flood::start(&world, &hostile, |_| true);
    assert_eq!(honest.client.call(ADD_INVOICE, order).await["hash"], ordered["hash"]);
    flood.wait_for_calls(WARM_UP_CALLS).await;
    let filled = Box::pin(measure(&world, &honest.client)).await;

    let (answers, calls) = (flood.answers.lock().clone(), *flood.calls.lock());
    drop(flood);
    println!("{calls} hostile calls; p99 alone {alone:?}, flooded {flooded:?}, on full disks {filled:?}");
    for case in cases().iter().filter(|case| case.rpc.applications == ApplicationAccess::Open) {
        assert!(answers.keys().any(|(rpc, _)| *rpc == case.rpc.name()), "{} was not called", case.rpc.name());
    }
    assert!(world.cluster.replicas.iter_mut().all(mux_testbed::cluster::Replica::is_up));
    for (job, p99) in flooded.iter().chain(&filled) {
        assert!(*p99 <= P99_FACTOR_MAX * alone[job], "{job}: the p99 rose from {:?} to {p99:?}", alone[job]);
    }
}

/// Returns an application without privileges that has the records of `cases.txt`, and 600 sat a day.
async fn prepare_hostile(
    world: &mut TestCluster,
    operator: &JsonClient,
    budget_admin: &JsonClient,
) -> Application {
    let mut hostile = Application::add(operator, "hostile-app", &[]).await;
    hostile.add_invoices(world).await;
    for label in ["held2", "held3", "held4", "held5", "accepted"] {
        hostile.hold(world, label).await;
    }
    hostile.add_offers(world).await;
    hostile.add_payments(budget_admin).await;
    hostile.grant_budget(budget_admin, 600_000).await;
    hostile.public.insert("start_ms".into(), "1700000040000".into());
    hostile
}

/// Does each job of the honest application, and returns its p99. Any failure panics.
async fn measure(world: &TestCluster, client: &JsonClient) -> BTreeMap<&'static str, Duration> {
    let mut times = BTreeMap::<_, Vec<_>>::new();
    let mut started = Instant::now();
    let mut finish =
        |job| times.entry(job).or_default().push(std::mem::replace(&mut started, Instant::now()).elapsed());
    for _ in 0..ROUNDS {
        let invoice = client.call(ADD_INVOICE, json!({ "amount_msat": RECEIVED_MSAT })).await;
        world.pay_settled(PaymentPlan::new("paid", text(&invoice["payment_request"]), 1)).await;
        finish("receive");

        let preimage = Preimage(rand::random());
        let hash = BASE64_STANDARD.encode(preimage.payment_hash().0);
        let invoice =
            client.call(ADD_INVOICE, json!({ "amount_msat": RECEIVED_MSAT, "payment_hash": hash })).await;
        let paying = world.begin(PaymentPlan::new("held", text(&invoice["payment_request"]), 1));
        client
            .expect("invoicesrpc.Invoices/SubscribeSingleInvoice", json!({ "r_hash": hash }), "ACCEPTED")
            .await;
        finish("hold");

        client
            .call(
                "mux.v1.InvoiceService/SettleInvoice",
                json!({ "hash": hash, "preimage": BASE64_STANDARD.encode(preimage.0) }),
            )
            .await;
        assert_eq!(paying.await.unwrap().ends, [PaymentOutcome::Settled]);
        finish("settle");

        let request =
            json!({ "payment_request": ForeignInvoice::fresh(100_000).encode(), "fee_limit_sat": 5 });
        client.expect(SEND, request, "\"status\":\"SUCCEEDED\"").await;
        finish("pay");
    }
    for (job, times) in &mut times {
        times.sort_unstable();
        world.step(&format!("{job}: p50 {:?}, longest {:?}", times[ROUNDS / 2], &times[ROUNDS - 5..]));
    }
    times.into_iter().map(|(job, times)| (job, times[ROUNDS * 99 / 100 - 1])).collect()
}

/// The hostile application's calls. They run on their own thread, so that they delay no honest call in this process.
struct Flood {
    /// The number of calls, by RPC and by the start of the status.
    answers: Arc<Mutex<BTreeMap<(&'static str, String), u64>>>,
    calls: Arc<Mutex<u64>>,
    _stop: DropGuard,
}

type NextRequest = Box<dyn Fn() -> String + Send>;

impl Flood {
    fn start(world: &TestCluster, hostile: &Application, is_called: fn(&str) -> bool) -> Self {
        let mut loops = Vec::<(&str, NextRequest)>::new();
        for case in cases().into_iter().filter(|case| case.rpc.applications == ApplicationAccess::Open) {
            let request = hostile.fill("shop", &hostile.fill("own", &case.request));
            loops.push((case.rpc.name(), Box::new(move || request.clone())));
        }
        for _ in 0..LOOPS {
            loops.extend([
                (ADD_INVOICE, Box::new(lasting_invoice) as NextRequest),
                (SEND, Box::new(held_shards)),
            ]);
        }
        loops.retain(|(rpc, _)| is_called(rpc));
        let (answers, calls, stop) = (Arc::default(), Arc::default(), CancellationToken::new());
        let flood = Self {
            answers: Arc::clone(&answers),
            calls: Arc::clone(&calls),
            _stop: stop.clone().drop_guard(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let entered = runtime.enter();
        let clients = [0, 1, 2].map(|at| hostile.client.at_replica(&world.cluster, at));
        drop(entered);
        std::thread::spawn(move || {
            // A real client has its own machine. On Linux, the nice value belongs to the thread.
            rustix::process::nice(19).unwrap();
            let (answers, calls) = (&answers, &calls);
            let all = loops.iter().zip(clients.iter().cycle()).map(async |((rpc, request), client)| {
                let mut open = VecDeque::new();
                loop {
                    // A call may wait without end, for example for a payment that the payee holds.
                    let started = tokio::time::timeout(SOON / 2, client.start(rpc, &request())).await;
                    let mut call = started.unwrap_or_default();
                    if *rpc == ADD_INVOICE {
                        call.finish().await;
                    }
                    let status =
                        call.status.chars().filter(|sign| !sign.is_ascii_digit()).take(120).collect();
                    *answers.lock().entry((*rpc, status)).or_default() += 1;
                    *calls.lock() += 1;
                    open.push_front(call);
                    open.truncate(STREAMS_PER_CASE);
                }
            });
            runtime.block_on(stop.run_until_cancelled(join_all(all)));
        });
        flood
    }

    async fn wait_for(&self, rpc: &str, status: &str, within: Duration) {
        let is_seen =
            || self.answers.lock().keys().any(|(called, got)| *called == rpc && got.contains(status));
        let seen = until(status, within, || async { is_seen().then_some(()) }).await;
        assert!(seen.is_ok(), "{rpc} never returned {status}: {:#?}", self.answers.lock());
    }

    async fn wait_for_calls(&self, more: u64) {
        let enough = *self.calls.lock() + more;
        let has_enough = || async { (*self.calls.lock() >= enough).then_some(()) };
        until("the flood continues", SOON * 3, has_enough).await.unwrap();
    }
}

fn lasting_invoice() -> String {
    let key = rand::random::<u64>().to_string();
    json!({ "description": "x".repeat(639), "expiry_secs": 31_536_000, "idempotency_key": key }).to_string()
}

/// Returns a payment in many parts that the payee holds.
fn held_shards() -> String {
    let mut invoice = ForeignInvoice::fresh(60_000);
    invoice.behavior.hold_ms = 3_600_000;
    json!({ "payment_request": invoice.encode(), "fee_limit_sat": 5, "max_parts": 1_000, "max_shard_size_msat": 1_000 })
        .to_string()
}
