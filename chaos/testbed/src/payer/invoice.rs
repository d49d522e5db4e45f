//! The fields of a BOLT 11 invoice that a payer needs. `lightning-invoice` validates the signature and semantics.

use lightning_invoice::Bolt11Invoice;
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret};
use std::{str::FromStr as _, time::Duration};

/// Why the payer cannot pay an invoice.
#[derive(Debug, thiserror::Error)]
pub enum InvoiceError {
    /// The text is not a valid BOLT 11 invoice.
    #[error("not a BOLT 11 invoice: {0}")]
    Parse(String),
    /// The invoice has no usable route hint, and a node without channels is unreachable without one.
    #[error("the invoice has no single-hop route hint")]
    NoHint,
    /// A front node cannot follow its hop of a blinded path.
    #[error("a front node's hop of a blinded path is unreadable, or has another fee than the path")]
    BlindedPath,
}

/// A route hint: one hop from a front node to the payee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvoiceRouteHint {
    /// The front node.
    pub front: NodePubkey,
    /// Virtual short channel id.
    pub scid: u64,
    /// The hop's base fee.
    pub fee_base_msat: u32,
    /// The hop's proportional fee, in parts per million.
    pub fee_ppm: u32,
    /// The hop's CLTV expiry delta, in blocks.
    pub cltv_delta: u16,
}

impl InvoiceRouteHint {
    /// Returns the front node's fee for forwarding `amount_msat`, or `None` on overflow.
    #[must_use]
    pub fn fee_msat(&self, amount_msat: u64) -> Option<u64> {
        Msat(amount_msat).hop_fee(Msat(u64::from(self.fee_base_msat)), self.fee_ppm).map(|fee| fee.0)
    }
}

/// A parsed invoice.
#[derive(Clone, Debug)]
pub struct PayableInvoice {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment secret to put in the onion.
    pub secret: PaymentSecret,
    /// The node that signed the invoice, which is the virtual node.
    pub payee: NodePubkey,
    /// The amount, or `None` if the payer chooses it.
    pub amount_msat: Option<u64>,
    /// The minimum final CLTV expiry delta, in blocks.
    pub min_final_cltv: u32,
    /// Whether the payee accepts multi-part payments.
    pub multi_part: bool,
    /// The route hints, most preferred first.
    pub hints: Vec<InvoiceRouteHint>,
    /// The expiry time, measured from the Unix epoch.
    pub expires_at: Duration,
}

impl PayableInvoice {
    /// Parses and validates an invoice.
    ///
    /// # Errors
    /// [`InvoiceError`] if it is not valid BOLT 11 or has no single-hop route hint.
    pub fn parse(text: &str) -> Result<Self, InvoiceError> {
        let invoice =
            Bolt11Invoice::from_str(text).map_err(|error| InvoiceError::Parse(format!("{error:?}")))?;
        let hints: Vec<InvoiceRouteHint> = invoice
            .route_hints()
            .iter()
            .filter(|hint| hint.0.len() == 1)
            .map(|hint| &hint.0[0])
            .map(|hop| InvoiceRouteHint {
                front: NodePubkey(hop.src_node_id.serialize()),
                scid: hop.short_channel_id,
                fee_base_msat: hop.fees.base_msat,
                fee_ppm: hop.fees.proportional_millionths,
                cltv_delta: hop.cltv_expiry_delta,
            })
            .collect();
        if hints.is_empty() {
            return Err(InvoiceError::NoHint);
        }
        let hash: &[u8] = invoice.payment_hash().as_ref();
        Ok(Self {
            hash: PaymentHash::try_from(hash).map_err(|error| InvoiceError::Parse(error.to_string()))?,
            secret: PaymentSecret(invoice.payment_secret().0),
            payee: NodePubkey(invoice.get_payee_pub_key().serialize()),
            amount_msat: invoice.amount_milli_satoshis(),
            min_final_cltv: u32::try_from(invoice.min_final_cltv_expiry_delta())
                .map_err(|_| InvoiceError::Parse("min_final_cltv_expiry_delta too large".into()))?,
            multi_part: invoice.features().is_some_and(|features| features.supports_basic_mpp()),
            expires_at: invoice.expires_at().unwrap_or(Duration::MAX),
            hints,
        })
    }
}
