//! Parses BOLT 11 payment requests. The errors are LND's.

use super::bech32;
use lightning_invoice::RawBolt11Invoice;
use muxd_common::input::foreign_invoice::{ForeignInvoice, ForeignInvoiceError};
use muxd_common::input::payment_request::{bolt12_error, without_prefix};
use muxd_lightning::invoice::network_of;
use muxd_lightning::keys::Network;

/// BOLT 11's default expiry, in seconds.
const EXPIRY_S_DEFAULT: u64 = 3_600;

/// Parses an invoice from any node of this network.
pub(crate) fn parse(network: Network, text: &str) -> Result<ForeignInvoice, String> {
    let text = without_prefix(text);
    let invoice: ForeignInvoice = text.parse().map_err(|error: ForeignInvoiceError| {
        let known = bolt12_error(text).map(|error| error.to_string()).or_else(|| bech32::error_text(text));
        known.unwrap_or_else(|| error.to_string())
    })?;
    if network_of(invoice.currency(), network) != Some(network) {
        let name = match network {
            Network::Testnet => "testnet3",
            other => other.name(),
        };
        return Err(format!("invoice not for current active network '{name}'"));
    }
    Ok(invoice)
}

/// Returns the invoice's expiry, in seconds after its creation.
pub(crate) fn expiry_s(raw: &RawBolt11Invoice) -> i64 {
    let expiry = raw.expiry_time().map_or(EXPIRY_S_DEFAULT, |expiry| expiry.as_seconds());
    i64::try_from(expiry).unwrap_or(i64::MAX)
}
