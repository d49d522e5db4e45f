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
