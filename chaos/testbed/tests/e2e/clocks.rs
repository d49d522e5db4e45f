//! Wrong clocks on most replicas and on the host of a restore. The front nodes' clocks are right.

use crate::support::{TestCluster, wait_until};
use lightning_invoice::Bolt11Invoice;
use mux_proto::mux::v1::{AddInvoiceRequest, Invoice, InvoiceState};
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::ledger::unix_ms;
use mux_testbed::payer::{PaymentDefect, PaymentPlan};
use muxd_common::time::format_ms;

const HOUR_MS: i64 = 3_600_000;
pub(crate) const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
const AMOUNT_MSAT: u64 = 400_000;

pub(crate) fn is_now(time_ms: u64) -> bool {
    time_ms.abs_diff(unix_ms()) < 120_000
}

impl TestCluster {
    /// Waits until `muxcli doctor` has this finding about the time, or none.
    async fn wait_time_alarm(&self, words: Option<&str>) {
        wait_until(&format!("doctor says {words:?}"), || async {
            let out = self.try_cli(0, &["doctor", "--json"]).await.out;
            let is_ok = || out.contains("clocks") && !out.contains("MuxTimeWrong");
            words.map_or_else(is_ok, |words| out.contains(words)).then_some(())
        })
        .await;
    }

    /// Returns the ledger of the hour around the present.
    async fn recent_ledger(&self) -> String {
        let [from, to] = [unix_ms() - 1_800_000, unix_ms() + 1_800_000]
            .map(|time_ms| format_ms(time_ms).replace(' ', "T"));
        let said = self.try_cli(0, &["ledger", "export", "--from", &from, "--to", &to]).await;
        // After a restore of records from the future, the export reports that as a gap.
        assert!(said.done() || said.out.contains("may be dated in the future"), "{said:?}");
        said.out
    }

    /// Pays a new invoice of this replica, and checks every date that a payer, an application or an accountant sees.
    async fn settle_with_right_dates(&mut self, at: usize, stateless: bool) -> Invoice {
        let request =
            AddInvoiceRequest { amount_msat: AMOUNT_MSAT, expiry_secs: 60, stateless, ..Default::default() };
        let client = &self.cluster.replicas[at].client;
        let added =
            wait_until("an invoice", || async { client.add_invoice(request.clone()).await.ok() }).await;
        let decoded: Bolt11Invoice = added.payment_request.parse().unwrap();
        assert!(is_now(decoded.duration_since_epoch().as_secs() * 1_000), "{decoded:?}");
        let hash = PaymentHash::try_from(&*added.hash).unwrap();
        self.pay_settled(PaymentPlan::new("dated", added.payment_request, 1)).await;
        let paid = self.wait_state(hash, InvoiceState::Settled).await;
        let dates = [added.expires_at_ms, paid.created_at_ms, paid.expires_at_ms, paid.finalized_at_ms];
        assert!(dates.into_iter().all(is_now), "{paid:?}");
        assert!(self.recent_ledger().await.contains(&hash.to_string()));
        paid
    }

    async fn assert_unpayable(&self, payment_request: &str) {
        let plan = PaymentPlan::new("expired", payment_request, 1);
        assert_eq!(
            self.pay(PaymentPlan { deviation: PaymentDefect::Expired, ..plan }).await.settled_msat(),
            0
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clocks_that_are_hours_ahead_cause_no_early_expiry_and_no_wrong_dates() {
    let mut world = TestCluster::start(|_| {}).await;
    let ((text, hash), held) = (world.invoice(AMOUNT_MSAT).await, Preimage([1; 32]));
    let holding = world.accept_hold(&held).await;

    world.restart_with_clocks(&[8 * HOUR_MS, 8 * HOUR_MS, 0]).await;
    world.wait_time_alarm(Some("front nodes do not confirm them")).await;
    world.settle_hold(&held, holding).await;
    world.settle_with_right_dates(0, false).await;
    let refused = world.try_cli(0, &["cluster", "confirm-time"]).await;
    assert!(refused.err.contains("but the front nodes' clocks show"), "{refused:?}");

    world.restart_with_clocks(&[0; 3]).await;
    world.pay_settled(PaymentPlan::new("still open", text, 1)).await;
    assert!(is_now(world.wait_state(hash, InvoiceState::Settled).await.finalized_at_ms));
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for an alarm, and restarts the cluster"]
async fn a_cluster_that_was_down_for_a_month_advances_log_time_before_accepting_htlcs() {
    let mut world = TestCluster::start(|options| options.start_as.wall_offset_ms = -30 * 24 * HOUR_MS).await;
    let (text, hash) = world.invoice(AMOUNT_MSAT).await;
    world.wait_time_alarm(Some("differs from the replicas' clocks")).await;

    world.restart_with_clocks(&[0; 3]).await;
    world.assert_unpayable(&text).await;
    world.wait_state(hash, InvoiceState::Expired).await;
    world.settle_with_right_dates(1, false).await;
    world.wait_time_alarm(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "restores twice"]
async fn a_restore_with_a_clock_a_year_ahead_warns_and_keeps_dates_and_indexes_correct() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let (text, _) = world.invoice(AMOUNT_MSAT).await;
    let backup = world.covering_backup().await;
    world.cluster.lose_replicas().await.unwrap();

    world.cluster.replicas[0].start_as.wall_offset_ms = YEAR_MS;
    let output = world.restore_and_wait(&backup, &[]).await;
    assert!(output.contains("WARNING: this host's clock shows"), "{output}");
    let paid = world.settle_with_right_dates(0, true).await;
    assert!(is_now(paid.settle_index / mux_raft::machine::restore::NUMBERS_PER_MS), "{paid:?}");

    world.cluster.lose_replicas().await.unwrap();
    world.cluster.replicas[0].start_as.wall_offset_ms = 0;
    let output = world.restore_and_wait(&backup, &[]).await;
    assert!(output.contains("Recovered payments: 1 ") && !output.contains("records dated"), "{output}");
    world.pay_settled(PaymentPlan::new("still open", text, 1)).await;
    world.settle_with_right_dates(0, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "restarts the cluster twice, and restores it"]
async fn log_time_a_year_ahead_raises_an_alarm_and_confirm_time_corrects_only_new_dates() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let before = world.settle_with_right_dates(0, false).await;
    let stateless = world.load.invoice(AMOUNT_MSAT, false, 0).await.unwrap().payment_request;
    let backup = world.covering_backup().await;

    world.step("an operator confirms wrong clocks");
    world.restart_with_clocks(&[YEAR_MS; 3]).await;
    world.cli(0, &["cluster", "confirm-time", "--force"]).await;
    let future = world.settle_new("in the future", AMOUNT_MSAT, 1).await;
    let dated = world.wait_state(future, InvoiceState::Settled).await;

    world.step("the clocks are right again");
    world.restart_with_clocks(&[0; 3]).await;
    world.wait_time_alarm(Some("dated in the future")).await;
    wait_until("the correction", || async {
        world.try_cli(1, &["cluster", "confirm-time"]).await.done().then_some(())
    })
    .await;
    world.wait_time_alarm(None).await;
    world.assert_unpayable(&stateless).await;
    let corrected = world.settle_with_right_dates(1, false).await;
    world.settle_with_right_dates(2, true).await;
    assert_eq!(world.wait_state(future, InvoiceState::Settled).await, dated);
    let ledger = world.recent_ledger().await;
    assert!(ledger.contains(&hex::encode(&before.hash)) && !ledger.contains(&future.to_string()), "{ledger}");
    let brief = world.load.invoice(AMOUNT_MSAT, true, 1).await.unwrap();
    let expired = world.wait_state(PaymentHash::try_from(&*brief.hash).unwrap(), InvoiceState::Expired).await;
    assert!(
        expired.finalized_at_ms >= expired.expires_at_ms && is_now(expired.finalized_at_ms),
        "{expired:?}"
    );
    world.cli(0, &["books", "check"]).await;

    world.step("the journals do not carry the error into a restore");
    world.cluster.lose_replicas().await.unwrap();
    let output = world.restore_and_wait(&backup, &[]).await;
    assert!(!output.contains("records dated") && output.contains("with muxd 0.11.0 or later"), "{output}");
    let recovered = PaymentHash::try_from(&*corrected.hash).unwrap();
    assert_eq!(
        world.wait_state(recovered, InvoiceState::Settled).await.decided_at_ms,
        corrected.decided_at_ms
    );
    assert_eq!(world.wait_state(future, InvoiceState::Settled).await.decided_at_ms, dated.decided_at_ms);
    world.assert_unpayable(&stateless).await;
    world.settle_with_right_dates(0, false).await;
}
