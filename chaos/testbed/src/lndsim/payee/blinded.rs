//! The receiver's invoices with a blinded path, whose only hop has the payment secret as its data.

use super::{ForeignInvoice, MIN_FINAL_CLTV};
use lightning_invoice::Bolt11Invoice;
use mux_raft::types::Msat;
use muxd_common::input::foreign_invoice::ForeignInvoice as DecodedInvoice;
use muxd_lightning::blinding::{BlindedHop, BlindedInvoice, PaymentPath};
use secp256k1::PublicKey;

impl ForeignInvoice {
    /// Returns this invoice with one path at `node`. Its payment always has the default behavior.
    #[must_use]
    pub fn blinded(&self, node: PublicKey) -> BlindedInvoice {
        let amount_msat = self.amount_msat.unwrap_or(0);
        let path = PaymentPath {
            first_node: node,
            path_key: node,
            hops: vec![BlindedHop { node_id: node, encrypted_data: self.secret.to_vec() }],
            fee_base_msat: 0,
            fee_ppm: 0,
            cltv_delta: MIN_FINAL_CLTV as u16,
            htlc_min_msat: 1,
            htlc_max_msat: amount_msat,
        };
        BlindedInvoice {
            hash: self.hash(),
            amount_msat: Msat(amount_msat),
            created_at_s: self.created_s,
            expiry_s: u32::try_from(self.expiry_s).unwrap_or(u32::MAX),
            allows_mpp: true,
            paths: vec![path],
        }
    }
}

/// Returns the ordinary invoice behind a payment request (bLIP 39) with the path of [`ForeignInvoice::blinded`].
pub(in crate::lndsim) fn unblind(text: &str) -> Option<Bolt11Invoice> {
    let decoded: DecodedInvoice = text.parse().ok()?;
    let hop = decoded.blinded_paths.first()?.blinded_path.as_ref()?.blinded_hops.last()?;
    let secret = <[u8; 32]>::try_from(&hop.encrypted_data[..]).ok()?;
    let mut invoice =
        ForeignInvoice::new(secret, decoded.amount_msat?, decoded.data.timestamp.as_unix_timestamp());
    invoice.expiry_s = decoded.expiry_time()?.as_seconds();
    (invoice.hash() == decoded.hash).then(|| invoice.encode())?.parse().ok()
}
