//! The 16-byte encoding of invoice terms.

use mux_machine::machine::model::{InvoiceKind, InvoiceTerms};
use mux_machine::types::Msat;
use zeroize::Zeroizing;

/// Maximum amount that a payment secret can encode, in msat (61 bits).
pub const SECRET_AMOUNT_MSAT_MAX: u64 = (1 << AMOUNT_BITS) - 1;

/// Latest expiry that a payment secret can encode, in seconds since the Unix epoch (40 bits).
pub const EXPIRY_S_MAX: u64 = (1 << 40) - 1;

/// The key epoch of new secrets. Only owned invoices and the stateless invoices of a restored cluster have another.
pub const KEY_EPOCH: u8 = 0;

const AMOUNT_BITS: u32 = 61;

/// The top bit of the packed kind, which is set if an owned invoice has a label. Such a label is short enough for
/// random bytes to match it by chance.
pub(super) const HAS_SHORT_LABEL: u8 = 0x80;

/// The reason why invoice terms cannot be encoded in a payment secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TermsError {
    /// The amount exceeds [`SECRET_AMOUNT_MSAT_MAX`].
    #[error("an amount of {0} msat does not fit into a payment secret")]
    Amount(u64),
    /// The expiry exceeds [`EXPIRY_S_MAX`], or is not a whole number of seconds.
    #[error("an expiry of {0} ms since the epoch does not fit into a payment secret")]
    Expiry(u64),
    /// The key epoch is not [`KEY_EPOCH`].
    #[error(
        "cannot issue a payment secret for key epoch {0} (the key rotation counter): only 0 is supported"
    )]
    KeyEpoch(u8),
    /// The wrong function was called for this invoice kind: only hold invoices use a client-supplied hash.
    #[error(
        "cannot issue a payment secret for a {0:?} invoice: only hold invoices use a client-supplied hash, and they require one"
    )]
    Kind(InvoiceKind),
}

/// Packs terms as kind (3 bits) ‖ amount (61) ‖ expiry in seconds (40) ‖ min_final_cltv (16) ‖ key epoch (8).
pub(super) fn pack(terms: &InvoiceTerms) -> Result<Zeroizing<[u8; 16]>, TermsError> {
    let amount = terms.amount_msat.0;
    if amount > SECRET_AMOUNT_MSAT_MAX {
        return Err(TermsError::Amount(amount));
    }
    let expiry_s = terms.expires_at_ms / 1000;
    if expiry_s > EXPIRY_S_MAX || !terms.expires_at_ms.is_multiple_of(1000) {
        return Err(TermsError::Expiry(terms.expires_at_ms));
    }
    if terms.key_epoch != KEY_EPOCH {
        return Err(TermsError::KeyEpoch(terms.key_epoch));
    }
    let first = kind_code(terms.kind) << AMOUNT_BITS | amount;
    let second = expiry_s << 24 | u64::from(terms.min_final_cltv) << 8 | u64::from(terms.key_epoch);
    let mut packed = Zeroizing::new([0; 16]);
    let (left, right) = packed.split_at_mut(8);
    left.copy_from_slice(&first.to_be_bytes());
    right.copy_from_slice(&second.to_be_bytes());
    Ok(packed)
}

/// Unpacks terms. Returns `None` for an unknown kind or key epoch. The result is meaningful only if the secret has been
/// verified.
pub(super) fn unpack(packed: &[u8; 16]) -> Option<InvoiceTerms> {
    let [a, b, c, d, e, f, g, h, expiry @ .., cltv_high, cltv_low, key_epoch] = *packed;
    let first = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    let [i, j, k, l, m] = expiry;
    let kind = match first >> AMOUNT_BITS {
        1 => InvoiceKind::Stored,
        2 => InvoiceKind::Stateless,
        3 => InvoiceKind::Hold,
        5 if is_owned(packed) => InvoiceKind::Stored,
        6 if is_owned(packed) => InvoiceKind::Stateless,
        _ => return None,
    };
    if key_epoch & !InvoiceTerms::OWNED != KEY_EPOCH && kind != InvoiceKind::Stateless {
        return None;
    }
    Some(InvoiceTerms {
        kind,
        amount_msat: Msat(first & SECRET_AMOUNT_MSAT_MAX),
        expires_at_ms: u64::from_be_bytes([0, 0, 0, i, j, k, l, m]) * 1000,
        min_final_cltv: u16::from_be_bytes([cltv_high, cltv_low]),
        key_epoch,
    })
}

pub(super) fn is_owned(packed: &[u8; 16]) -> bool {
    packed[15] & InvoiceTerms::OWNED != 0
}

/// Returns the code of an invoice kind. Zero is unused, so that an all-zero secret is never valid by accident.
fn kind_code(kind: InvoiceKind) -> u64 {
    match kind {
        InvoiceKind::Stored => 1,
        InvoiceKind::Stateless => 2,
        InvoiceKind::Hold => 3,
    }
}
