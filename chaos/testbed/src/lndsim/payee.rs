//! The receiver of the simulated nodes' outgoing payments, and its invoices.
//!
//! The receiver has no state and needs no set-up. An invoice's preimage is derived from its payment secret, and its
//! payment metadata describes how the network treats a payment. The receiver therefore accepts *every* payment, also a
//! second one for the same hash, as any hop that has seen the preimage could.

mod blinded;

pub(super) use blinded::unblind;

use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{Bolt11Invoice, Currency, InvoiceBuilder, PaymentSecret};
use mux_raft::types::{PaymentHash, Preimage};
use secp256k1::{SECP256K1, SecretKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::time::Duration;

/// The routing fee of a payment, unless its invoice specifies another one.
pub const DEFAULT_FEE_MSAT: u64 = 1_234;

const SECRET_KEY: [u8; 32] = [0x51; 32];
const MIN_FINAL_CLTV: u64 = 40;

/// The result of a payment's last route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum RouteResult {
    /// The receiver settles the HTLC.
    #[default]
    Succeed,
    /// The receiver fails the HTLC with `incorrect_or_unknown_payment_details`.
    Refuse,
    /// There is no such route.
    NoRoute,
    /// The payment takes two parts. The receiver settles the first, and later fails the second.
    SettleOnePart,
    /// The payment takes two parts. The receiver settles the first, and later the second.
    SettlePartsApart,
}

/// How the network and the receiver treat a payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayeeBehavior {
    /// The number of HTLCs that fail at an intermediate hop before `result` applies.
    pub failing_routes: u8,
    /// The result of the last route.
    pub result: RouteResult,
    /// The time until each HTLC is settled or failed.
    pub hold_ms: u64,
    /// The fee of each route.
    pub fee_msat: u64,
}

impl From<RouteResult> for PayeeBehavior {
    fn from(result: RouteResult) -> Self {
        Self { failing_routes: 0, result, hold_ms: 0, fee_msat: DEFAULT_FEE_MSAT }
    }
}

impl Default for PayeeBehavior {
    fn default() -> Self {
        RouteResult::Succeed.into()
    }
}

/// A regtest invoice of a node outside the cluster, which every simulated node can pay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignInvoice {
    /// The payment secret, which determines the preimage and the hash.
    pub secret: [u8; 32],
    /// The amount, or `None` if the payer chooses it.
    pub amount_msat: Option<u64>,
    /// The creation time, in Unix seconds.
    pub created_s: u64,
    /// The time from the creation until the invoice expires, in seconds.
    pub expiry_s: u64,
    /// The behavior for payments from a node that `by_node` does not name.
    pub behavior: PayeeBehavior,
    /// The behavior for payments from particular nodes, by alias.
    pub by_node: Vec<(String, PayeeBehavior)>,
}

impl ForeignInvoice {
    /// Creates an invoice that is valid for a day, and whose payment succeeds at once.
    #[must_use]
    pub fn new(secret: [u8; 32], amount_msat: u64, created_s: u64) -> Self {
        let (amount_msat, behavior) = (Some(amount_msat), PayeeBehavior::default());
        Self { secret, amount_msat, created_s, expiry_s: 24 * 3_600, behavior, by_node: Vec::new() }
    }

    /// Like [`Self::new`], with a random secret and the current time.
    #[must_use]
    pub fn fresh(amount_msat: u64) -> Self {
        Self::new(rand::random(), amount_msat, crate::ledger::unix_ms() / 1_000)
    }

    /// Returns the preimage that a successful payment reveals.
    #[must_use]
    pub fn preimage(&self) -> Preimage {
        preimage_of(&self.secret)
    }

    /// Returns the payment hash.
    #[must_use]
    pub fn hash(&self) -> PaymentHash {
        self.preimage().payment_hash()
    }

    /// Returns the signed BOLT 11 text.
    ///
    /// # Panics
    /// Panics if the amount, the time or the number of behaviors is too large for BOLT 11.
    #[must_use]
    pub fn encode(&self) -> String {
        let key = SecretKey::from_slice(&SECRET_KEY).expect("the constant should be a valid key");
        let behaviors = postcard::to_vec(&(self.behavior, &self.by_node));
        let builder = InvoiceBuilder::new(Currency::Regtest)
            .description("simulated receiver".to_owned())
            .payment_hash(sha256::Hash::from_byte_array(self.hash().0))
            .payment_secret(PaymentSecret(self.secret))
            .duration_since_epoch(Duration::from_secs(self.created_s))
            .expiry_time(Duration::from_secs(self.expiry_s))
            .min_final_cltv_expiry_delta(MIN_FINAL_CLTV)
            .basic_mpp()
            .payment_metadata(behaviors.expect("serializing to memory should not fail"));
        let builder = match self.amount_msat {
            Some(amount_msat) => builder.amount_milli_satoshis(amount_msat),
            None => builder,
        };
        let invoice = builder.build_signed(|message| SECP256K1.sign_ecdsa_recoverable(message, &key));
        invoice.expect("the fields should fit into a BOLT 11 invoice").to_string()
    }
}

/// Returns the first part's share of the amount or the fee of a payment in two parts.
#[must_use]
pub const fn first_part_msat(msat: u64) -> u64 {
    msat / 2
}

/// Derives an invoice's preimage from its payment secret.
pub(super) fn preimage_of(secret: &[u8; 32]) -> Preimage {
    Preimage(Sha256::new().chain_update(b"lndsim payee").chain_update(secret).finalize().into())
}

/// Returns the behavior for a payment from the node `alias`. There is no route to the receiver of any other invoice than
/// a [`ForeignInvoice`].
pub(super) fn behavior_of(invoice: &Bolt11Invoice, alias: &str) -> PayeeBehavior {
    let hash = preimage_of(&invoice.payment_secret().0).payment_hash();
    let metadata = invoice.payment_metadata().filter(|_| hash.0 == invoice.payment_hash().to_byte_array());
    let behaviors: Option<(PayeeBehavior, Vec<(String, PayeeBehavior)>)> =
        metadata.and_then(|bytes| postcard::from_bytes(bytes).ok());
    let Some((usual, by_node)) = behaviors else { return RouteResult::NoRoute.into() };
    by_node.into_iter().find(|(node, _)| node == alias).map_or(usual, |(_, behavior)| behavior)
}
