//! Lets the cluster that `demo --keep` leaves running send payments.

use super::DemoError;
use crate::{cluster::Cluster, lndsim::payee::ForeignInvoice};
use mux_proto::{lndsim::v1::SetPayingRequest, mux::v1::BudgetLimits};
use std::path::PathBuf;

/// 1,000,000 sat per payment, 10,000,000 sat per day, and fees of up to 10 sat plus 1 %.
pub(super) const LIMITS: BudgetLimits = BudgetLimits {
    payment_max_msat: 1_000_000_000,
    day_max_msat: 10_000_000_000,
    fee_base_msat: 10_000,
    fee_ppm: 10_000,
};

const EXAMPLE_MSAT: u64 = 2_100_000;

/// What a visitor needs to send a payment.
pub(super) struct SendingExample {
    pub(super) spending_macaroon: PathBuf,
    pub(super) budget_admin_macaroon: PathBuf,
    /// An invoice that the simulated LND nodes can pay.
    pub(super) invoice: String,
}

impl SendingExample {
    /// Grants the budget `demo`, and gives the two LND nodes a route to each other.
    pub(super) async fn prepare(cluster: &Cluster) -> Result<Self, DemoError> {
        for (from, to) in [(0, 1), (1, 0)] {
            let neighbour_port = Some(cluster.lnds[to].control_address.port().into());
            let request = SetPayingRequest { neighbour_port, ..SetPayingRequest::default() };
            let set = cluster.lnds[from].control().set_paying(request).await;
            set.map_err(|status| DemoError::StepFailed(format!("cannot connect the LND nodes: {status}")))?;
        }
        Ok(Self {
            spending_macaroon: cluster.grant_budget("demo", LIMITS).await?,
            budget_admin_macaroon: cluster.budget_admin_macaroon()?,
            invoice: ForeignInvoice::fresh(EXAMPLE_MSAT).encode(),
        })
    }
}
