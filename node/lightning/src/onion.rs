//! Onion processing (Sphinx, BOLT 4) for the virtual node: the final layer of a payment onion, and the failure packets
//! that return to the payer.
//!
//! * [`peel`] decrypts the 1366-byte packet that LND provides for the next hop, using the virtual node's key and the
//!   payment hash as associated data. It parses the payload under BOLT 1's strict TLV rules.
//! * [`FailureKey`], which `peel` returns, encrypts a [`FailureMessage`] into the 292 bytes that LND accepts, so that
//!   the payer sees the virtual node as the source of the failure.
//! * [`forwarder`] and [`payer`] implement the other two roles, for simulations and tests.
//!
//! All input is untrusted. No input causes a panic, and errors map to BOLT 4 failure codes. HMACs are compared in
//! constant time before anything is decrypted. Shared secrets are never printed.

pub(crate) mod blinded_payload;
pub(crate) mod blinding;
mod cipher;
mod failure;
mod failure_key;
pub mod forwarder;
pub mod message;
mod packet;
pub mod payer;
mod payload;
mod peel;
mod tlv;

pub use failure::FailureMessage;
pub use failure_key::{FAILURE_PACKET_BYTES, FailureKey};
pub use packet::{ONION_PACKET_BYTES, PeelError};
pub use payload::{FinalPayload, PayloadError, PayloadFault, PaymentData};
pub use peel::{Peeled, peel};
