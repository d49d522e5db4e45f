//! Invoices that are paid over blinded paths.

use super::create::{Hint, InvoiceError, InvoiceHash, InvoiceSpec, issue_secret, node_key};
use crate::blinding::{BlindedInvoice, LastHop, PaymentPath};
use crate::keys::ClusterKeys;
use crate::secrets::Issuer;
use mux_machine::machine::applications::offers::OfferPayment;
use mux_machine::types::{BlockHeight, NodePubkey};
use rand::CryptoRng;
use std::collections::BTreeMap;

/// Paths stay valid until the invoice expires, even if blocks arrive at this interval in seconds.
const FAST_BLOCK_S: u32 = 300;

/// Creates a stateless invoice for an offer, with one blinded path per route hint. `height` is the current block height,
/// and the other arguments are those of [`super::create_with_entry_hops`].
///
/// The hash source, label, description and fallback address in `spec` are not used. A hint is left out if its total fee
/// or CLTV delta cannot be encoded.
pub fn create_blinded(
    keys: &ClusterKeys,
    (spec, entry_hops): (&InvoiceSpec, &BTreeMap<NodePubkey, Hint>),
    issuer: Issuer,
    payment: &OfferPayment,
    height: BlockHeight,
    now_s: u64,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<BlindedInvoice, InvoiceError> {
    // The keys of the paths are derived from the hash, so it must never repeat.
    let spec = InvoiceSpec { hash: InvoiceHash::Stateless, label: None, ..spec.clone() };
    let (secret, hash, _) = issue_secret(keys, &spec, issuer, now_s, rng)?;
    let expiry_s = u32::try_from(spec.expiry_s).map_err(|_| InvoiceError::Expiry(spec.expiry_s))?;
    let last_height = height.saturating_add(expiry_s.div_ceil(FAST_BLOCK_S));
    let mut paths = Vec::with_capacity(spec.hints.len());
    for hint in &spec.hints {
        let hops = entry_hops.get(&hint.node).into_iter().chain([hint]);
        let relays: Vec<_> =
            hops.map(|hop| node_key(hop).map(|node| (node, hop.policy))).collect::<Result<_, _>>()?;
        let session = keys.offer_key("payment path v1", &[hash.0.as_slice(), &hint.node.0].concat());
        let last_hop = LastHop::derive(keys, &hash, hint.policy.scid).seal(&secret, payment);
        paths.extend(PaymentPath::over(&session, &relays, last_hop, spec.min_final_cltv, last_height));
    }
    if paths.is_empty() {
        return Err(InvoiceError::NoHints);
    }
    Ok(BlindedInvoice {
        hash,
        amount_msat: spec.amount_msat,
        created_at_s: now_s,
        expiry_s,
        paths,
        allows_mpp: true,
    })
}
