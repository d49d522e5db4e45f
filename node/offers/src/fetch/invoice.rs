//! A verified invoice.

use super::PATHS_USED_MAX;
use super::error::FetchError;
use crate::fields;
use crate::path::{FirstNode, hops_from};
use lightning::blinded_path::payment::BlindedPaymentPath;
use lightning::offers::invoice::Bolt12Invoice;
use lightning::types::features::Bolt12InvoiceFeatures;
use lightning::util::ser::Writeable as _;
use mux_machine::types::{Msat, PaymentHash};
use muxd_lightning::blinding::{BlindedInvoice, PaymentPath};
use secp256k1::PublicKey;
use std::collections::BTreeSet;

/// An invoice that answers the cluster's request and can be paid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedInvoice {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The signed invoice, which starts with "lni1".
    pub invoice: String,
    /// The total amount, which is the requested one.
    pub amount_msat: Msat,
    /// The offer's description, which is untrusted.
    pub description: String,
    /// The name of the offer's issuer, which is untrusted.
    pub issuer: String,
    /// The invoice's expiry.
    pub expires_at_ms: u64,
    /// The key that signed the invoice.
    pub node_id: PublicKey,
    /// Whether the payment may have several parts. If not, the BOLT 11 wrapper must not allow them either.
    pub allows_mpp: bool,
    created_at_s: u64,
    expiry_s: u32,
    paths: Vec<BlindedPaymentPath>,
}

impl FetchedInvoice {
    /// Checks the fields that the payee chose.
    pub(super) fn payable(invoice: &Bolt12Invoice, now_ms: u64) -> Result<Self, FetchError> {
        // LDK also knows trampoline payments, which LND cannot make.
        let mut supported = Bolt12InvoiceFeatures::empty();
        supported.set_basic_mpp_required();
        if invoice.invoice_features().requires_unknown_bits_from(&supported) {
            return Err(FetchError::Features);
        }
        let created_at_s = invoice.created_at().as_secs();
        let expiry_s = u32::try_from(invoice.relative_expiry().as_secs()).unwrap_or(u32::MAX);
        let expires_at_ms = created_at_s.saturating_add(expiry_s.into()).saturating_mul(1_000);
        if expires_at_ms <= now_ms {
            return Err(FetchError::InvoiceExpired);
        }
        let (amount, allows_mpp) = (invoice.amount_msats(), invoice.invoice_features().supports_basic_mpp());
        let usable = invoice.payment_paths().iter().filter(|path| {
            let info = &path.payinfo;
            !info.features.requires_unknown_bits()
                && info.htlc_minimum_msat <= amount.min(info.htlc_maximum_msat)
                && (allows_mpp || amount <= info.htlc_maximum_msat)
        });
        let paths: Vec<_> = usable.take(PATHS_USED_MAX).cloned().collect();
        if paths.is_empty() {
            return Err(FetchError::NoPath);
        }
        Ok(Self {
            hash: PaymentHash(invoice.payment_hash().0),
            invoice: fields::bech32("lni1", &invoice.encode()),
            amount_msat: Msat(amount),
            description: invoice.description().map_or("", |text| text.0).to_owned(),
            issuer: invoice.issuer().map_or("", |text| text.0).to_owned(),
            expires_at_ms,
            node_id: invoice.signing_pubkey(),
            allows_mpp,
            created_at_s,
            expiry_s,
            paths,
        })
    }

    /// Returns the different starts of the usable paths.
    #[must_use]
    pub fn first_nodes(&self) -> Vec<FirstNode> {
        let nodes: BTreeSet<_> =
            self.paths.iter().map(|path| FirstNode::from(path.introduction_node())).collect();
        nodes.into_iter().collect()
    }

    /// Returns what a payer needs. A path that starts at a channel is left out unless `resolve` knows its node.
    pub fn to_blinded(&self, resolve: impl Fn(&FirstNode) -> Option<PublicKey>) -> BlindedInvoice {
        let resolved = |path: &BlindedPaymentPath| {
            Some(PaymentPath {
                first_node: match FirstNode::from(path.introduction_node()) {
                    FirstNode::Key(key) => key,
                    channel => resolve(&channel)?,
                },
                path_key: path.blinding_point(),
                hops: hops_from(path.blinded_hops()),
                fee_base_msat: path.payinfo.fee_base_msat,
                fee_ppm: path.payinfo.fee_proportional_millionths,
                cltv_delta: path.payinfo.cltv_expiry_delta,
                htlc_min_msat: path.payinfo.htlc_minimum_msat,
                htlc_max_msat: path.payinfo.htlc_maximum_msat,
            })
        };
        BlindedInvoice {
            hash: self.hash,
            amount_msat: self.amount_msat,
            created_at_s: self.created_at_s,
            expiry_s: self.expiry_s,
            allows_mpp: self.allows_mpp,
            paths: self.paths.iter().filter_map(resolved).collect(),
        }
    }
}
