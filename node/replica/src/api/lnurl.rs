//! Invoices for Lightning addresses.

use super::add_invoice::{Origin, Wanted};
use super::context::Context;
use super::error::ApiError;
use crate::lnurl::{Issuer, NotIssued, Order};
use muxd_lightning::invoice::InvoiceDescription;
use std::time::Duration;
use tokio::time::Instant;

/// A wallet, and whoever looks at it, does not wait for longer.
const PATIENCE: Duration = Duration::from_secs(5);

#[async_trait::async_trait]
impl Issuer for Context {
    /// Without a memo nothing is stored, and no quorum is needed.
    async fn issue(&self, order: Order) -> Result<String, NotIssued> {
        let origin = if order.memo.is_empty() { Origin::Stateless } else { Origin::Own };
        let wanted = Wanted {
            amount_msat: order.amount,
            description: InvoiceDescription::Hash(order.description_hash),
            memo: order.memo,
            label: Some(self.keys.secrets().label(&order.address)),
            origin,
            ..Wanted::default()
        };
        match self.make(&wanted, Instant::now() + PATIENCE).await {
            Ok(made) => Ok(made.payment_request),
            Err(error) => {
                tracing::debug!(%error, "no invoice for a Lightning address");
                Err(if matches!(error, ApiError::Invalid(_)) { NotIssued::Amount } else { NotIssued::Now })
            }
        }
    }
}
