//! Creates invoices for Lightning addresses, and reports their status to payers.

use crate::handlers::shared::add_invoice::{InvoiceParams, PreimageSource};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::view;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::{ApplicationId, Preimage};
use muxd_lightning::invoice::{self, InvoiceDescription};
use muxd_replica::lnurl::{InvoiceRequest, IssueError, Issuer, Payee, Payees};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for creating an invoice. Wallets and their users do not wait longer.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(5);

#[async_trait::async_trait]
impl Issuer for Context {
    /// Creates a stateless invoice, which needs no quorum, unless there is a memo to store.
    async fn issue(&self, order: InvoiceRequest) -> Result<String, IssueError> {
        let origin =
            if order.memo.is_empty() { PreimageSource::Stateless } else { PreimageSource::Provisional };
        let wanted = InvoiceParams {
            amount_msat: order.amount,
            description: InvoiceDescription::Hash(order.description_hash),
            memo: order.memo,
            label: Some(self.keys.secrets().label(&order.address)),
            origin,
            ..InvoiceParams::default()
        };
        match self.create_invoice(&wanted, Instant::now() + ISSUE_TIMEOUT).await {
            Ok(created) => Ok(created.payment_request),
            Err(error) => {
                tracing::debug!(%error, "could not create an invoice for a Lightning address");
                Err(if matches!(error, ApiError::Invalid(_)) { IssueError::Amount } else { IssueError::Now })
            }
        }
    }

    /// Reads this replica's state without a read barrier, so that addresses work without a quorum.
    fn find_payee(&self, configured: &Payees, typed: &str) -> Option<Payee> {
        if configured.domain().is_none() {
            return self.addresses.current().payee(typed);
        }
        let name = configured.name_in(typed)?;
        let name = name.split('+').next().unwrap_or_default().trim();
        if self.read_cluster(|state| state.applications.addresses().contains_key(name)) {
            self.addresses.current().payee(typed)
        } else {
            configured.find(typed)
        }
    }

    async fn issue_for(&self, owner: ApplicationId, order: InvoiceRequest) -> Result<String, IssueError> {
        self.for_application(owner).issue(order).await
    }

    fn status_token(&self, payment_request: &str) -> Option<String> {
        Some(self.keys.secrets().status_token(payment_request))
    }

    /// Reads this replica's state without a read barrier. Payers poll, and an invoice that is SETTLED stays so.
    async fn settled_preimage(&self, payment_request: &str) -> Result<Option<Preimage>, IssueError> {
        if self.consensus.state().suspension().awaits_proxies() {
            return Err(IssueError::Now);
        }
        let own =
            invoice::parse(&self.keys, self.config.network, payment_request).map_err(|_| IssueError::Now)?;
        let found = self.find_invoice(own.hash).await.map_err(|_| IssueError::Now)?;
        let settled = found.filter(|found| found.invoice.state == InvoiceState::Settled);
        Ok(settled.and_then(|found| view::preimage(&self.keys, &found.invoice)))
    }
}
