//! BOLT 12 offers, invoices and onion messages, without I/O.
//!
//! * [`offer`] creates the cluster's offers and parses anyone's.
//! * [`request`] answers an invoice request, and [`fetch`] makes one and verifies the reply.
//! * [`message`] carries both in onion messages, which reach the cluster on the paths of [`transport`].
//!
//! LDK parses, validates and signs the BOLT 12 messages. Its builders are not used, because they read the wall clock
//! and do not know simnet. Callers pass in the time and all randomness.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod fetch;
mod fields;
pub mod message;
pub mod offer;
mod path;
pub mod request;
pub mod signature;
pub mod transport;
