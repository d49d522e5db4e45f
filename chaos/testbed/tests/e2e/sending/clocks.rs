//! Outgoing payments and time: a request that expires, and a cluster whose time was a year ahead.

use super::*;
use crate::clocks::{YEAR_MS, is_now};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits 10 s for a request to expire"]
async fn lnd_refuses_a_request_that_arrives_after_its_expiry() {
    let world = SendingCluster::start(|options| options.lnds = 1).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    world.set_paying(SetPayingRequest { delay_before_check_ms: Some(11_000), ..Default::default() }).await;
    let _updates = super::begin(world.spender(0), &invoice).await.unwrap();
    let has_expired = || async {
        let shown = world.json(0, &["payment", "show", &invoice.hash().to_string()]).await;
        shown["attempts"][0].to_string().contains("macaroon has expired").then_some(())
    };
    crate::support::wait_until("the first attempt has failed", has_expired).await;
    assert!(world.payers_of(&invoice).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits 81 s for a fence"]
async fn payments_are_sent_and_reconciled_after_the_dates_were_corrected() {
    let mut world = SendingCluster::start(|_| {}).await;
    let [corrected, restored] = [(); 2].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    let pay_with_right_date = async |world: &SendingCluster, invoice| {
        world.wait_connected(0).await;
        let paid = send(world.spender(0), invoice).await.unwrap();
        assert_paid(&paid, invoice);
        assert!(is_now(paid.creation_date.unsigned_abs() * 1_000), "{paid:?}");
    };
    world.world.restart_with_clocks(&[YEAR_MS; 3]).await;
    world.cli(0, &["cluster", "confirm-time", "--force"]).await;
    let backup = world.cluster.dir().join("backup");
    world.cli(0, &["backup", "save", backup.to_str().unwrap()]).await;

    world.step("the operator corrects the dates");
    world.world.restart_with_clocks(&[0; 3]).await;
    let confirm = || async { world.try_cli(0, &["cluster", "confirm-time"]).await.done().then_some(()) };
    wait_until("the correction", confirm).await;
    pay_with_right_date(&world, &corrected).await;

    world.step("a backup from the future is restored");
    kill_all(&mut world.world).await;
    restore(&mut world.world, &backup, 0, &[]).await;
    world.world.cluster.wait_ready(SOON).await.unwrap();
    world.wait_connected(0).await;
    let admin = world.spender(0).with_macaroon(&world.cluster.budget_admin_macaroon().unwrap());
    let request = ReconcilePaymentsRequest { former_replicas_stopped: true };
    assert_eq!(admin.unwrap().sending.reconcile_payments(request).await.unwrap().get_ref().adopted, 1);
    pay_with_right_date(&world, &restored).await;
}
