//! BOLT 11 invoices of the virtual node, and their counterpart for offers ([`create_blinded`]).
//!
//! [`create`] issues a payment secret that carries the invoice terms ([`crate::secrets`]), adds one route hint per
//! chosen front node, and signs as the virtual node. It needs no quorum and no state. [`parse`] decodes an invoice that
//! this cluster issued, so that a client can cancel an invoice that was never stored.
//!
//! An invoice sets exactly three features: variable-length onions, payment secrets (both required) and basic multi-path
//! payments. The terms in the secret match the fields of the payment request.

mod blinded;
mod create;
pub(crate) mod encode;
mod fallback;
mod parse;
mod payable;
mod selection;

pub use crate::secrets::Issuer;
pub use blinded::create_blinded;
pub use create::{
    DEFAULT_EXPIRY_S, DEFAULT_MIN_FINAL_CLTV, DESCRIPTION_BYTES_MAX, EXPIRY_S_MAX, HINTS_MAX, Hint,
    InvoiceDescription, InvoiceError, InvoiceHash, InvoiceSpec, IssuedInvoice, MIN_FINAL_CLTV_RANGE,
    PAYABLE_BLOCKS_MAX, amount_msat, create, create_with_entry_hops, recreate,
};
pub use fallback::{FallbackAddress, FallbackError, fallback_text};
pub use parse::{OwnInvoice, ParseError, have_same_conditions, parse};
pub use payable::{
    FEE_REMEDY, LND_HOLD_EXPIRY_DELTA, blocks_needed, excessive_fee_warning, keep_hold_time, make_payable,
};
pub use selection::{HintCandidate, Receivable, select_hints};

use crate::keys::Network;
use lightning_invoice::Currency;

/// Returns the BOLT 11 prefix of a network. Testnet4 uses the testnet3 prefix, as in LND.
pub(crate) fn currency(network: Network) -> Currency {
    match network {
        Network::Mainnet => Currency::Bitcoin,
        Network::Testnet | Network::Testnet4 => Currency::BitcoinTestnet,
        Network::Signet => Currency::Signet,
        Network::Regtest => Currency::Regtest,
        Network::Simnet => Currency::Simnet,
    }
}

/// Returns the network for a BOLT 11 prefix. Prefers `ours` if several networks share the prefix.
pub fn network_of(prefix: Currency, ours: Network) -> Option<Network> {
    let all = [Network::Mainnet, Network::Testnet, Network::Signet, Network::Regtest, Network::Simnet];
    if currency(ours) == prefix {
        Some(ours)
    } else {
        all.into_iter().find(|network| currency(*network) == prefix)
    }
}
