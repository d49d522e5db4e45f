//! The reconciliation of outgoing payments after a restore, which waits for the fences of the original cluster.

use super::{ALIASES, SingleReplicaFixture, keys};
use crate::sim_support::{PATIENCE, REPLICA, simulate, soon};
use mux_chaos::lndsim::core::Command;
use mux_chaos::lndsim::payee::{DEFAULT_FEE_MSAT, ForeignInvoice};
use mux_proto::lndsim::v1::OpenChannelRequest;
use mux_proto::lnrpc::{Payment, payment::PaymentStatus};
use mux_proto::mux::v1::sending_service_client::SendingServiceClient;
use mux_proto::mux::v1::{BudgetLimits, ReconcilePaymentsRequest, SetBudgetRequest};
use mux_proto::routerrpc::{SendPaymentRequest, TrackPaymentRequest, router_client::RouterClient};
use mux_raft::backup::{BackupFrames, BackupLabel};
use mux_raft::consensus::Consensus as _;
use mux_raft::types::Scope;
use muxd_replica::config::{PayingNode, Security};
use muxd_replica::macaroon::{Bakery, METADATA_KEY, Macaroon};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status, Streaming};

const BUDGET_KEY: u64 = 1_001;
const LIMITS: BudgetLimits =
    BudgetLimits { payment_max_msat: 1_000_000, day_max_msat: 10_000_000, fee_base_msat: 5_000, fee_ppm: 0 };

fn authorized<T>(message: T, macaroon: &Macaroon) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(METADATA_KEY, hex::encode(macaroon.to_bytes()).parse().unwrap());
    request
}

async fn assert_paid(answer: Result<Response<Streaming<Payment>>, Status>, invoice: &ForeignInvoice) {
    let (mut updates, mut last) = (answer.unwrap().into_inner(), Payment::default());
    while last.status() != PaymentStatus::Succeeded {
        last = soon(updates.message()).await.unwrap().unwrap_or_else(|| panic!("not paid: {last:?}"));
    }
    assert_eq!(last.payment_preimage, hex::encode(invoice.preimage().0));
    assert_eq!(last.fee_msat.unsigned_abs(), DEFAULT_FEE_MSAT);
}

/// Returns the time of a payment's row in the ledger.
fn booked_at_ms(world: &SingleReplicaFixture, invoice: &ForeignInvoice) -> u64 {
    let ledger = world.replica.state().scoped(Scope::Cluster).ledger().unwrap();
    let rows = [ledger.rows_from(0).unwrap(), ledger.loose_rows(&(0..u64::MAX))].concat();
    rows.iter().find(|row| row.hash.0 == invoice.hash().0).unwrap().time_ms
}

#[test]
fn a_restored_cluster_sends_only_after_it_has_adopted_the_payments_that_its_backup_lacks() {
    simulate(async {
        let paying =
            |alias: &str| PayingNode { alias: alias.into(), macaroon: format!("{alias}.paying").into() };
        let mut security = Security::default();
        security.paying_nodes.extend(ALIASES.map(paying));
        let world = SingleReplicaFixture::start_with(security.clone()).await;
        let (api, bakery) = (world.wires.channel("api"), Bakery::new(&keys()));
        let admin = bakery.bake_budget_admin(1_000, &rand::random());
        let spender = bakery.bake_spending(BUDGET_KEY, &rand::random());
        let send = async |invoice: &ForeignInvoice| {
            let payment_request = invoice.encode();
            let request = SendPaymentRequest { payment_request, fee_limit_sat: 5, ..Default::default() };
            RouterClient::new(api.clone()).send_payment_v2(authorized(request, &spender)).await
        };
        let mut sending = SendingServiceClient::new(api.clone());
        for lnd in &world.lnds {
            let funds =
                OpenChannelRequest { capacity_sat: 1_000_000, local_sat: 1_000_000, ..Default::default() };
            lnd.running.command(Command::OpenChannel(funds)).unwrap();
        }
        // In this time, the feature level rises and the replica learns of the funds.
        sleep(PATIENCE).await;
        let budget = SetBudgetRequest { root_key_id: BUDGET_KEY, name: "shop".into(), limits: Some(LIMITS) };
        sending.set_budget(authorized(budget, &admin)).await.unwrap();

        let [before, after, new] = [(); 3].map(|()| ForeignInvoice::fresh(250_000));
        assert_paid(send(&before).await, &before).await;
        let frames = BackupFrames::of(world.replica.state(), [0; 32], BackupLabel::default(), REPLICA, 0);
        let backup = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&backup, frames.flat_map(Result::unwrap).collect::<Vec<u8>>()).unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_paid(send(&after).await, &after).await;
        let original_ms = booked_at_ms(&world, &after);
        world.node.stop().await;
        world.replica.shutdown().await;
        drop(world.node);

        let (net, backup) = ((world.wires, world.clock), Some(backup.path()));
        let world = Box::pin(SingleReplicaFixture::start_replica(net, world.lnds, security, backup)).await;
        // Time alone does not allow sending again.
        sleep(PATIENCE).await;
        assert!(send(&new).await.unwrap_err().message().contains("reconcile"));
        let (began, request) = (Instant::now(), ReconcilePaymentsRequest { former_replicas_stopped: true });
        let reconciled = sending.reconcile_payments(authorized(request, &admin)).await.unwrap();
        assert_eq!(reconciled.get_ref().adopted, 1);
        assert!(began.elapsed() > Duration::from_secs(80), "the longest fence must have passed");
        assert!(booked_at_ms(&world, &after).abs_diff(original_ms) < 5_000, "the row should keep its time");

        let track =
            TrackPaymentRequest { payment_hash: after.hash().0.to_vec().into(), no_inflight_updates: false };
        let tracked = RouterClient::new(api.clone()).track_payment_v2(authorized(track, &spender)).await;
        assert_paid(tracked, &after).await;
        assert_eq!(send(&after).await.unwrap_err().code(), Code::AlreadyExists);
        assert_paid(send(&new).await, &new).await;
        for invoice in [&before, &after, &new] {
            let payouts = world.lnds.iter().flat_map(|lnd| lnd.running.payouts().payouts);
            assert_eq!(payouts.filter(|payout| payout.payment_hash.as_ref() == invoice.hash().0).count(), 1);
        }
        world.stop().await;
    });
}
