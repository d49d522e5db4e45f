use super::{FallbackAddress, currency, encode};
use crate::keys::{ClusterKeys, Network};
use crate::secrets::{Issuer, KEY_EPOCH, Label, TermsError};
use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{
    Bolt11InvoiceDescription, CreationError, Description, InvoiceBuilder, PaymentSecret as WireSecret,
    RouteHint, RouteHintHop, RoutingFees, Sha256,
};
use mux_machine::machine::model::{FrontNodePolicy, InvoiceKind, InvoiceTerms};
use mux_machine::types::{Msat, NodePubkey, PaymentHash, PaymentSecret};
use rand::CryptoRng;
use secp256k1::PublicKey;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum length of a BOLT 11 description, in bytes.
pub const DESCRIPTION_BYTES_MAX: usize = 639;

/// Maximum invoice expiry in seconds: one year.
pub const EXPIRY_S_MAX: u64 = 365 * 24 * 3600;

/// Default invoice expiry in seconds, as in BOLT 11.
pub const DEFAULT_EXPIRY_S: u64 = 3600;

/// Default `min_final_cltv_expiry_delta`, in blocks.
pub const DEFAULT_MIN_FINAL_CLTV: u16 = 80;

/// Allowed `min_final_cltv` values, in blocks. The minimum is LND's own; the maximum still leaves payers enough blocks
/// for a route.
pub const MIN_FINAL_CLTV_RANGE: RangeInclusive<u16> = 24..=1008;

/// Maximum combined CLTV delta of the last two hops, in blocks. By default, LDK-based wallets do not use routes with a
/// larger total.
pub const PAYABLE_BLOCKS_MAX: u32 = 1008;

/// Maximum number of route hints (LND's limit). Only three or four fit into a QR code that phones can scan.
pub const HINTS_MAX: usize = 20;

/// The number of parsed hint keys that a thread remembers.
const PARSED_KEYS_MAX: usize = 256;

/// Total bitcoin supply, in msat.
const SUPPLY_MSAT: u64 = 21_000_000 * 100_000_000 * 1000;

/// The source of an invoice's payment hash, and whether the cluster stores the invoice before it is paid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvoiceHash {
    /// The cluster derives the preimage. The invoice is written to the Raft log before it is returned.
    Stored,
    /// The cluster derives the preimage. The invoice reaches the Raft log only with its first HTLC.
    Stateless,
    /// A hold invoice for a hash that the client supplies. The invoice is written to the Raft log.
    Hold(PaymentHash),
}

/// The description of an invoice, as text or as a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvoiceDescription {
    /// Text of at most [`DESCRIPTION_BYTES_MAX`] bytes. May be empty. Disallowed characters become spaces.
    Plain(String),
    /// SHA-256 of a description that the payer obtains separately.
    Hash([u8; 32]),
}

/// A route hint: the hop from a front node to the virtual node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hint {
    /// Public key of the front node.
    pub node: NodePubkey,
    /// Virtual scid, fee and CLTV delta of the hop.
    pub policy: FrontNodePolicy,
}

/// The parameters of a new invoice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvoiceSpec {
    /// Source of the payment hash.
    pub hash: InvoiceHash,
    /// Amount in msat. Zero lets the payer choose.
    pub amount_msat: Msat,
    /// Description that the payer sees.
    pub description: InvoiceDescription,
    /// A tag to embed in the payment secret, such as the invoice's Lightning address. Only the cluster can read it.
    /// Ignored for hold invoices.
    pub label: Option<Label>,
    /// Seconds from now until the invoice expires, in 1..=[`EXPIRY_S_MAX`].
    pub expiry_s: u64,
    /// Minimum CLTV delta of the final hop in blocks, within [`MIN_FINAL_CLTV_RANGE`].
    pub min_final_cltv: u16,
    /// On-chain fallback address. The cluster does not watch it for payments.
    pub fallback: Option<FallbackAddress>,
    /// Route hints, most preferred first. There must be 1 to [`HINTS_MAX`], with no duplicate node or scid.
    pub hints: Vec<Hint>,
}

/// A signed invoice that has not been stored yet.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedInvoice {
    /// The BOLT 11 payment request.
    pub payment_request: String,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment secret.
    pub secret: PaymentSecret,
    /// The terms encoded in the payment secret.
    pub terms: InvoiceTerms,
}

impl fmt::Debug for IssuedInvoice {
    /// Omits the payment request, because it contains the payment secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IssuedInvoice({}, {:?})", self.hash, self.terms)
    }
}

/// The reason why an invoice cannot be created from the given parameters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvoiceError {
    /// The amount is negative.
    #[error("the amount is negative: {0} msat")]
    NegativeAmount(i64),
    /// The amount exceeds 21 million bitcoin.
    #[error("the amount exceeds the total bitcoin supply: {0} msat")]
    AmountTooLarge(u64),
    /// The description is longer than [`DESCRIPTION_BYTES_MAX`].
    #[error("the description has {0} bytes, but the maximum is 639: use a description hash")]
    DescriptionTooLong(usize),
    /// No layout of the fields has only one reading.
    #[error(
        "LND would refuse this invoice because of an ambiguous signature boundary: change its description"
    )]
    Ambiguous,
    /// The expiry is zero or longer than a year.
    #[error("the expiry is {0} s: it must be from 1 s to a year (31536000 s)")]
    Expiry(u64),
    /// `min_final_cltv` is outside [`MIN_FINAL_CLTV_RANGE`].
    #[error("min_final_cltv_expiry is {0}: it must be from 24 to 1008 blocks")]
    MinFinalCltv(u16),
    /// There are no route hints, so payers could not reach the virtual node.
    #[error("no front node is available for a route hint: none is registered, healthy and selected")]
    NoHints,
    /// There are more than [`HINTS_MAX`] route hints.
    #[error("the invoice has {0} route hints: the maximum is 20")]
    TooManyHints(usize),
    /// Two route hints share a node or scid. Payers drop such hints.
    #[error("front node {0} or its scid appears twice among the route hints")]
    DuplicateHint(NodePubkey),
    /// A route hint has an invalid public key.
    #[error("cannot add a route hint for front node {0}: its public key is invalid")]
    InvalidHint(NodePubkey),
    /// The timestamp is out of range, which means that the clock is wrong by millennia.
    #[error("the Unix time {0} s is out of range for an invoice: check the system clock")]
    Timestamp(u64),
}

/// Converts a signed protobuf amount to [`Msat`].
///
/// # Errors
/// The amount is negative or above 21 million bitcoin.
pub fn amount_msat(value: i64) -> Result<Msat, InvoiceError> {
    let value = u64::try_from(value).map_err(|_| InvoiceError::NegativeAmount(value))?;
    if value > SUPPLY_MSAT { Err(InvoiceError::AmountTooLarge(value)) } else { Ok(Msat(value)) }
}

/// Creates and signs an invoice. `now_s` is in seconds since the Unix epoch.
pub fn create(
    keys: &ClusterKeys,
    network: Network,
    spec: &InvoiceSpec,
    now_s: u64,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<IssuedInvoice, InvoiceError> {
    create_with_entry_hops(keys, network, spec, &BTreeMap::new(), Issuer::default(), now_s, rng)
}

/// Creates an invoice like [`create`]. The hint of a front node in `entry_hops` gets two hops: the given one, from a
/// peer over a private channel, and then the hop to the virtual node. The payment secret names `issuer`.
pub fn create_with_entry_hops(
    keys: &ClusterKeys,
    network: Network,
    spec: &InvoiceSpec,
    entry_hops: &BTreeMap<NodePubkey, Hint>,
    issuer: Issuer,
    now_s: u64,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<IssuedInvoice, InvoiceError> {
    let (secret, hash, terms) = issue_secret(keys, spec, issuer, now_s, rng)?;
    let payment_request = sign(keys, network, spec, entry_hops, now_s, &hash, &secret)?;
    Ok(IssuedInvoice { payment_request, hash, secret, terms })
}

/// Validates the parameters, and issues the payment secret that carries them.
pub(super) fn issue_secret(
    keys: &ClusterKeys,
    spec: &InvoiceSpec,
    issuer: Issuer,
    now_s: u64,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<(PaymentSecret, PaymentHash, InvoiceTerms), InvoiceError> {
    check(spec)?;
    let log_time_s = now_s.saturating_add(issuer.log_offset_s);
    let expires_at_s = log_time_s.checked_add(spec.expiry_s).ok_or(InvoiceError::Timestamp(now_s))?;
    let terms = InvoiceTerms {
        kind: match spec.hash {
            InvoiceHash::Stored => InvoiceKind::Stored,
            InvoiceHash::Stateless => InvoiceKind::Stateless,
            InvoiceHash::Hold(_) => InvoiceKind::Hold,
        },
        amount_msat: spec.amount_msat,
        expires_at_ms: expires_at_s.checked_mul(1000).ok_or(InvoiceError::Timestamp(now_s))?,
        min_final_cltv: spec.min_final_cltv,
        key_epoch: KEY_EPOCH,
    };
    let issued = match spec.hash {
        InvoiceHash::Stored | InvoiceHash::Stateless => {
            keys.secrets().issue_as(issuer, &terms, spec.label, rng)
        }
        InvoiceHash::Hold(hash) => {
            keys.secrets().issue_for_hash_as(issuer, &terms, &hash).map(|secret| (secret, hash))
        }
    };
    let (secret, hash) = issued.map_err(|error| match error {
        TermsError::Amount(amount) => InvoiceError::AmountTooLarge(amount),
        TermsError::Expiry(_) | TermsError::KeyEpoch(_) | TermsError::Kind(_) => {
            InvoiceError::Timestamp(now_s)
        }
    })?;
    Ok((secret, hash, InvoiceTerms { key_epoch: issuer.key_epoch(terms.kind), ..terms }))
}

/// Signs another payment request for an existing hash and secret. `created_s` is in seconds since the Unix epoch.
pub fn recreate(
    keys: &ClusterKeys,
    network: Network,
    spec: &InvoiceSpec,
    created_s: u64,
    hash: &PaymentHash,
    secret: &PaymentSecret,
) -> Result<String, InvoiceError> {
    sign(keys, network, spec, &BTreeMap::new(), created_s, hash, secret)
}

fn check(spec: &InvoiceSpec) -> Result<(), InvoiceError> {
    if spec.amount_msat.0 > SUPPLY_MSAT {
        return Err(InvoiceError::AmountTooLarge(spec.amount_msat.0));
    }
    if let InvoiceDescription::Plain(text) = &spec.description
        && text.len() > DESCRIPTION_BYTES_MAX
    {
        return Err(InvoiceError::DescriptionTooLong(text.len()));
    }
    if !(1..=EXPIRY_S_MAX).contains(&spec.expiry_s) {
        return Err(InvoiceError::Expiry(spec.expiry_s));
    }
    if !MIN_FINAL_CLTV_RANGE.contains(&spec.min_final_cltv) {
        return Err(InvoiceError::MinFinalCltv(spec.min_final_cltv));
    }
    check_hints(&spec.hints)
}

fn check_hints(hints: &[Hint]) -> Result<(), InvoiceError> {
    if hints.is_empty() {
        return Err(InvoiceError::NoHints);
    }
    if hints.len() > HINTS_MAX {
        return Err(InvoiceError::TooManyHints(hints.len()));
    }
    let (mut nodes, mut scids) = (BTreeSet::new(), BTreeSet::new());
    for hint in hints {
        if !nodes.insert(hint.node) || !scids.insert(hint.policy.scid) {
            return Err(InvoiceError::DuplicateHint(hint.node));
        }
    }
    Ok(())
}

fn sign(
    keys: &ClusterKeys,
    network: Network,
    spec: &InvoiceSpec,
    entry_hops: &BTreeMap<NodePubkey, Hint>,
    now_s: u64,
    hash: &PaymentHash,
    secret: &PaymentSecret,
) -> Result<String, InvoiceError> {
    let description = match &spec.description {
        InvoiceDescription::Plain(text) => Bolt11InvoiceDescription::Direct(
            Description::new(text.clone()).map_err(|_| InvoiceError::DescriptionTooLong(text.len()))?,
        ),
        InvoiceDescription::Hash(hash) => {
            Bolt11InvoiceDescription::Hash(Sha256(sha256::Hash::from_byte_array(*hash)))
        }
    };
    let mut builder = InvoiceBuilder::new(currency(network))
        .invoice_description(description)
        .payment_hash(sha256::Hash::from_byte_array(hash.0))
        .duration_since_epoch(Duration::from_secs(now_s))
        .min_final_cltv_expiry_delta(u64::from(spec.min_final_cltv))
        .payment_secret(WireSecret(secret.0))
        .basic_mpp()
        .expiry_time(Duration::from_secs(spec.expiry_s));
    if spec.amount_msat != Msat::ZERO {
        builder = builder.amount_milli_satoshis(spec.amount_msat.0);
    }
    if let Some(fallback) = &spec.fallback {
        builder = builder.fallback(fallback.0.clone());
    }
    for hint in &spec.hints {
        let hops = entry_hops.get(&hint.node).into_iter().chain([hint]).map(hop);
        builder = builder.private_route(RouteHint(hops.collect::<Result<_, _>>()?));
    }
    let raw = builder.build_raw().map_err(|error| match error {
        CreationError::InvalidAmount => InvoiceError::AmountTooLarge(spec.amount_msat.0),
        CreationError::DescriptionTooLong => InvoiceError::DescriptionTooLong(0),
        // Route lengths and CLTV deltas are already validated, so only the timestamp can be wrong.
        CreationError::TimestampOutOfBounds
        | CreationError::RouteTooLong
        | CreationError::MissingRouteHints
        | CreationError::MinFinalCltvExpiryDeltaTooShort => InvoiceError::Timestamp(now_s),
    })?;
    encode::signed(raw, keys.node_secret()).ok_or(InvoiceError::Ambiguous)
}

/// Parses a hint's key, and remembers it. Parsing takes a square root, and every invoice names the same few nodes.
pub(super) fn node_key(hint: &Hint) -> Result<PublicKey, InvoiceError> {
    thread_local! {
        static PARSED: RefCell<BTreeMap<NodePubkey, PublicKey>> = const { RefCell::new(BTreeMap::new()) };
    }
    PARSED.with_borrow_mut(|parsed| {
        if let Some(key) = parsed.get(&hint.node) {
            return Ok(*key);
        }
        let key = PublicKey::from_slice(&hint.node.0).map_err(|_| InvoiceError::InvalidHint(hint.node))?;
        if parsed.len() >= PARSED_KEYS_MAX {
            parsed.clear();
        }
        parsed.insert(hint.node, key);
        Ok(key)
    })
}

fn hop(hint: &Hint) -> Result<RouteHintHop, InvoiceError> {
    Ok(RouteHintHop {
        src_node_id: node_key(hint)?,
        short_channel_id: hint.policy.scid,
        fees: RoutingFees {
            base_msat: hint.policy.fee_base_msat,
            proportional_millionths: hint.policy.fee_ppm,
        },
        cltv_expiry_delta: hint.policy.cltv_delta,
        htlc_minimum_msat: None,
        htlc_maximum_msat: None,
    })
}
