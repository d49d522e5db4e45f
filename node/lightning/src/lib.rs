//! Lightning primitives of the virtual node: keys, payment secrets, invoices, onions, HTLC types, and the stateless validation of HTLCs.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod blinding;
pub mod htlc;
pub mod invoice;
pub mod keys;
mod mac;
pub mod onion;
pub mod polling;
pub mod screen;
pub mod secrets;
pub mod wrapper;
