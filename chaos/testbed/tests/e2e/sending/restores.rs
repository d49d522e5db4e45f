//! Outgoing payments after a restore that replays the Raft log.

use super::*;
use mux_proto::mux::v1::ListOutgoingPaymentsRequest;
use mux_testbed::cluster::until;
use mux_testbed::receiver::{DeliveryFault, Receiver};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the reconciliation in real time; the stage `long-tests` runs it"]
async fn payouts_keep_their_owners_budgets_and_webhook_ids_and_sending_resumes() {
    let allow = ("webhooks.allow".to_owned(), "[\"127.0.0.1\"]".to_owned());
    let mut world =
        SendingCluster::start(|options| (options.lnd_proxies, options.settings) = (true, vec![allow])).await;
    let backup = world.covering_backup().await;
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let added = world.json(0, &["webhook", "add", &receiver.url("/"), "--payments"]).await;
    receiver.expect("/", added["secret"].as_str().unwrap()).unwrap();
    let mut desk = world.add_paying_app("desk").await;
    let [finished, held, new] = [(); 3].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    let paid = send(desk.clone(), &finished).await.unwrap();
    world.hold_htlcs(true).await;
    let _updates = applications::begin_held(desk.clone(), &held).await;
    kill_all(&mut world.world).await;
    world.hold_htlcs(false).await;

    let (report, _) = world.world.start_from_file(&backup, &[]).await;
    assert!(report.contains("Sending resumes by itself"), "{report}");
    assert_eq!(
        wait_until("the payout is tracked", || async { track(desk.clone(), &finished).await.ok() }).await,
        paid
    );
    let sent = until("sending resumes", 10 * SOON, || async { send(desk.clone(), &new).await.ok() });
    assert_paid(&sent.await.unwrap(), &new);
    assert_paid(&track(desk.clone(), &held).await.unwrap(), &held);

    let listed = desk.sending.list_outgoing_payments(ListOutgoingPaymentsRequest::default()).await.unwrap();
    let owners: Vec<_> = listed.get_ref().payments.iter().map(|payment| &payment.application).collect();
    assert_eq!(owners, ["desk"; 3]);
    let status = desk.sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.budgets[0].spent_msat, 3 * (AMOUNT_MSAT + DEFAULT_FEE_MSAT));
    let successes = || receiver.notes().told.into_iter().filter(|change| change.state == "SUCCEEDED");
    let has_last = || async { successes().find(|change| change.payment_hash == new.hash().to_string()) };
    wait_until("the last payout is announced", has_last).await;
    assert_eq!((successes().count(), receiver.notes().wrong), (3, vec![]));
    for invoice in [&finished, &held, &new] {
        assert_eq!(world.payers_of(invoice).await.len(), 1);
    }
}
