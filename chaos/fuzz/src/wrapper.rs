//! A BOLT 11 payment request with blinded paths.

use crate::payee::{NETWORK, PAYEE, rng};
use bitcoin::bech32::{Bech32, Fe32, Fe32IterExt as _, Hrp};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_lightning::wrapper::{with_paths, wrap};

const PREFIX: &str = "lnbcrt20n";
const CHECKSUM_CHARS: usize = 6;

/// Parses `data` as the five-bit groups of a payment request with a valid checksum, and keeps only its first path.
pub fn run(data: &[u8]) {
    narrow(data);
}

/// A wrapper with two paths.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut invoice = PAYEE.invoice.clone();
    invoice.paths.extend_from_within(..);
    let text = wrap(&invoice, NETWORK, "tea", &mut rng()).expect("the invoice should be valid");
    let groups = text[PREFIX.len() + 1..text.len() - CHECKSUM_CHARS].chars().flat_map(Fe32::from_char);
    vec![groups.map(Fe32::to_u8).collect()]
}

fn narrow(data: &[u8]) -> Option<ForeignInvoice> {
    let groups = data.iter().flat_map(|byte| Fe32::try_from(byte % 32));
    let text: String = groups.with_checksum::<Bech32>(&Hrp::parse_unchecked(PREFIX)).chars().collect();
    let whole: ForeignInvoice = text.parse().ok()?;
    let first = whole.blinded_paths.get(..1)?;
    let narrowed: ForeignInvoice =
        with_paths(&whole, &[0], &mut rng()).parse().expect("a wrapper should stay valid with fewer paths");
    assert_eq!((narrowed.hash, narrowed.amount_msat), (whole.hash, whole.amount_msat));
    assert_eq!(narrowed.blinded_paths, first);
    Some(narrowed)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_accepted() {
        assert!(super::narrow(&super::seeds()[0]).is_some());
    }
}
