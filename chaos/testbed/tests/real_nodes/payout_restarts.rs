//! Payouts through restarts of replicas and proxies and a stalled chain backend.

use super::payouts::{Order, PayingSetup, Payouts, paid, payments, succeeded};
use super::{Backend, Network, RpcClient, TIMEOUT, wait_until};
use futures::{StreamExt as _, stream};
use mux_proto::lnrpc::Payment;
use mux_testbed::cluster::until;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::time::sleep;
use tonic::Code;

const CONCURRENT: usize = 12;

/// The number of payouts between two faults.
const BETWEEN_FAULTS: usize = 40;

/// Longer than a fence.
const END_TIMEOUT: Duration = Duration::from_secs(150);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Drain,
    Terminate,
    Kill,
    ReloadProxies,
}

/// Pays like an application: after an error, it tracks the hash at another replica, and sends again if it is unknown.
async fn pay_out(clients: &[RpcClient], first: usize, order: &Order) -> Payment {
    let (started, mut is_unknown) = (Instant::now(), true);
    for client in clients.iter().cycle().skip(first) {
        let answer = if is_unknown { order.send(client).await } else { order.track(client).await };
        match answer {
            Ok(payment) => return payment,
            Err(status) => is_unknown = status.code() == Code::NotFound,
        }
        assert!(started.elapsed() < END_TIMEOUT, "{order:?} does not end");
        sleep(Duration::from_millis(50)).await;
    }
    unreachable!("the cycle does not end")
}

async fn inject(network: &mut Network, fault: Fault, at: usize) {
    network.step(&format!("{fault:?}"));
    match fault {
        Fault::Drain => {
            let is_drained =
                || async { network.cluster.muxcli(at, &["drain"]).await.ok().filter(|said| said.done()) };
            wait_until("the replica is drained", is_drained).await;
            assert!(network.cluster.replicas[at].process.ended(TIMEOUT).await.unwrap().success());
        }
        Fault::Terminate => {
            assert!(network.cluster.replicas[at].process.terminate(TIMEOUT).await.unwrap().success())
        }
        Fault::Kill => network.cluster.replicas[at].process.kill().await.unwrap(),
        Fault::ReloadProxies => {
            for proxy in &mut network.proxies {
                proxy.hand_over(TIMEOUT).await.unwrap();
            }
            return;
        }
    }
    network.cluster.restart_replica(at).unwrap();
    network.wait_ready().await;
}

/// Creates orders, of which every eighth is paid in eight parts.
async fn orders(setup: &Payouts, count: usize) -> Vec<Order> {
    let mut orders = Vec::new();
    for number in 0..count {
        let amount_sat = 1_000 + 8 * u16::try_from(number).unwrap();
        let mut order = setup.order(amount_sat.into()).await;
        if number % 8 == 0 {
            order.request.max_shard_size_msat = u64::from(amount_sat) * 1_000 / 8;
        }
        orders.push(order);
    }
    orders
}

async fn pay_all(clients: &[RpcClient], orders: &[Order], started: &Cell<usize>) -> Vec<Payment> {
    let payouts =
        stream::iter(orders).map(|order| pay_out(clients, started.replace(started.get() + 1), order));
    payouts.buffer_unordered(CONCURRENT).collect().await
}

/// Makes `count` payouts, and injects the faults in turn.
async fn pay_through(setup: &mut Payouts, count: usize, faults: &[Fault]) -> Vec<Payment> {
    let (orders, started) = (orders(setup, count).await, &Cell::new(0));
    let disturb = async {
        let mut due = BETWEEN_FAULTS / 2;
        for (number, fault) in faults.iter().cycle().enumerate() {
            until("more payouts have started", END_TIMEOUT, || async {
                (started.get() >= due).then_some(())
            })
            .await
            .unwrap();
            inject(&mut setup.network, *fault, (number + number / faults.len()) % 3).await;
            due = started.get() + BETWEEN_FAULTS / 2;
            if due >= count {
                return assert!(
                    number >= faults.len() - 1,
                    "the payouts ended before every fault had happened"
                );
            }
        }
    };
    tokio::join!(pay_all(&setup.clients, &orders, started), disturb).0
}

/// Pays while alice's chain backend is stalled, and checks that she gets no payment from ten seconds on.
async fn pay_through_a_stall(setup: &mut Payouts, count: usize) -> Vec<Payment> {
    let (early, late) = (orders(setup, count / 2).await, orders(setup, count / 2).await);
    let (clients, started) = (setup.clients.clone(), &Cell::new(0));
    let stall = async {
        wait_until("alice is paying", || async { (started.get() >= 2 * CONCURRENT).then_some(()) }).await;
        setup.network.step("alice's chain backend stalls");
        setup.network.fronts_chain.process.pause().unwrap();
        let stalled_at = UNIX_EPOCH.elapsed().unwrap();
        // Each replica notices the stall by itself.
        for at in 0..clients.len() {
            let is_reported = || async {
                let status = setup.network.cluster.muxcli(at, &["status"]).await.ok()?.out;
                status.contains("alice gets no new outgoing payments, because its chain").then_some(())
            };
            wait_until("the status names the cause", is_reported).await;
        }
        let paid = pay_all(&clients, &late, started).await;
        let records = payments(&setup.network.fronts[0].client).await;
        let last =
            records.iter().map(|record| Duration::from_nanos(record.creation_time_ns.unsigned_abs())).max();
        assert!(last.unwrap() < stalled_at + Duration::from_secs(10), "{last:?} {stalled_at:?}");
        setup.network.fronts_chain.process.resume().unwrap();
        paid
    };
    let (early, late) = tokio::join!(pay_all(&clients, &early, started), stall);
    [early, late].concat()
}

#[track_caller]
fn assert_none_failed(payments: &[Payment]) {
    let failed: Vec<_> = payments.iter().filter(|payment| !succeeded(payment)).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

scenario!(lnd: a_thousand_payouts_survive_restarts_unless_a_kill_loses_the_request);
async fn a_thousand_payouts_survive_restarts_unless_a_kill_loses_the_request(backend: Backend) {
    let paying =
        PayingSetup { cap_sat: Some((100_000, 100_000_000)), is_bob_proxied: true, hint_fee_msat: 0 };
    let mut setup = Box::pin(Payouts::start_with(backend, paying)).await;
    let before_msat = setup.balance_msat().await;
    let mut reported = Box::pin(pay_through_a_stall(&mut setup, 150)).await;
    reported.extend(
        Box::pin(pay_through(&mut setup, 600, &[Fault::Drain, Fault::ReloadProxies, Fault::Terminate])).await,
    );
    assert_none_failed(&reported);
    let with_kills = Box::pin(pay_through(&mut setup, 250, &[Fault::Kill])).await;
    // A kill fails only a payment whose request never reached LND.
    for failed in with_kills.iter().filter(|payment| !succeeded(payment)) {
        let shown = setup.muxcli(true, &["payment", "show", &failed.payment_hash]).await.out;
        assert!(shown.contains("the request did not reach the front node"), "{shown}");
    }
    reported.extend(with_kills);
    setup.assert_books(&paid(reported), &BTreeSet::new(), before_msat).await;
    setup.network.end().await;
}

scenario!(lnd: without_proxies_a_rolling_restart_fails_no_payout);
async fn without_proxies_a_rolling_restart_fails_no_payout(backend: Backend) {
    let mut setup = Box::pin(Payouts::start(backend, None)).await;
    assert_none_failed(&Box::pin(pay_through(&mut setup, 240, &[Fault::Drain, Fault::Terminate])).await);
    for front in &setup.network.fronts {
        assert_none_failed(&payments(&front.client).await);
    }
    setup.network.end().await;
}
