//! Outgoing payments: the books under faults, the proxy's cap, and the time that the cluster adds.

use crate::network::payouts::{Order, Payouts, paid, succeeded};
use crate::network::{Backend, Network, RpcClient, wait_until};
use futures::{StreamExt as _, stream};
use mux_proto::lnrpc::{self, Payment, PaymentFailureReason};
use mux_proto::routerrpc::{RouteFeeRequest, RouteFeeResponse};
use mux_testbed::cluster::until;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::time::{sleep, timeout};
use tonic::Code;

const PAYOUTS: usize = 1_000;

/// The number of payouts between two faults.
const BETWEEN_FAULTS: usize = 60;

/// How long an application waits for a replica before it uses the next one.
const PATIENCE: Duration = Duration::from_secs(4);

/// The same for tracking. A replica reports a failed payment only after three seconds.
const TRACK_PATIENCE: Duration = PATIENCE.saturating_add(Duration::from_secs(3));

/// Longer than a fence.
const END_TIMEOUT: Duration = Duration::from_secs(150);

/// Pays like an application, and tracks the payment at other replicas after an error. Returns `None` if the application
/// would refund its user, and a payment without a status if it does not end.
pub(crate) async fn pay_out(clients: &[RpcClient], first: usize, order: &Order) -> Option<Payment> {
    let mut answer = timeout(PATIENCE, order.send(&clients[first % clients.len()])).await;
    let started = Instant::now();
    for client in clients.iter().cycle().skip(first + 1) {
        match answer {
            Ok(Ok(payment)) => return Some(payment).filter(succeeded),
            Ok(Err(status)) if status.code() == Code::NotFound => return None,
            Ok(Err(_)) => sleep(Duration::from_millis(100)).await,
            Err(_) => {}
        }
        if started.elapsed() > END_TIMEOUT {
            return Some(Payment { payment_hash: order.hash.clone(), ..Payment::default() });
        }
        answer = timeout(TRACK_PATIENCE, order.track(client)).await;
    }
    unreachable!("the cycle does not end")
}

/// Kills or pauses a process whenever enough payouts have started.
async fn inject_faults(network: &mut Network, started: &Cell<usize>) {
    for fault in 1..PAYOUTS / BETWEEN_FAULTS {
        let is_due = || async { (started.get() >= fault * BETWEEN_FAULTS).then_some(()) };
        until("more payouts have started", END_TIMEOUT, is_due).await.unwrap();
        let at = fault % 3;
        match fault % 5 {
            0 => {
                network.step("a front node is killed and restarts");
                network.fronts[fault / 5 % 2].restart().await;
            }
            1 | 3 => {
                network.step("a replica is killed");
                network.cluster.replicas[at].process.kill().await.unwrap();
                network.cluster.restart_replica(at).unwrap();
            }
            _ => {
                network.step("a replica is paused");
                network.cluster.replicas[at].process.pause().unwrap();
                sleep(PATIENCE + Duration::from_secs(1)).await;
                network.cluster.replicas[at].process.resume().unwrap();
            }
        }
    }
}

scenario!(lnd: a_thousand_payouts_under_faults_match_the_books);
async fn a_thousand_payouts_under_faults_match_the_books(backend: Backend) {
    let mut setup = Payouts::start(backend, Some((100_000, 100_000_000))).await;
    let before_msat = setup.balance_msat().await;
    let mut orders = Vec::new();
    for number in 0..PAYOUTS {
        orders.push(setup.order(1_000 + i64::try_from(number).unwrap()).await);
    }
    let (clients, started, refunds) = (&setup.clients, &Cell::new(0), &Cell::new(0));
    let payouts = stream::iter(orders.iter().enumerate()).map(|(number, order)| async move {
        started.set(started.get() + 1);
        // Every fifth payout is also sent to a second replica at the same time.
        let twin = async { if number % 5 == 0 { pay_out(clients, number + 1, order).await } else { None } };
        let mut payment = match tokio::join!(pay_out(clients, number, order), twin) {
            (Some(payment), _) | (_, Some(payment)) => Some(payment),
            (None, None) => None,
        };
        refunds.set(refunds.get() + usize::from(payment.is_none()));
        // Half of the refunded users try again. The books show that the others were never paid.
        if payment.is_none() && number % 2 == 0 {
            payment = pay_out(clients, number + 1, order).await;
        }
        payment
    });
    let faults = inject_faults(&mut setup.network, started);
    let (reported, ()) = tokio::join!(payouts.buffer_unordered(12).collect::<Vec<_>>(), faults);
    let (reported, stuck): (Vec<_>, Vec<_>) = reported.into_iter().flatten().partition(succeeded);
    let (reported, stuck) =
        (paid(reported), BTreeSet::from_iter(stuck.into_iter().map(|one| one.payment_hash)));
    setup.network.wait_ready().await;
    // An LND that is killed between its switch and the channel keeps that HTLC attempt in flight for good.
    setup.assert_books(&reported, &stuck, before_msat).await;
    println!("{} were refunded at the first try", refunds.get());
    assert!(reported.len() > PAYOUTS / 2);
    setup.network.end().await;
}

scenario!(lnd: the_proxy_caps_a_node_and_payments_move_to_the_other);
async fn the_proxy_caps_a_node_and_payments_move_to_the_other(backend: Backend) {
    let mut setup = Payouts::start(backend, Some((5_000, 8_000))).await;
    let paid_by = async |setup: &Payouts, amount_sat| {
        let order = setup.order(amount_sat).await;
        let payment = order.send(&setup.clients[0]).await.unwrap();
        assert!(
            succeeded(&payment) && payment.htlcs[0].route.as_ref().unwrap().hops.len() == 2,
            "{payment:?}"
        );
        assert_eq!(order.send(&setup.clients[1]).await.unwrap_err().message(), "invoice is already paid");
        let at_alice = order.track(&setup.network.fronts[0].client).await;
        if at_alice.is_ok_and(|payment| succeeded(&payment)) { "alice" } else { "bob" }
    };
    // Alice has the larger balance, but bob is chosen if her fee estimate is late.
    let paid_without_bob = async |setup: &Payouts, amount_sat| {
        assert!(setup.network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
        let payer = paid_by(setup, amount_sat).await;
        assert!(setup.network.cluster.muxcli(0, &["front-node", "enable", "bob"]).await.unwrap().done());
        payer
    };
    assert_eq!(paid_by(&setup, 4_991).await, "bob", "the fee limit counts");
    assert_eq!(paid_without_bob(&setup, 4_000).await, "alice");
    setup.network.step("the cap outlasts a restart of the proxy");
    setup.network.proxies[0].restart().await.unwrap();
    let is_back = || async { (paid_by(&setup, 1).await == "alice").then_some(()) };
    wait_until("alice pays again", is_back).await;
    assert_eq!(paid_by(&setup, 4_000).await, "bob");
    assert_eq!(paid_without_bob(&setup, 3_900).await, "alice");

    setup.network.step("the replicas' macaroon cannot pay by itself");
    let (alice, order) = (&setup.network.fronts[0], setup.order(1).await);
    for address in [alice.grpc, setup.network.proxies[0].address] {
        let mut client = alice.client_at(address);
        client.macaroon =
            Some(hex::encode(std::fs::read(setup.paying_macaroon(0)).unwrap()).parse().unwrap());
        assert_eq!(order.send(&client).await.unwrap_err().message(), "permission denied");
    }

    setup.network.step("a payment that a front node made directly is tracked, and not made again");
    assert_eq!(order.track(&setup.clients[2]).await.unwrap_err().code(), Code::NotFound);
    let direct = order.send(&setup.network.fronts[1].client).await.unwrap();
    assert_eq!(order.track(&setup.clients[2]).await.unwrap().payment_preimage, direct.payment_preimage);
    assert_eq!(order.send(&setup.clients[2]).await.unwrap_err().code(), Code::AlreadyExists);

    setup.network.step("fee estimates, fee limits and the synchronous call");
    let mut order = setup.order(2_000).await;
    let payment_request = order.request.payment_request.clone();
    let request = RouteFeeRequest { payment_request: payment_request.clone(), ..Default::default() };
    let estimate: RouteFeeResponse =
        setup.clients[0].call("/routerrpc.Router/EstimateRouteFee", request).await.unwrap();
    let quoted = quoted_route(&setup.clients[0], &payment_request).await;
    order.request.fee_limit_sat = 0;
    assert_eq!(
        order.send(&setup.clients[0]).await.unwrap().failure_reason(),
        PaymentFailureReason::FailureReasonNoRoute
    );
    // This is the text of a QR code.
    let payment_request = format!("lightning:{payment_request}").to_uppercase();
    let request = lnrpc::SendRequest { payment_request, ..Default::default() };
    let sent: lnrpc::SendResponse =
        setup.clients[1].call("/lnrpc.Lightning/SendPaymentSync", request).await.unwrap();
    let route = sent.payment_route.expect(&sent.payment_error);
    assert_eq!([estimate.routing_fee_msat, quoted.total_fees_msat], [route.total_fees_msat; 2]);
    assert!(route.total_time_lock <= quoted.total_time_lock, "{route:?} exceeds {quoted:?}");
    setup.network.end().await;
}

/// Calls `QueryRoutes` with an invoice's terms, as Boltz does.
async fn quoted_route(client: &RpcClient, payment_request: &str) -> lnrpc::Route {
    let request = lnrpc::PayReqString { pay_req: payment_request.to_owned() };
    let terms: lnrpc::PayReq = client.call("/lnrpc.Lightning/DecodePayReq", request).await.unwrap();
    let request = lnrpc::QueryRoutesRequest {
        pub_key: terms.destination,
        amt_msat: terms.num_msat,
        final_cltv_delta: terms.cltv_expiry.try_into().unwrap(),
        cltv_limit: 1_008,
        route_hints: terms.route_hints,
        ..Default::default()
    };
    let mut found: lnrpc::QueryRoutesResponse =
        client.call("/lnrpc.Lightning/QueryRoutes", request).await.unwrap();
    found.routes.remove(0)
}

scenario!([lnd_0_22_bbolt]: figures_of_the_time_that_the_cluster_adds);
/// Measures the time of a call less the time between LND's record and its settled HTLC, directly and through the cluster.
async fn figures_of_the_time_that_the_cluster_adds(backend: Backend) {
    let setup = Payouts::start(backend.without_delay(), None).await;
    let mut samples = [Vec::new(), Vec::new()];
    let now_ns = || i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_nanos()).unwrap();
    for number in 0..180 {
        let order = setup.order(10).await;
        let client =
            if number % 2 == 0 { &setup.network.fronts[0].client } else { &setup.clients[number % 3] };
        setup.wait_idle().await;
        let started_ns = now_ns();
        assert!(succeeded(&order.send(client).await.unwrap()));
        let ended_ns = now_ns();
        let record = order.track(&setup.network.fronts[0].client).await.unwrap();
        let (before, after) =
            (record.creation_time_ns - started_ns, ended_ns - record.htlcs[0].resolve_time_ns);
        samples[number % 2].push([before, after, before + after, ended_ns - started_ns]);
    }
    let parts = ["before LND's record", "after the HTLC", "both", "the whole call"];
    for (part, name) in parts.iter().enumerate() {
        samples.iter_mut().for_each(|times| times.sort_unstable_by_key(|sample| sample[part]));
        for percent in [50, 99] {
            let at = |times: &Vec<[i64; 4]>| {
                Duration::from_nanos(times[times.len() * percent / 100][part].unsigned_abs())
            };
            let [direct, cluster] = samples.each_ref().map(at);
            println!("{name}, p{percent}: {direct:.1?} directly, {cluster:.1?} through the cluster");
        }
    }
    setup.network.end().await;
}
