//! Route blinding (BOLT 4), and the blinded payment paths of the virtual node.
//!
//! A payment path consists of the hops of a route hint, and ends in the front node's ordinary virtual scid.

mod last_hop;
mod payment_path;

pub use crate::onion::blinding::{Blinded, BlindedHop, Unblinder, blind};
pub(crate) use last_hop::LastHop;
pub use payment_path::{BlindedInvoice, PaymentPath};

use crate::keys::ClusterKeys;
use mux_machine::machine::applications::offers::OfferPayment;
use mux_machine::types::{PaymentHash, PaymentSecret};

/// Returns what the last hop of a payment path contains, if the cluster built it for this hash and virtual scid.
#[must_use]
pub fn open_last_hop(
    keys: &ClusterKeys,
    hash: &PaymentHash,
    scid: u64,
    data: &[u8],
) -> Option<(PaymentSecret, OfferPayment)> {
    LastHop::derive(keys, hash, scid).open(data)
}
