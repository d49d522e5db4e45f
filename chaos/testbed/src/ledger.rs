//! The payer's ledger: a record of every payment and each of its parts.
//!
//! The payer writes it during a run. At the end, [`check`] compares it with the records of the cluster and the
//! simulated LND nodes. It never stores a preimage, only whether a valid one was received.

pub mod check;
mod excluded_routes;
pub mod leaks;
mod view;

pub use excluded_routes::{ExcludedRoute, ExclusionReason};
pub use view::{ClusterView, HtlcView, InvoiceView, LndView, ReplicaView};

use crate::bolt4::{INCORRECT_DETAILS, INVALID_ONION_HMAC, INVALID_ONION_KEY, INVALID_ONION_VERSION};
use mux_raft::types::{NodePubkey, PaymentHash};
use parking_lot::Mutex;
use serde::Serialize;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// A clock that returns milliseconds since the Unix epoch.
pub type UnixClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Returns this host's time in milliseconds since the Unix epoch. The simulated LND nodes use the same clock.
#[must_use]
pub fn unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |elapsed| u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// The index of a payment in its ledger, from 0.
pub type PaymentId = usize;

/// The expected outcome of a payment on a correct cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedOutcome {
    /// The payment should settle. A failure loses a sale, but no money.
    Settle,
    /// The payment must fail with this BOLT 4 code from the virtual node.
    FailWith(u16),
    /// The payment must fail, with any code.
    Fail,
    /// The payment may settle or fail.
    Any,
}

/// The origin of a failure, as the payer decodes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureSource {
    /// The payer's own channel: the HTLC was resolved on chain.
    Upstream,
    /// The front node (an LND).
    FrontNode,
    /// The virtual node.
    VirtualNode,
    /// A node after the front node, other than the virtual node.
    Downstream,
    /// Unknown: the failure packet could not be decoded.
    Unreadable,
}

/// A failure as the payer sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PartFailure {
    /// The origin of the failure.
    pub source: FailureSource,
    /// BOLT 4 failure code; 0 if unreadable.
    pub code: u16,
    /// The failure message's data after the code, in hex.
    pub data: String,
}

impl PartFailure {
    /// Returns whether this is the cluster's one failure for blinded HTLCs. Unlike a real node, a simulated front node does
    /// not replace it with `invalid_onion_blinding`, so that the ledger shows what the cluster sent.
    #[must_use]
    pub fn is_blinded(&self) -> bool {
        self.source == FailureSource::FrontNode && self.code == INVALID_ONION_HMAC
    }

    /// Returns the block height in the virtual node's `incorrect_or_unknown_payment_details` failure (BOLT 4). Returns
    /// `None` for other failures, or if the virtual node knew no height.
    #[must_use]
    pub fn height(&self) -> Option<u32> {
        if self.source != FailureSource::VirtualNode || self.code != INCORRECT_DETAILS {
            return None;
        }
        let data = hex::decode(&self.data).ok()?;
        let height = u32::from_be_bytes(data.get(8..12)?.try_into().ok()?);
        (height > 0).then_some(height)
    }
}

/// The outcome of one part, from the payer's side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PartOutcome {
    /// The HTLC was settled.
    Settled {
        /// Whether the preimage matches the payment hash.
        preimage_valid: bool,
    },
    /// The HTLC failed, and the payer got its money back.
    Failed(PartFailure),
}

/// One HTLC of the payer.
#[derive(Clone, Debug, Serialize)]
pub struct PartRecord {
    /// The front node that the HTLC was sent to.
    pub front: NodePubkey,
    /// The incoming channel at the front node.
    pub chan_id: u64,
    /// The HTLC's index in that channel.
    pub htlc_id: u64,
    /// The amount that the virtual node receives.
    pub amount_msat: u64,
    /// The time at which the HTLC was sent.
    pub sent_unix_ms: u64,
    /// The time at which the HTLC was resolved; 0 while it is pending.
    pub ended_unix_ms: u64,
    /// The outcome; `None` while the HTLC is pending.
    pub end: Option<PartOutcome>,
}

/// The outcome of a payment, from the payer's side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PaymentOutcome {
    /// Every part settled, with a valid preimage.
    Settled,
    /// No part settled.
    Failed(PartFailure),
    /// No part settled, and the last attempts could not be sent because no front node accepted the HTLC.
    NotSent(String),
    /// No part settled, and the payer has no usable route left: LND's `FAILURE_REASON_NO_ROUTE`.
    NoRoute(Vec<ExcludedRoute>),
    /// Some parts settled, some failed.
    Partial,
    /// The payer timed out while parts were in flight.
    Undecided,
}

/// A description of a payment and its expected outcome.
#[derive(Clone, Debug, Serialize)]
pub struct PaymentSpec {
    /// A human-readable name for the kind of payment.
    pub label: String,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The total amount that the payer sends.
    pub total_msat: u64,
    /// The expected outcome.
    pub expect: ExpectedOutcome,
    /// Whether the cluster acknowledged the invoice as stored, in which case lookups must find it.
    pub stored: bool,
    /// Whether this is a forwarded HTLC that is not for the virtual node. The cluster must resume it.
    pub foreign: bool,
    /// Whether the payment uses blinded paths.
    pub blinded: bool,
}

/// A payment, from the payer's side.
#[derive(Clone, Debug, Serialize)]
pub struct PaymentRecord {
    /// The payment's description and expected outcome.
    pub order: PaymentSpec,
    /// Every HTLC that was sent for the payment.
    pub parts: Vec<PartRecord>,
    /// The time at which the payment started.
    pub started_unix_ms: u64,
    /// The time at which the payment finished; 0 while it is in flight.
    pub ended_unix_ms: u64,
    /// Every outcome that was recorded. More than one is a violation.
    pub ends: Vec<PaymentOutcome>,
}

impl PaymentRecord {
    /// Describes a failure of a blinded payment that is from the cluster, but is not [the usual one](PartFailure::is_blinded).
    #[must_use]
    pub fn revealing_failure(&self) -> Option<String> {
        self.parts.iter().filter(|_| self.order.blinded).find_map(|part| {
            let Some(PartOutcome::Failed(failure)) = &part.end else { return None };
            let reveals = matches!(failure.source, FailureSource::VirtualNode | FailureSource::Unreadable)
                || [INVALID_ONION_KEY, INVALID_ONION_VERSION].contains(&failure.code);
            reveals.then(|| format!("hash {}: a blinded HTLC was failed with {failure:?}", self.order.hash))
        })
    }

    /// Returns whether the payer received a valid preimage.
    #[must_use]
    pub fn has_preimage(&self) -> bool {
        self.parts.iter().any(|part| part.end == Some(PartOutcome::Settled { preimage_valid: true }))
    }

    /// Returns the total amount of the settled parts.
    #[must_use]
    pub fn settled_msat(&self) -> u64 {
        self.parts
            .iter()
            .filter(|part| matches!(part.end, Some(PartOutcome::Settled { .. })))
            .map(|part| part.amount_msat)
            .sum()
    }
}

/// The payer's record of all payments; see the [module](self).
#[derive(derive_more::Debug)]
#[debug("Ledger {{ payments: {:?}, .. }}", self.payments)]
pub struct Ledger {
    payments: Mutex<Vec<PaymentRecord>>,
    clock: UnixClock,
}

impl Default for Ledger {
    fn default() -> Self {
        Self::by_clock(Arc::new(unix_ms))
    }
}

impl Ledger {
    /// Creates an empty ledger that uses the given clock.
    #[must_use]
    pub fn by_clock(clock: UnixClock) -> Self {
        Self { payments: Mutex::default(), clock }
    }

    /// Returns the current time of the ledger's clock.
    #[must_use]
    pub fn now_unix_ms(&self) -> u64 {
        (self.clock)()
    }

    /// Records the start of a payment.
    pub fn begin(&self, order: PaymentSpec) -> PaymentId {
        let mut payments = self.payments.lock();
        payments.push(PaymentRecord {
            order,
            parts: Vec::new(),
            started_unix_ms: self.now_unix_ms(),
            ended_unix_ms: 0,
            ends: Vec::new(),
        });
        payments.len() - 1
    }

    /// Records a part that a front node accepted, and returns its index within the payment.
    pub fn part_sent(&self, id: PaymentId, part: PartRecord) -> usize {
        let parts = &mut self.payments.lock()[id].parts;
        parts.push(part);
        parts.len() - 1
    }

    /// Records the outcome of a part.
    pub fn part_ended(&self, id: PaymentId, part: usize, end: PartOutcome) {
        let now = self.now_unix_ms();
        let part = &mut self.payments.lock()[id].parts[part];
        part.ended_unix_ms = now;
        part.end = Some(end);
    }

    /// Records the outcome of a payment.
    pub fn end(&self, id: PaymentId, end: PaymentOutcome) {
        let now = self.now_unix_ms();
        let payment = &mut self.payments.lock()[id];
        payment.ended_unix_ms = now;
        payment.ends.push(end);
    }

    /// Returns whether the ledger has a payment to the virtual node that has this hash and is expected to settle.
    #[must_use]
    pub fn expects_settle(&self, hash: &[u8]) -> bool {
        let honest = |payment: &PaymentRecord| {
            payment.order.hash.0 == hash
                && payment.order.expect == ExpectedOutcome::Settle
                && !payment.order.foreign
        };
        self.payments.lock().iter().any(honest)
    }

    /// Returns a copy of one payment.
    #[must_use]
    pub fn payment(&self, id: PaymentId) -> PaymentRecord {
        self.payments.lock()[id].clone()
    }

    /// Returns a copy of all payments.
    #[must_use]
    pub fn snapshot(&self) -> Vec<PaymentRecord> {
        self.payments.lock().clone()
    }

    /// Counts the payments by outcome.
    #[must_use]
    pub fn totals(&self) -> PaymentTotals {
        let mut totals = PaymentTotals::default();
        for payment in self.payments.lock().iter() {
            totals.add(payment);
        }
        totals
    }
}

/// Payment counts by outcome. `settled + failed + partial + undecided = payments`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PaymentTotals {
    /// Number of payments started.
    pub payments: u64,
    /// Number of settled payments.
    pub settled: u64,
    /// Number of failed payments, expected or not.
    pub failed: u64,
    /// Number of failed payments that were expected to settle.
    pub failed_unintended: u64,
    /// Number of partially settled payments.
    pub partial: u64,
    /// Number of payments without an outcome.
    pub undecided: u64,
    /// Total amount settled.
    pub settled_msat: u64,
    /// Number of HTLCs sent for the payments.
    pub htlcs: u64,
    /// Number of forwarded HTLCs, which are not for the virtual node and not counted in `payments`.
    pub forwards: u64,
    /// Number of forwarded HTLCs that reached their payee.
    pub forwards_passed: u64,
}

impl PaymentTotals {
    fn add(&mut self, payment: &PaymentRecord) {
        if payment.order.foreign {
            self.forwards += 1;
            self.forwards_passed += u64::from(payment.ends.first() == Some(&PaymentOutcome::Settled));
            return;
        }
        self.payments += 1;
        self.htlcs += payment.parts.len() as u64;
        self.settled_msat += payment.settled_msat();
        match payment.ends.first() {
            Some(PaymentOutcome::Settled) => self.settled += 1,
            Some(PaymentOutcome::Failed(_) | PaymentOutcome::NotSent(_) | PaymentOutcome::NoRoute(_)) => {
                self.failed += 1;
                if payment.order.expect == ExpectedOutcome::Settle {
                    self.failed_unintended += 1;
                }
            }
            Some(PaymentOutcome::Partial) => self.partial += 1,
            Some(PaymentOutcome::Undecided) | None => self.undecided += 1,
        }
    }
}
