use super::application::{Application, authorized};
use super::{SendingWorkload, WorkloadState};
use crate::check::sending::{ReportedStatus, Withdrawal};
use crate::lndsim::payee::{ForeignInvoice, PayeeBehavior, RouteResult};
use crate::sim::random;
use mux_proto::mux::v1::sending_service_client::SendingServiceClient;
use mux_proto::mux::v1::{BudgetLimits, SetBudgetRequest};
use mux_raft::network::PeerChannel;
use mux_raft::types::PaymentHash;
use muxd_replica::macaroon::Bakery;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const BUDGET_ADMIN_KEY: u64 = 1_000;
/// The root key of the budget with index 0.
pub(super) const FIRST_BUDGET_KEY: u64 = 1_001;

/// An amount that is above the balance of every node.
const TOO_MUCH_MSAT: u64 = 150_000_000_000;

/// The first budget, whose limits no payment reaches.
const WIDE: BudgetLimits = BudgetLimits {
    payment_max_msat: TOO_MUCH_MSAT,
    day_max_msat: 100 * TOO_MUCH_MSAT,
    fee_base_msat: 10_000,
    fee_ppm: 0,
};
/// The other budgets, which most runs use up.
const TIGHT: BudgetLimits =
    BudgetLimits { payment_max_msat: 900_000, day_max_msat: 1_200_000, fee_base_msat: 2_000, fee_ppm: 1_000 };
const BUDGETS: [BudgetLimits; 5] = [WIDE, TIGHT, TIGHT, TIGHT, TIGHT];

/// The mean interval between withdrawals.
const PAUSE: Duration = Duration::from_millis(500);
/// The number of withdrawals that sometimes start at once, to compete for the rest of a budget.
const BURST: usize = 4;
const WAITING_MAX: usize = 64;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The times for which the network holds an HTLC, in milliseconds.
const HOLDS_MS: [u64; 10] = [0, 0, 0, 30, 30, 300, 300, 2_000, 6_000, 20_000];

impl SendingWorkload {
    /// Runs the applications. `aliases` names the paying nodes.
    pub async fn run(self, replicas: Vec<PeerChannel>, aliases: Vec<&'static str>) {
        let rng = &mut random::stream(self.seed, "withdrawals");
        self.grant_budgets(&replicas, rng).await;
        while !self.is_stopped() {
            let budget = if rng.random_bool(0.3) { rng.random_range(1..BUDGETS.len()) } else { 0 };
            for _ in 0..if rng.random_bool(0.15) { BURST } else { 1 } {
                if self.state.lock().waiting >= WAITING_MAX {
                    break;
                }
                let invoice = self.draw_invoice(&aliases, rng);
                // The secret is random already. Most of these payments race with the first attempt.
                if invoice.secret[1] < 40 {
                    let WorkloadState { shared, history, now_ms, .. } = &mut *self.state.lock();
                    shared.push((*now_ms + u64::from(invoice.secret[2]).pow(2) / 32, invoice.clone()));
                    history.shared.insert(invoice.hash());
                }
                // Sometimes two workers of an application take the same withdrawal.
                for _ in 0..=usize::from(rng.random_bool(0.1)) {
                    let (application, workload) =
                        (self.application(terms_of(&invoice), budget, &replicas, rng), self.clone());
                    self.state.lock().waiting += 1;
                    tokio::spawn(async move {
                        Box::pin(application.withdraw()).await;
                        workload.state.lock().waiting -= 1;
                    });
                }
            }
            sleep(random::interval(rng, PAUSE)).await;
        }
        loop {
            let invoice = ForeignInvoice::new(rng.random(), 10_000, self.now_ms() / 1_000);
            let mut application = self.application(terms_of(&invoice), 0, &replicas, rng);
            if let ReportedStatus::Succeeded(..) = Box::pin(application.pay(WIDE.fee_base_msat)).await {
                return self.state.lock().has_paid_after_faults = true;
            }
            sleep(PAUSE).await;
        }
    }

    /// Grants the budgets at any replica, retrying until the cluster has a leader and the feature level for it.
    pub(super) async fn grant_budgets(&self, replicas: &[PeerChannel], rng: &mut StdRng) {
        let admin = Bakery::new(&self.keys).bake_budget_admin(BUDGET_ADMIN_KEY, &rng.random());
        self.state.lock().history.budgets = BUDGETS.into();
        for (limits, root_key_id) in BUDGETS.into_iter().zip(FIRST_BUDGET_KEY..) {
            let request =
                SetBudgetRequest { root_key_id, name: root_key_id.to_string(), limits: Some(limits) };
            for replica in replicas.iter().cycle() {
                let mut client = SendingServiceClient::new(replica.clone());
                let call = client.set_budget(authorized(request.clone(), &admin));
                if let Ok(Ok(_)) = timeout(CALL_TIMEOUT, Box::pin(call)).await {
                    break;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    pub(super) fn application(
        &self,
        (hash, amount_msat, payment_request): (PaymentHash, u64, String),
        budget: usize,
        replicas: &[PeerChannel],
        rng: &mut StdRng,
    ) -> Application {
        self.state.lock().history.withdrawals.insert(hash, Withdrawal { amount_msat, budget });
        Application {
            workload: self.clone(),
            replicas: replicas.to_vec(),
            macaroon: Bakery::new(&self.keys).bake_spending(FIRST_BUDGET_KEY + budget as u64, &rng.random()),
            hash,
            payment_request,
            is_own: false,
            rng: StdRng::from_rng(rng),
        }
    }

    fn draw_invoice(&self, aliases: &[&str], rng: &mut StdRng) -> ForeignInvoice {
        let amount_msat =
            if rng.random_bool(0.02) { TOO_MUCH_MSAT } else { rng.random_range(10_000..1_000_000) };
        let mut invoice = ForeignInvoice::new(rng.random(), amount_msat, self.now_ms() / 1_000);
        // The secret is random already, and another draw would change all later withdrawals of the seed.
        let success = match invoice.secret[0] {
            0..32 => RouteResult::SettleOnePart,
            32..48 => RouteResult::SettlePartsApart,
            _ => RouteResult::Succeed,
        };
        invoice.by_node =
            aliases.iter().map(|alias| ((*alias).to_owned(), draw_behavior(rng, success))).collect();
        invoice
    }
}

fn terms_of(invoice: &ForeignInvoice) -> (PaymentHash, u64, String) {
    (invoice.hash(), invoice.amount_msat.unwrap_or(0), invoice.encode())
}

pub(super) fn draw_behavior(rng: &mut StdRng, success: RouteResult) -> PayeeBehavior {
    PayeeBehavior {
        failing_routes: if rng.random_bool(0.25) { rng.random_range(1..=3) } else { 0 },
        result: match rng.random_range(0..20) {
            0 => RouteResult::Refuse,
            1..=5 => RouteResult::NoRoute,
            _ => success,
        },
        hold_ms: HOLDS_MS.choose(rng).copied().unwrap_or(0),
        fee_msat: rng.random_range(1..3_000),
    }
}
