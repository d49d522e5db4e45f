//! Stores a preimage in LND's invoice registry.
//!
//! LND defends an incoming HTLC on chain only if it finds the preimage in its witness cache or in one of its own invoices
//! (`isPreimageAvailable` in contractcourt/channel_arbitrator.go). An interceptor's SETTLE reaches the cache only on
//! LND 0.22, and only while the peer is online.

use super::permissions::is_permitted;
use super::{LndClient, LndError};
use bytes::Bytes;
use mux_machine::types::Preimage;
use mux_proto::lnrpc::{Invoice, lightning_client::LightningClient};

/// The memo that explains the invoice to an operator who lists the front node's invoices.
const MEMO: &str = "muxd: preimage for a protective force-close, do not pay";

/// The invoice's expiry in seconds. It far outlasts the HTLC, because LND may delete an expired invoice.
const EXPIRY_S: i64 = 7 * 24 * 3_600;

/// Returns whether a replica or a proxy added this invoice to store its preimage.
#[must_use]
pub fn stores_preimage(invoice: &Invoice) -> bool {
    invoice.memo == MEMO
}

impl LndClient {
    /// Adds an invoice with this preimage, unless LND already has one. Its payment request is discarded.
    pub(crate) async fn store_preimage(&self, preimage: &Preimage) -> Result<(), LndError> {
        match self.add_invoice(&preimage.0).await {
            Err(error) if error.is_duplicate_invoice() => Ok(()),
            result => result,
        }
    }

    /// Returns whether the macaroon permits [`Self::store_preimage`]. The probe sends a preimage that is too short: LND
    /// checks the macaroon first and then rejects the request, so no invoice is created. Retries until LND responds.
    pub async fn may_store_preimages(&self) -> bool {
        is_permitted(|| self.add_invoice(&[0])).await
    }

    async fn add_invoice(&self, preimage: &[u8]) -> Result<(), LndError> {
        let mut client = LightningClient::with_interceptor(self.channel.clone(), self.macaroon.clone());
        let r_preimage = Bytes::copy_from_slice(preimage);
        let invoice = Invoice { memo: MEMO.to_owned(), r_preimage, expiry: EXPIRY_S, ..Invoice::default() };
        self.once("AddInvoice", Box::pin(client.add_invoice(invoice))).await.map(drop)
    }
}
