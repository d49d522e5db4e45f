//! Payment secrets that carry their invoice's terms, and the preimages that the cluster derives from them.
//!
//! A payment secret is a 16-byte IV followed by 16 bytes of encrypted [terms](mux_machine::machine::model::InvoiceTerms).
//! Decrypting it needs only the cluster seed and no state, so every replica can validate an HTLC on its own:
//!
//! * **Cluster-derived hash** (stored and stateless invoices): the IV is random, the preimage is an HMAC of the secret,
//!   and the hash is the SHA-256 of the preimage. A secret is valid for a hash if its preimage matches that hash. Part
//!   of the IV can be a masked [`Label`], which looks random without the seed.
//! * **Client-supplied hash** (hold invoices): the IV is a truncated HMAC of the terms and the hash. A secret is valid
//!   for a hash if its IV equals that HMAC.
//!
//! If an application owns the invoice, a bit in the terms says so, and the last 4 bytes of the IV are its id in the
//! clear. They shorten the label to 5 bytes, or the HMAC to 12. That HMAC also covers the id.
//!
//! In both cases, changing any bit of the hash, IV, amount, expiry, `min_final_cltv`, kind or key epoch invalidates the
//! secret. Verification does the same work for every kind of error and does not report the cause, so probes learn
//! nothing from it.

mod codec;
mod issuer;
mod terms;

pub use codec::{Label, SecretCodec};
pub use issuer::Issuer;
pub use terms::{EXPIRY_S_MAX, KEY_EPOCH, SECRET_AMOUNT_MSAT_MAX, TermsError};

#[cfg(test)]
mod tests;
