//! Prepares payments of stateless invoices in advance.
//!
//! The payment hash and secret are issued with the cluster's keys by the same code that the API calls. Only the BOLT 11
//! signature is skipped, because no replica ever sees the encoded invoice again.

use super::onions::{OnionBuilder, PART_MSAT, PaymentShape, PreparedPayment, on_all_cores};
use crate::cluster::Cluster;
use anyhow::Result;
use mux_proto::mux::v1::{AddInvoiceRequest, add_invoice_request::What};
use mux_raft::{
    machine::model::{InvoiceKind, InvoiceTerms},
    types::{ApplicationId, Msat},
};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_lightning::secrets::{Issuer, KEY_EPOCH};
use std::time::Duration;

const INVOICE_EXPIRY: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub(super) struct PaymentGenerator {
    keys: ClusterKeys,
    expires_at_ms: u64,
    pub(super) onions: OnionBuilder,
    /// The application that owns the next invoices.
    pub(super) owner: Option<ApplicationId>,
}

impl PaymentGenerator {
    pub(super) async fn open(cluster: &Cluster) -> Result<Self> {
        let request = AddInvoiceRequest {
            amount_msat: PART_MSAT,
            what: Some(What::Description("sample".into())),
            expiry_secs: INVOICE_EXPIRY.as_secs(),
            stateless: true,
            ..AddInvoiceRequest::default()
        };
        let sample = cluster.merchant().add_invoice(request).await?;
        let onions = OnionBuilder::open(&cluster.lnds, &[sample.payment_request]).await?;
        let seed = ClusterSeed::load(&cluster.dir().join("cluster").join("seed"))?;
        Ok(Self {
            keys: ClusterKeys::derive(&seed),
            expires_at_ms: sample.expires_at_ms,
            onions,
            owner: None,
        })
    }

    pub(super) async fn make(&self, count: usize, shape: PaymentShape) -> Result<Vec<PreparedPayment>> {
        let generator = self.clone();
        on_all_cores(count, move |number| generator.payment(number, shape)).await
    }

    /// Prepares one payment. `number` selects the front nodes and channels.
    pub(super) fn payment(&self, number: usize, shape: PaymentShape) -> Result<PreparedPayment> {
        let terms = InvoiceTerms {
            kind: InvoiceKind::Stateless,
            amount_msat: Msat(shape.total_msat()),
            expires_at_ms: self.expires_at_ms,
            min_final_cltv: u16::try_from(self.onions.min_final_cltv).unwrap_or(u16::MAX),
            key_epoch: KEY_EPOCH,
        };
        let issuer = Issuer { owner: self.owner, ..Issuer::default() };
        let (secret, hash) = self.keys.secrets().issue_as(issuer, &terms, None, &mut rand::rng())?;
        self.onions.payment(number, shape, hash, secret)
    }
}
