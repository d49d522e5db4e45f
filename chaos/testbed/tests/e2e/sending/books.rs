//! The ledger, the budget and `muxcli books check` after a payment of which the payee settled one part.

use super::*;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partly_settled_payment_is_booked_with_its_settled_part_and_checked_against_its_node() {
    let mut world = SendingCluster::start(|options| options.lnd_proxies = true).await;
    world.world.cluster.wait_newest_level(SOON).await.unwrap();
    let behavior = PayeeBehavior { hold_ms: 50, ..RouteResult::SettleOnePart.into() };
    let invoice = ForeignInvoice { behavior, ..ForeignInvoice::fresh(AMOUNT_MSAT) };
    let paid = send(world.spender(0), &invoice).await.unwrap();
    assert_eq!((paid.status(), paid.value_msat.unsigned_abs()), (PaymentStatus::Succeeded, AMOUNT_MSAT));

    let (sent_msat, fee_msat) = (AMOUNT_MSAT / 2, DEFAULT_FEE_MSAT / 2);
    let status = world.spender(0).sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap();
    let status = status.into_inner();
    assert_eq!((status.sent_msat, status.budgets[0].spent_msat), (sent_msat, sent_msat + fee_msat));
    let export = world.try_cli(1, &["ledger", "export", "--format", "jsonl"]).await;
    assert!(export.done() && export.err.contains("settled only 125000 of its 250000 msat"), "{export:?}");
    let row: Value = serde_json::from_str(&export.out).unwrap();
    assert_eq!(row["net_msat"], -(sent_msat + fee_msat).cast_signed());

    let report = wait_until("the books are equal", || async {
        let check = world.try_cli(2, &["books", "check", "--json"]).await;
        serde_json::from_str::<Value>(&check.out).ok().filter(|_| check.done())
    })
    .await;
    let outgoing = json!({ "payments": 1, "sent_msat": sent_msat, "routing_fee_msat": fee_msat });
    assert_eq!(report["outgoing"], outgoing);

    world.step("a paying node cannot be read");
    world.world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    let check = world.try_cli(2, &["books", "check"]).await;
    assert!(check.code == Some(3) && check.out.contains("outgoing payments were not compared"), "{check:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_that_is_resolved_with_a_settled_amount_counts_with_that_amount() {
    let mut world = SendingCluster::start(|_| {}).await;
    world.world.cluster.wait_newest_level(SOON).await.unwrap();
    world.set_paying(SetPayingRequest { hold_htlcs: Some(true), ..Default::default() }).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let mut updates = begin(world.spender(0), &invoice).await.unwrap();
    assert_eq!(updates.message().await.unwrap().unwrap().status(), PaymentStatus::InFlight);

    let admin = world.cluster.budget_admin_macaroon().unwrap();
    let (hash, preimage) = (invoice.hash().to_string(), hex::encode(invoice.preimage().0));
    let resolve =
        ["--macaroon", admin.to_str().unwrap(), "payment", "resolve", &hash, "--preimage", &preimage];
    for (settled, is_done) in
        [("251sat", false), ("0sat", false), ("100sat", true), ("100sat", true), ("99sat", false)]
    {
        let output = world.try_cli(0, &[&resolve[..], &["--settled", settled]].concat()).await;
        assert_eq!(output.done(), is_done, "{settled}: {output:?}");
    }
    let status = world.spender(0).sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap();
    assert_eq!((status.get_ref().sent_msat, status.get_ref().budgets[0].spent_msat), (100_000, 100_000));
}
