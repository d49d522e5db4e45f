//! Outgoing payments through real processes, checked against the money that left the simulated LND nodes.

mod applications;
mod books;
mod canceling;
mod clocks;
mod internal_payments;
mod maintenance;
mod pay;
mod restores;
mod shares;
mod slow_nodes;

use crate::restore::{kill_all, restore};
use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use mux_proto::{
    lndsim::v1::{SetPayingRequest, StopChainBackendRequest},
    lnrpc::{Payment, payment::PaymentStatus},
    mux::v1::{
        BakeSpendingMacaroonRequest, BudgetLimits, GetSendingStatusRequest, ReconcilePaymentsRequest,
        SetBudgetRequest,
    },
    routerrpc::{SendPaymentRequest, TrackPaymentRequest},
};
use mux_testbed::{
    cluster::{ClusterOptions, ReplicaClient},
    lndsim::payee::{DEFAULT_FEE_MSAT, ForeignInvoice, PayeeBehavior, RouteResult},
};
use muxd_replica::macaroon::Standard;
use std::path::PathBuf;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

const AMOUNT_MSAT: u64 = 250_000;
const LIMITS: BudgetLimits =
    BudgetLimits { payment_max_msat: 1_000_000, day_max_msat: 10_000_000, fee_base_msat: 5_000, fee_ppm: 0 };

/// A cluster with one budget.
#[derive(derive_more::Deref)]
struct SendingCluster {
    #[deref]
    world: TestCluster,
    spending_macaroon: PathBuf,
}

impl SendingCluster {
    async fn start(change: impl FnOnce(&mut ClusterOptions)) -> Self {
        let world = TestCluster::start(|options| {
            options.paying_nodes = true;
            change(options);
        });
        let world = world.await;
        let spending_macaroon = world.cluster.grant_budget("shop", LIMITS).await.unwrap();
        let this = Self { world, spending_macaroon };
        for at in 0..this.cluster.replicas.len() {
            this.wait_connected(at).await;
        }
        this
    }

    /// Waits until a replica is connected to all its paying nodes.
    async fn wait_connected(&self, at: usize) {
        wait_until("the replica reaches its paying nodes", || async {
            let status =
                self.spender(at).sending.get_sending_status(GetSendingStatusRequest {}).await.ok()?;
            status.get_ref().nodes.iter().all(|node| node.connected).then_some(())
        })
        .await;
    }

    /// Returns a client of this replica that pays from the budget.
    fn spender(&self, at: usize) -> ReplicaClient {
        self.cluster.replicas[at].client.with_macaroon(&self.spending_macaroon).unwrap()
    }

    async fn set_paying(&self, request: SetPayingRequest) {
        for lnd in &self.cluster.lnds {
            lnd.control().set_paying(request).await.unwrap();
        }
    }

    /// Returns the alias of a node for each time that it paid the invoice.
    async fn payers_of(&self, invoice: &ForeignInvoice) -> Vec<String> {
        let mut payers = Vec::new();
        for lnd in &self.cluster.lnds {
            let payouts = lnd.payouts().await.unwrap().payouts;
            let own = payouts.iter().filter(|payout| payout.payment_hash.as_ref() == invoice.hash().0);
            payers.extend(own.map(|_| lnd.alias.clone()));
        }
        payers
    }

    /// Tracks a payment until the replica reports its final state.
    async fn wait_final(&self, at: usize, invoice: &ForeignInvoice) -> Payment {
        let tracked = || async { track(self.spender(at), invoice).await.ok() };
        wait_until("the replica reports the payment's final state", tracked).await
    }
}

async fn begin(mut client: ReplicaClient, invoice: &ForeignInvoice) -> Result<Streaming<Payment>, Status> {
    // As RoboSats sets `amp`, and as applications ask for no fee limit.
    let request = SendPaymentRequest {
        payment_request: invoice.encode(),
        fee_limit_sat: i64::MAX,
        amp: true,
        ..Default::default()
    };
    Ok(client.router.send_payment_v2(request).await?.into_inner())
}

async fn send(client: ReplicaClient, invoice: &ForeignInvoice) -> Result<Payment, Status> {
    final_state(begin(client, invoice).await?).await
}

async fn track(mut client: ReplicaClient, invoice: &ForeignInvoice) -> Result<Payment, Status> {
    let request =
        TrackPaymentRequest { payment_hash: invoice.hash().0.to_vec().into(), no_inflight_updates: false };
    final_state(client.router.track_payment_v2(request).await?.into_inner()).await
}

async fn final_state(mut updates: Streaming<Payment>) -> Result<Payment, Status> {
    loop {
        let payment = timeout(SOON, updates.message()).await.expect("the payment should end")?.unwrap();
        if payment.status() != PaymentStatus::InFlight {
            return Ok(payment);
        }
    }
}

#[track_caller]
fn assert_paid(payment: &Payment, invoice: &ForeignInvoice) {
    assert_eq!(payment.status(), PaymentStatus::Succeeded, "{payment:?}");
    assert_eq!(payment.payment_preimage, hex::encode(invoice.preimage().0));
    assert_eq!(payment.fee_msat.unsigned_abs(), DEFAULT_FEE_MSAT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_through_a_proxy_is_known_at_every_replica_and_is_not_sent_again() {
    let world = SendingCluster::start(|options| options.lnd_proxies = true).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    assert_eq!(track(world.spender(1), &invoice).await.unwrap_err().code(), Code::NotFound);
    let paid = send(world.spender(0), &invoice).await.unwrap();
    assert_paid(&paid, &invoice);
    assert_eq!(paid.htlcs[0].route.as_ref().unwrap().hops.len(), 2);
    let detail = format!("hash {}, {AMOUNT_MSAT} msat, fee {DEFAULT_FEE_MSAT} msat", invoice.hash());
    let is_entry =
        |line: &str| ["audit", &detail, "root_key", "127.0.0.1"].iter().all(|part| line.contains(part));
    wait_until("the audit log has the payment", || async {
        world.log(0).lines().any(is_entry).then_some(())
    })
    .await;

    assert_eq!(track(world.spender(1), &invoice).await.unwrap(), paid);
    let again = send(world.spender(2), &invoice).await.unwrap_err();
    assert_eq!((again.code(), again.message()), (Code::AlreadyExists, "invoice is already paid"));
    assert_eq!(world.payers_of(&invoice).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_front_node_pays_if_one_has_no_route_or_is_down() {
    let mut world = SendingCluster::start(|_| {}).await;
    for (without_route, payer) in [("alice", "bob"), ("bob", "alice")] {
        let by_node = vec![(without_route.to_owned(), RouteResult::NoRoute.into())];
        let invoice = ForeignInvoice { by_node, ..ForeignInvoice::fresh(AMOUNT_MSAT) };
        assert_paid(&send(world.spender(0), &invoice).await.unwrap(), &invoice);
        assert_eq!(world.payers_of(&invoice).await, [payer]);
    }

    for (down, payer) in [(ALICE, "bob"), (BOB, "alice")] {
        world.step(&format!("only {payer} is running"));
        world.world.cluster.lnds[down].process.kill().await.unwrap();
        let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
        assert_paid(&send(world.spender(0), &invoice).await.unwrap(), &invoice);
        world.world.cluster.restart_lnd(down).await.unwrap();
        assert_eq!(world.payers_of(&invoice).await, [payer]);
        wait_until("the restarted node answers", || async {
            let unknown = track(world.spender(0), &ForeignInvoice::fresh(AMOUNT_MSAT)).await;
            unknown.is_err_and(|status| status.code() == Code::NotFound).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_replica_completes_the_payments_of_a_killed_replica() {
    let mut world = SendingCluster::start(|_| {}).await;
    let (held, delayed) = (ForeignInvoice::fresh(AMOUNT_MSAT), ForeignInvoice::fresh(AMOUNT_MSAT));
    let wait_for = async |world: &SendingCluster, expected: (u32, u32)| {
        wait_until("the nodes have the expected HTLCs and delayed requests", || async {
            let (alice, bob) = (world.cluster.lnds[ALICE].payouts(), world.cluster.lnds[BOB].payouts());
            let (alice, bob) = (alice.await.ok()?, bob.await.ok()?);
            let found =
                (alice.htlcs_in_flight + bob.htlcs_in_flight, alice.delayed_requests + bob.delayed_requests);
            (found == expected).then_some(())
        })
        .await;
    };

    world.step("one payment has an HTLC in flight, and the request of another has not reached LND");
    world.set_paying(SetPayingRequest { hold_htlcs: Some(true), ..Default::default() }).await;
    let updates = begin(world.spender(0), &held).await.unwrap();
    wait_for(&world, (1, 0)).await;
    world.set_paying(SetPayingRequest { delay_before_check_ms: Some(5_000), ..Default::default() }).await;
    let _updates = begin(world.spender(0), &delayed).await.unwrap();
    wait_for(&world, (1, 1)).await;

    world.step("their sender is killed, and the request arrives after the other replicas found no record");
    world.world.cluster.replicas[0].process.kill().await.unwrap();
    final_state(updates).await.unwrap_err();
    wait_for(&world, (2, 0)).await;
    world.set_paying(SetPayingRequest { hold_htlcs: Some(false), ..Default::default() }).await;
    for invoice in [&held, &delayed] {
        assert_paid(&world.wait_final(1, invoice).await, invoice);
        assert_eq!(world.payers_of(invoice).await.len(), 1);
    }
}

impl SendingCluster {
    /// Starts a payment that needs three HTLCs, one after the other, and returns once the first one is reported.
    async fn begin_slow_payment(&self, at: usize) -> ForeignInvoice {
        let behavior = PayeeBehavior { failing_routes: 2, hold_ms: 600, ..PayeeBehavior::default() };
        let invoice = ForeignInvoice { behavior, ..ForeignInvoice::fresh(AMOUNT_MSAT) };
        let mut updates = begin(self.spender(at), &invoice).await.unwrap();
        while updates.message().await.unwrap().unwrap().htlcs.is_empty() {}
        invoice
    }

    async fn assert_paid_by_one_attempt(&self, at: usize, invoice: &ForeignInvoice) {
        assert_paid(&self.wait_final(at, invoice).await, invoice);
        let shown = self.json(at, &["payment", "show", &invoice.hash().to_string()]).await;
        assert_eq!(shown["attempts"].as_array().unwrap().len(), 1, "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_through_a_proxy_survives_a_proxy_reload_and_a_kill_of_the_sending_replica() {
    let mut world = SendingCluster::start(|options| (options.lnds, options.lnd_proxies) = (1, true)).await;
    let invoice = world.begin_slow_payment(0).await;
    world.world.cluster.lnds[ALICE].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
    world.assert_paid_by_one_attempt(0, &invoice).await;

    let invoice = world.begin_slow_payment(0).await;
    world.world.cluster.replicas[0].process.kill().await.unwrap();
    world.assert_paid_by_one_attempt(1, &invoice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_proxy_a_shutdown_waits_for_its_payments() {
    let mut world = SendingCluster::start(|options| options.lnds = 1).await;
    let invoice = world.begin_slow_payment(0).await;
    assert!(world.world.cluster.replicas[0].process.terminate(SOON).await.unwrap().success());
    world.assert_paid_by_one_attempt(1, &invoice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_stalled_chain_backend_gets_no_payment_and_is_reported() {
    let world = SendingCluster::start(|options| options.replicas = 1).await;
    for (stalled, payer) in [(BOB, "alice"), (ALICE, "bob")] {
        for (at, lnd) in world.cluster.lnds.iter().enumerate() {
            let request = StopChainBackendRequest { stop: at == stalled, ..Default::default() };
            lnd.control().stop_chain_backend(request).await.unwrap();
        }
        let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
        assert_paid(&send(world.spender(0), &invoice).await.unwrap(), &invoice);
        assert_eq!(world.payers_of(&invoice).await, [payer]);
    }
    let is_reported = || async {
        let alarms = world.json(0, &["status"]).await["sending_alarms"].to_string();
        alarms.contains("alice gets no new outgoing payments, because its chain backend").then_some(())
    };
    wait_until("the status names the cause", is_reported).await;
    let status = world.json(0, &["payment", "status"]).await;
    let bob = status["nodes"].as_array().unwrap().iter().find(|node| node["alias"] == "bob").unwrap();
    assert!(status["largest_payment_msat"] == bob["sendable_msat"] && bob["sendable_msat"] != 0, "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payment_lookups_succeed_while_an_exclusive_node_is_down() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    let admin = world.cluster.budget_admin_macaroon().unwrap();
    let declare = ["--macaroon", admin.to_str().unwrap(), "payment", "exclusive", "alice"];
    assert!(world.try_cli(0, &declare[2..]).await.err.contains("budget admin macaroon"));
    world.cli(0, &declare).await;
    world.world.cluster.lnds[ALICE].process.kill().await.unwrap();
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    assert_eq!(track(world.spender(0), &invoice).await.unwrap_err().code(), Code::NotFound);
    world.cli(0, &[&declare[..], &["--off"]].concat()).await;
    assert_eq!(track(world.spender(0), &invoice).await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_existing_credential_pays_or_grants_a_budget() {
    let world = SendingCluster::start(|options| options.replicas = 1).await;
    let status = world.spender(0).sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap();
    let root_key_id = status.get_ref().budgets[0].root_key_id;
    let client = |file: &PathBuf| world.cluster.replicas[0].client.with_macaroon(file).unwrap();
    let existing = Standard::ALL.map(|standard| world.cluster.lnd_macaroon(standard));
    let existing = [&existing[..], std::slice::from_ref(&world.cluster.macaroon)].concat();
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);

    for file in existing.iter().chain([&world.cluster.budget_admin_macaroon().unwrap()]) {
        match send(client(file), &invoice).await {
            Ok(payment) => assert_eq!(payment.status(), PaymentStatus::Failed, "{file:?}"),
            Err(status) => assert_eq!(status.message(), "permission denied", "{file:?}"),
        }
    }
    assert_eq!(world.payers_of(&invoice).await, [""; 0]);

    for file in existing.iter().chain([&world.spending_macaroon]) {
        let mut sending = client(file).sending;
        let budget = SetBudgetRequest { root_key_id: 77_777, name: "mine".into(), limits: Some(LIMITS) };
        let granted = sending.set_budget(budget).await.unwrap_err();
        let baked =
            sending.bake_spending_macaroon(BakeSpendingMacaroonRequest { root_key_id }).await.unwrap_err();
        for refusal in [granted, baked] {
            let is_denied =
                refusal.code() == Code::PermissionDenied || refusal.message() == "permission denied";
            assert!(is_denied, "{file:?}: {refusal:?}");
        }
    }
    assert_paid(&send(world.spender(0), &invoice).await.unwrap(), &invoice);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_paying_nodes_even_a_macaroon_with_a_budget_does_not_pay() {
    let world = SendingCluster::start(|options| (options.replicas, options.paying_nodes) = (1, false)).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    assert_eq!(send(world.spender(0), &invoice).await.unwrap().status(), PaymentStatus::Failed);
    assert_eq!(track(world.spender(0), &invoice).await.unwrap().status(), PaymentStatus::Failed);
    for lnd in &world.cluster.lnds {
        assert_eq!(lnd.payouts().await.unwrap(), Default::default(), "no request should reach {}", lnd.alias);
    }
}

/// `chaos/tests/tools/sim_node/reconciliation.rs` tests the reconciliation itself, in simulated time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_does_not_send_before_its_payments_are_reconciled() {
    restore_a_backup_that_lacks_payments(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the fence in real time; the stage `long-tests` runs it"]
async fn applications_track_the_payments_that_a_restored_cluster_adopted() {
    restore_a_backup_that_lacks_payments(true).await;
}

async fn restore_a_backup_that_lacks_payments(reconciles: bool) {
    let mut world = SendingCluster::start(|_| {}).await;
    let [before, after, new] = [(); 3].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    assert_paid(&send(world.spender(0), &before).await.unwrap(), &before);
    let (desk, swap) = (world.add_paying_app("desk").await, world.add_paying_app("swap").await);
    // In the backup, one application has this hash in flight. That payment fails, and another application pays the hash.
    let contested = ForeignInvoice::fresh(AMOUNT_MSAT);
    let refused = ForeignInvoice { behavior: RouteResult::Refuse.into(), ..contested.clone() };
    world.hold_htlcs(true).await;
    let updates = begin(desk.clone(), &refused).await.unwrap();
    let backup = world.cluster.dir().join("backup");
    world.cli(0, &["backup", "save", backup.to_str().unwrap()]).await;
    world.hold_htlcs(false).await;
    assert_eq!(final_state(updates).await.unwrap().status(), PaymentStatus::Failed);
    assert_paid(&send(swap.clone(), &contested).await.unwrap(), &contested);
    assert_paid(&send(desk.clone(), &after).await.unwrap(), &after);
    kill_all(&mut world.world).await;

    world.step("the restored cluster reports only what its backup proves");
    restore(&mut world.world, &backup, 0, &[]).await;
    world.world.cluster.wait_ready(SOON).await.unwrap();
    world.wait_connected(0).await;
    assert_paid(&world.wait_final(0, &before).await, &before);
    let spender = || world.spender(0);
    for answer in [track(spender(), &after).await, track(spender(), &new).await, send(spender(), &new).await]
    {
        let status = answer.unwrap_err();
        assert!(status.code() == Code::Unavailable && status.message().contains("reconcile"), "{status:?}");
    }

    assert_eq!(track(swap.clone(), &contested).await.unwrap_err().code(), Code::Unavailable);

    world.step("the operator must confirm that the original cluster is stopped");
    let mut admin = spender().with_macaroon(&world.cluster.budget_admin_macaroon().unwrap()).unwrap().sending;
    let unconfirmed =
        admin.reconcile_payments(ReconcilePaymentsRequest { former_replicas_stopped: false }).await;
    assert_eq!(unconfirmed.unwrap_err().code(), Code::FailedPrecondition);
    if !reconciles {
        return;
    }

    world.step("the operator reconciles the payments");
    let reconciled =
        admin.reconcile_payments(ReconcilePaymentsRequest { former_replicas_stopped: true }).await;
    assert_eq!(reconciled.unwrap().get_ref().adopted, 2);

    for (sender, invoice) in [(&desk, &after), (&swap, &contested)] {
        assert_paid(&track(sender.clone(), invoice).await.unwrap(), invoice);
        assert_eq!(send(sender.clone(), invoice).await.unwrap_err().code(), Code::AlreadyExists);
    }
    assert_paid(&track(spender(), &after).await.unwrap(), &after);
    assert_eq!(send(spender(), &after).await.unwrap_err().code(), Code::AlreadyExists);
    assert_paid(&send(spender(), &new).await.unwrap(), &new);
    for invoice in [&before, &after, &contested, &new] {
        assert_eq!(world.payers_of(invoice).await.len(), 1);
    }
}
