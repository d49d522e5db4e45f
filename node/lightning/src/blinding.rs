//! Route blinding (BOLT 4), and the blinded payment paths of the virtual node.
//!
//! A payment path consists of the hops of a route hint, and ends in the front node's ordinary virtual scid.

mod last_hop;
mod payment_path;

pub use crate::onion::blinding::{Blinded, BlindedHop, Unblinder, blind};
pub(crate) use last_hop::LastHop;
pub use payment_path::{BlindedInvoice, PaymentPath};
