//! Pays over blinded paths.
//!
//! A simulated front node processes no onions, so this module reads the node's hop with the node's key. It ignores the
//! hop's `payment_constraints`.

use super::invoice::{InvoiceError, InvoiceRouteHint, PayableInvoice};
use super::onion::{BuiltOnion, HintedHop, HopSecrets, OnionError, PartTerms, session_key, truncated_u64};
use mux_raft::types::{Msat, NodePubkey, PaymentSecret};
use muxd_lightning::blinding::{BlindedHop, BlindedInvoice, PaymentPath, Unblinder};
use muxd_lightning::onion::payer::{PayloadBuilder, build_onion};
use secp256k1::{SECP256K1, SecretKey};
use std::{collections::BTreeMap, time::Duration};

/// The payee's hop of each path, by front node.
pub(super) type LastHops = BTreeMap<NodePubkey, BlindedHop>;

/// An invoice with blinded paths, and the keys of the simulated front nodes.
#[derive(Clone, Debug)]
pub struct BlindedTarget {
    pub(super) invoice: BlindedInvoice,
    pub(super) node_keys: Vec<SecretKey>,
}

impl BlindedTarget {
    /// Turns the paths that start at a front node into route hints.
    pub(super) fn unblind(&self) -> Result<(PayableInvoice, LastHops), InvoiceError> {
        let (mut hints, mut last_hops, mut min_final_cltv) = (Vec::new(), LastHops::new(), 0_u16);
        for path in &self.invoice.paths {
            let key = self.node_keys.iter().find(|key| key.public_key(SECP256K1) == path.first_node);
            let (Some(key), [first, last]) = (key, path.hops.as_slice()) else { continue };
            let data = Unblinder::new(key, &path.path_key).decrypt(&first.encrypted_data);
            let hint = data.and_then(|data| hint_in(path, &data)).ok_or(InvoiceError::BlindedPath)?;
            min_final_cltv = min_final_cltv.max(path.cltv_delta.saturating_sub(hint.cltv_delta));
            last_hops.insert(hint.front, last.clone());
            hints.push(hint);
        }
        let invoice = PayableInvoice {
            hash: self.invoice.hash,
            // It is never sent.
            secret: PaymentSecret([0; 32]),
            payee: NodePubkey(last_hops.values().next().ok_or(InvoiceError::NoHint)?.node_id.serialize()),
            amount_msat: Some(self.invoice.amount_msat.0),
            min_final_cltv: min_final_cltv.into(),
            multi_part: true,
            hints,
            expires_at: Duration::from_secs(self.invoice.created_at_s + u64::from(self.invoice.expiry_s)),
        };
        Ok((invoice, last_hops))
    }
}

/// Reads `short_channel_id` and `payment_relay`. The fee must be the one that the path announces.
fn hint_in(path: &PaymentPath, data: &[u8]) -> Option<InvoiceRouteHint> {
    let (scid, rest) = data.strip_prefix(&[2, 8])?.split_first_chunk()?;
    let (length, rest) = rest.strip_prefix(&[10])?.split_first()?;
    let (cltv_delta, fees) = rest.get(..usize::from(*length))?.split_first_chunk()?;
    let (fee_ppm, fee_base_msat) = fees.split_first_chunk()?;
    let hint = InvoiceRouteHint {
        front: NodePubkey(path.first_node.serialize()),
        scid: u64::from_be_bytes(*scid),
        fee_base_msat: truncated_u64(fee_base_msat).try_into().ok()?,
        fee_ppm: u32::from_be_bytes(*fee_ppm),
        cltv_delta: u16::from_be_bytes(*cltv_delta),
    };
    (hint.fee_base_msat == path.fee_base_msat && hint.fee_ppm == path.fee_ppm).then_some(hint)
}

/// Builds one part as the front node forwards it.
pub(super) fn build(hop: &HintedHop, last: &BlindedHop, terms: &PartTerms) -> Result<BuiltOnion, OnionError> {
    let total: Vec<u8> = terms.total_msat.to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    // A real payer does not know the final CLTV delta, so it states its block height.
    let payload = PayloadBuilder::new(Msat(terms.amount_msat), terms.height)
        .record(10, &last.encrypted_data)
        .record(18, &total);
    let onion = build_onion(&session_key()?, &[(last.node_id, payload.framed())], &terms.hash)?;
    let outgoing_expiry = terms.height.checked_add(terms.final_cltv).ok_or(OnionError::Overflow)?;
    Ok(BuiltOnion {
        packet: onion.packet.to_vec(),
        incoming_amount_msat: terms.amount_msat.checked_add(hop.fee_msat).ok_or(OnionError::Overflow)?,
        incoming_expiry: outgoing_expiry.checked_add(hop.cltv_delta.into()).ok_or(OnionError::Overflow)?,
        outgoing_amount_msat: terms.amount_msat,
        outgoing_expiry,
        outgoing_scid: hop.scid,
        // The payer both adds and removes the front node's layer of a failure, so any secret works for it.
        secrets: HopSecrets([[0; 32], onion.shared_secrets[0]]),
    })
}
