//! Lightning primitives of the virtual node: keys, payment secrets, invoices, onions, and the stateless validation of HTLCs.

pub mod invoice;
pub mod keys;
pub mod onion;
pub mod screen;
pub mod secrets;
