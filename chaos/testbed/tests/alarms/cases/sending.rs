//! Outgoing payments.

use super::payments::assert_says;
use crate::case::Case;
use crate::monitored::MonitoredCluster;
use crate::observer::Surface;
use crate::support::{ALICE, SOON, TestCluster, wait_until};
use mux_proto::lndsim::v1::SetPayingRequest;
use mux_proto::mux::v1::BudgetLimits;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_testbed::cluster::{metric, until};
use mux_testbed::lndsim::payee::ForeignInvoice;
use std::fs;
use std::path::{Path, PathBuf};

/// The fee limit is the default of `muxcli`.
const LIMITS: BudgetLimits = BudgetLimits {
    payment_max_msat: 100_000_000,
    day_max_msat: 1_000_000_000,
    fee_base_msat: 10_000,
    fee_ppm: 10_000,
};

/// What a stopped LND also raises.
const OF_STOPPED_NODE: &[&str] = &["MuxCannotSend", "MuxNoStream", "MuxProxyAway", "MuxFrontNodeUnused"];

rows![
    stopping_the_only_paying_node_raises_cannot_send,
    a_revoked_paying_macaroon_raises_node_cannot_pay_without_a_payment,
    an_invalid_paying_macaroon_at_the_proxy_raises_node_cannot_pay_without_a_payment,
    a_payment_at_a_node_that_is_down_for_two_minutes_raises_payment_in_doubt,
    a_payment_that_is_held_for_an_hour_raises_payment_stuck,
    a_restore_raises_sending_needs_reconciliation,
    a_payment_of_most_of_a_budget_raises_budget_nearly_used,
    a_budget_beyond_the_outbound_liquidity_raises_sendable_low,
];

/// Returns a row whose LND may pay.
fn paying(alarm: &'static str) -> Case {
    Case::new(alarm).options(|options| options.paying_nodes = true)
}

/// Waits until `muxcli payment status` and the metric show the same largest payment, and it fits.
async fn wait_largest(world: &TestCluster, fits: fn(u64) -> bool) {
    let agree = || async {
        let shown = world.json(0, &["payment", "status"]).await["largest_payment_msat"].as_u64()?;
        let exported = metric(world.cluster.replicas[0].metrics, "mux_outgoing_largest_payment_msat").await?;
        (fits(shown) && exported as u64 == shown).then_some(())
    };
    Box::pin(wait_until("the largest payment fits", agree)).await;
}

/// Grants a budget, waits until the cluster can pay, and keeps the path of the budget's macaroon.
async fn grant(world: &mut MonitoredCluster, limits: BudgetLimits) {
    let macaroon = world.cluster.grant_budget("shop", limits).await.unwrap();
    world.keep(macaroon);
    wait_largest(world, |msat| msat > 0).await;
}

async fn pay(world: &TestCluster, macaroon: &Path, amount_msat: u64) {
    let invoice = ForeignInvoice::fresh(amount_msat).encode();
    world.cli(0, &["pay", "--yes", &invoice, "--macaroon", macaroon.to_str().unwrap()]).await;
}

async fn hold_htlcs(world: &TestCluster, is_held: bool) {
    let request = SetPayingRequest { hold_htlcs: Some(is_held), ..Default::default() };
    world.cluster.lnds[ALICE].control().set_paying(request).await.unwrap();
}

/// Starts a payment whose HTLC the receiver holds.
async fn begin_held(world: &mut MonitoredCluster) {
    grant(world, LIMITS).await;
    hold_htlcs(world, true).await;
    let macaroon: PathBuf = world.take();
    let mut client = world.cluster.replicas[0].client.with_macaroon(&macaroon).unwrap();
    let payment_request = ForeignInvoice::fresh(250_000).encode();
    let request = SendPaymentRequest { payment_request, fee_limit_sat: 10, ..Default::default() };
    let mut updates = client.router.send_payment_v2(request).await.unwrap().into_inner();
    while updates.message().await.unwrap().unwrap().htlcs.is_empty() {}
}

/// Asserts that no surface promises a payment, and that the headline has this cause.
async fn assert_down(world: &mut MonitoredCluster, cause: &str) {
    let overview = world.observer().read(Surface::Console).await.unwrap().json;
    let headline = &overview["sending"];
    assert!(headline["state"] == "down" && headline["text"].as_str().unwrap().contains(cause), "{headline}");
    wait_largest(world, |msat| msat == 0).await;
}

fn stopping_the_only_paying_node_raises_cannot_send() -> Case {
    paying("MuxCannotSend")
        .prepare(async |world| grant(world, LIMITS).await)
        .cause(async |world| world.cluster.lnds[ALICE].process.kill().await.unwrap())
        .also(OF_STOPPED_NODE)
        .check(async |world| {
            assert_says(world, "MuxCannotSend", &["alice cannot pay (it is unreachable)", "Start the node"])
                .await;
            assert_down(world, "alice cannot pay (it is unreachable)").await;
        })
        .remedy(async |world| {
            world.cluster.restart_lnd(ALICE).await.unwrap();
            wait_largest(world, |msat| msat > 0).await;
        })
}

/// A simulated LND that starts without its file bakes a new macaroon, and refuses the old one.
fn a_revoked_paying_macaroon_raises_node_cannot_pay_without_a_payment() -> Case {
    Case::new("MuxNodeCannotPay")
        .options(|options| (options.paying_nodes, options.lnd_proxies) = (true, false))
        .prepare(async |world| grant(world, LIMITS).await)
        .standing(&["MuxGuaranteeOff"])
        .cause(async |world| {
            let file = world.cluster.lnds[ALICE].paying_macaroon.clone();
            let revoked = fs::read(&file).unwrap();
            world.cluster.lnds[ALICE].process.kill().await.unwrap();
            fs::remove_file(&file).unwrap();
            world.cluster.restart_lnd(ALICE).await.unwrap();
            world.keep(fs::read(&file).unwrap());
            fs::write(&file, revoked).unwrap();
        })
        .also(&["MuxCannotSend"])
        .check(async |world| {
            let texts = ["refuses the replicas' paying macaroon", "verification failed", "replace the file"];
            assert_says(world, "MuxNodeCannotPay", &texts).await;
            assert_down(world, texts[0]).await;
        })
        .remedy(async |world| {
            let valid: Vec<u8> = world.take();
            fs::write(&world.cluster.lnds[ALICE].paying_macaroon, valid).unwrap();
            wait_largest(world, |msat| msat > 0).await;
            let status = world.json(0, &["payment", "status"]).await;
            assert!(
                status["nodes"][0]["problem"] == "" && status["nodes"][0]["last_error"] == "",
                "{status}"
            );
        })
}

fn an_invalid_paying_macaroon_at_the_proxy_raises_node_cannot_pay_without_a_payment() -> Case {
    /// The simulated LND cannot revoke only this macaroon, so its signature is changed. A second call restores it.
    fn change_signature(world: &TestCluster) {
        let file = world.cluster.lnds[ALICE].paying_macaroon.with_file_name("proxy-paying.macaroon");
        let mut macaroon = fs::read(&file).unwrap();
        *macaroon.last_mut().unwrap() ^= 1;
        fs::write(&file, macaroon).unwrap();
    }
    Case::new("MuxNodeCannotPay")
        .options(|options| (options.paying_nodes, options.proxy_cap_sat) = (true, Some(100_000)))
        .prepare(async |world| grant(world, LIMITS).await)
        .cause(async |world| change_signature(world))
        .also(&["MuxCannotSend"])
        .check(async |world| {
            let texts = ["the paying macaroon of its proxy is invalid", "verification failed", "muxd setup"];
            assert_says(world, "MuxNodeCannotPay", &texts).await;
            assert_down(world, texts[0]).await;
        })
        .remedy(async |world| {
            change_signature(world);
            wait_largest(world, |msat| msat > 0).await;
        })
}

fn a_payment_at_a_node_that_is_down_for_two_minutes_raises_payment_in_doubt() -> Case {
    paying("MuxPaymentInDoubt")
        .prepare(async |world| begin_held(world).await)
        .cause(async |world| {
            world.cluster.lnds[ALICE].process.kill().await.unwrap();
            let address = world.cluster.replicas[0].metrics;
            let is_in_doubt = || async move {
                metric(address, "mux_outgoing_payments_in_doubt").await.filter(|count| *count > 0.0)
            };
            until("two minutes have passed without a confirmation", 8 * SOON, is_in_doubt).await.unwrap();
        })
        .also(OF_STOPPED_NODE)
        .check(async |world| {
            assert_says(world, "MuxPaymentInDoubt", &["stays in flight", "muxcli payment status"]).await;
        })
        .remedy(async |world| world.cluster.restart_lnd(ALICE).await.unwrap())
}

/// The hour passes only for the cluster, so its time stays ahead of the node's clock.
fn a_payment_that_is_held_for_an_hour_raises_payment_stuck() -> Case {
    paying("MuxPaymentStuck")
        .prepare(async |world| begin_held(world).await)
        .standing(&["MuxTimeWrong", "MuxClockWrong"])
        .cause(async |world| {
            world.restart_with_clocks(&[61 * 60_000]).await;
            world.cli(0, &["cluster", "confirm-time", "--force"]).await;
        })
        .check(async |world| {
            assert_says(world, "MuxPaymentStuck", &["for more than an hour", "muxcli payment list"]).await;
        })
        .remedy(async |world| hold_htlcs(world, false).await)
}

fn a_restore_raises_sending_needs_reconciliation() -> Case {
    paying("MuxSendingNeedsReconciliation")
        .prepare(async |world| grant(world, LIMITS).await)
        .standing(&["MuxJournalGap", "MuxJournalNeedsBackup", "MuxNoFaultTolerance"])
        .cause(async |world| {
            let backup = world.covering_backup().await;
            world.cluster.lose_replicas().await.unwrap();
            Box::pin(world.restore_and_wait(&backup, &[])).await;
        })
        .check(async |world| {
            assert_says(world, "MuxSendingNeedsReconciliation", &["restored", "muxcli payment reconcile"])
                .await;
            assert_down(world, "has not reconciled its payments").await;
        })
        .remedy(async |world| {
            world.cli(0, &["payment", "reconcile", "--former-replicas-stopped"]).await;
        })
}

fn a_payment_of_most_of_a_budget_raises_budget_nearly_used() -> Case {
    paying("MuxBudgetNearlyUsed")
        .prepare(async |world| grant(world, BudgetLimits { day_max_msat: 100_000_000, ..LIMITS }).await)
        .cause(async |world| {
            let macaroon: PathBuf = world.take();
            pay(world, &macaroon, 95_000_000).await;
        })
        .check(async |world| {
            assert_says(world, "MuxBudgetNearlyUsed", &["more than 90%", "muxcli budget set"]).await;
        })
        .remedy(async |world| {
            let admin = world.cluster.budget_admin_macaroon().unwrap();
            let raise = ["budget", "set", "shop", "--per-day=0.01btc", "--macaroon", admin.to_str().unwrap()];
            world.cli(0, &raise).await;
        })
}

fn a_budget_beyond_the_outbound_liquidity_raises_sendable_low() -> Case {
    async fn allow(world: &TestCluster, amount: &str) {
        let admin = world.cluster.budget_admin_macaroon().unwrap();
        let limits = ["--per-payment", amount, "--per-day", amount, "--macaroon", admin.to_str().unwrap()];
        world.cli(0, &[&["budget", "set", "shop"][..], &limits].concat()).await;
    }
    paying("MuxSendableLow")
        .prepare(async |world| grant(world, LIMITS).await)
        .cause(async |world| allow(world, "100btc").await)
        .check(async |world| assert_says(world, "MuxSendableLow", &["may soon fail", "muxcli hints"]).await)
        .remedy(async |world| allow(world, "100000sat").await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for several probes; the stage `alarms` runs it"]
async fn the_largest_payment_fits_into_the_rest_of_the_cap_and_the_manuals_cap_allows_its_budget() {
    let started = TestCluster::start(|options| {
        (options.replicas, options.lnds, options.lnd_proxies) = (1, 1, true);
        (options.paying_nodes, options.proxy_cap_sat) = (true, Some(100_000));
    });
    let mut world = Box::pin(started).await;
    let macaroon = world.cluster.grant_budget("shop", LIMITS).await.unwrap();
    wait_largest(&world, |msat| msat == 99_000_000).await;
    pay(&world, &macaroon, 99_000_000).await;
    // The fee was 1,234 msat, which leaves 998,766 msat of the day's cap.
    wait_largest(&world, |msat| msat == 978_000).await;

    world.step("the proxy gets the manual's cap");
    let page = include_str!("../../../../../docs/sending.md");
    let per_payment = |command: &str| {
        let line = page.lines().find(|line| line.contains(command)).unwrap();
        line.split_once("--per-payment ").unwrap().1.split_once("sat").unwrap().0.parse::<u64>().unwrap()
    };
    let cap = format!("payment_max_sat = {}\nday_max_sat = 1000000", per_payment("$ muxd setup --sending"));
    let raise = |config: String| config.replace("payment_max_sat = 100000\nday_max_sat = 100000", &cap);
    Box::pin(world.reconfigure_proxy(ALICE, &raise)).await;
    wait_largest(&world, |msat| msat >= LIMITS.payment_max_msat).await;
    pay(&world, &macaroon, per_payment(" app add shop ") * 1_000).await;
}
