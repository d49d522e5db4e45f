//! Invoices with blinded paths, like those with which a replica answers the requests for an offer.
//!
//! The simulation has no onion messages. It takes the terms, route hints and restore mark from a stateless BOLT 11 invoice,
//! and creates the blinded invoice with the cluster's keys.

use crate::cluster::ReplicaClient;
use crate::payer::PaymentPlan;
use crate::payer::invoice::{InvoiceRouteHint, PayableInvoice};
use crate::sim::lnd::{LndHost, SimChain};
use mux_raft::machine::applications::offers::{NOTE_BYTES_MAX, OfferId, OfferPayment};
use mux_raft::machine::level;
use mux_raft::machine::model::{FrontNodePolicy, Invoice};
use mux_raft::machine::restore::RestoreMark;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_lightning::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec, Issuer, create_blinded};
use muxd_lightning::keys::ClusterKeys;
use parking_lot::Mutex;
use rand::{RngExt as _, rngs::StdRng};
use secp256k1::SecretKey;
use std::{collections::BTreeMap, num::NonZeroU8, sync::Arc};

const EXPIRY_S: u64 = 3_600;

/// Issues blinded invoices, and remembers the offer details of each. Clones share the same state.
#[derive(Clone)]
pub struct BlindedIssuer {
    keys: Arc<ClusterKeys>,
    node_keys: Arc<[SecretKey]>,
    chain: SimChain,
    issued: Arc<Mutex<BTreeMap<PaymentHash, OfferPayment>>>,
}

impl BlindedIssuer {
    pub(in crate::sim) fn new(keys: &Arc<ClusterKeys>, lnds: &[LndHost], chain: &SimChain) -> Self {
        let node_keys = lnds.iter().map(LndHost::secret_key).collect();
        Self { keys: Arc::clone(keys), node_keys, chain: chain.clone(), issued: Arc::default() }
    }

    /// Returns whether the replica confirms a feature level with offers.
    pub(in crate::sim) async fn is_supported(replica: ReplicaClient) -> bool {
        replica.status().await.is_ok_and(|status| status.feature_level >= u32::from(level::SINCE.offers))
    }

    /// Issues a blinded invoice in place of a stateless one. Returns its hash, and a plan to pay it in one part.
    pub(in crate::sim) fn issue(
        &self,
        stateless: &str,
        rng: &mut StdRng,
    ) -> Option<(PaymentHash, PaymentPlan)> {
        let PayableInvoice { hash, secret, hints, .. } = PayableInvoice::parse(stateless).ok()?;
        let terms = self.keys.secrets().open(&hash, &secret).expect("the cluster issued this secret");
        let prefix = [secret.0[0], secret.0[1]];
        let mark = NonZeroU8::new(terms.restore_epoch()).map(|key_epoch| RestoreMark { key_epoch, prefix });
        let spec = InvoiceSpec {
            hash: InvoiceHash::Stateless,
            amount_msat: terms.amount_msat,
            description: InvoiceDescription::Plain(String::new()),
            label: None,
            expiry_s: EXPIRY_S,
            min_final_cltv: terms.min_final_cltv,
            fallback: None,
            hints: hints.iter().map(hint).collect(),
        };
        let details = OfferPayment {
            offer: OfferId(rng.random()),
            quantity: rng.random_bool(0.5).then(|| rng.random()),
            payer_key: NodePubkey([2; 33]),
            note: "n".repeat(rng.random_range(0..=NOTE_BYTES_MAX)),
        };
        let (issuer, height) = (Issuer { mark, ..Issuer::default() }, self.chain.height());
        let created_s = (terms.expires_at_ms / 1_000).saturating_sub(EXPIRY_S);
        let invoice =
            create_blinded(&self.keys, (&spec, &BTreeMap::new()), issuer, &details, height, created_s, rng)
                .expect("the cluster accepted the same parameters");
        self.issued.lock().insert(invoice.hash, details);
        Some((invoice.hash, PaymentPlan::blinded("blinded", invoice, &self.node_keys, 1)))
    }

    pub(in crate::sim) fn hashes(&self) -> Vec<PaymentHash> {
        self.issued.lock().keys().copied().collect()
    }

    /// Returns a violation if an invoice's offer details are not those with which it was issued.
    pub(in crate::sim) fn check(&self, invoice: &Invoice) -> Option<String> {
        let (kept, issued) =
            (invoice.offer_payment.as_deref().cloned(), self.issued.lock().get(&invoice.hash).cloned());
        (invoice.state.is_decided() && kept != issued)
            .then(|| format!("invoice {} has the offer details {kept:?} instead of {issued:?}", invoice.hash))
    }
}

fn hint(hint: &InvoiceRouteHint) -> Hint {
    let InvoiceRouteHint { front, scid, fee_base_msat, fee_ppm, cltv_delta } = *hint;
    Hint { node: front, policy: FrontNodePolicy { scid, fee_base_msat, fee_ppm, cltv_delta } }
}
