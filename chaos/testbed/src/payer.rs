//! A simulated payer with real onions, multiple route hints, realistic retries and a ledger.
//!
//! It parses a BOLT 11 invoice, splits the amount, and sends each part through a front node from the route hints. It
//! retries a temporary failure through another hint, starts over after `mpp_timeout`, and treats
//! `incorrect_or_unknown_payment_details` as final. Time and attempts are limited. It sends nothing more once any part
//! has settled, so it never overpays. It also pays over [blinded paths](PaymentPlan::blinded).
//!
//! There are two modes. A payer [with mission control](Payer::remembering) behaves like LND: all of its payments avoid
//! a failed route for minutes, and a payment fails when no route is left (`mission_control`, `wallet`). A payer
//! [without mission control](Payer::forgiving) retries after a delay, which suits measuring when one front node becomes
//! usable again.

mod blinded;
pub mod failure;
mod foreign;
pub mod invoice;
pub mod lnd;
pub mod mission_control;
pub mod onion;
mod outcomes;
mod part;
pub mod plan;
mod run;
mod wallet;

#[cfg(test)]
mod lnd_tests;
#[cfg(test)]
mod remembering_tests;
#[cfg(test)]
mod tests;

pub use blinded::BlindedTarget;
pub use failure::{Action, INCORRECT_DETAILS, MPP_TIMEOUT, TEMPORARY_CHANNEL_FAILURE};
pub use lnd::LndPeer;
pub use outcomes::OutcomeRegistry;
pub use plan::{PaymentDefect, PaymentPlan};

use crate::ledger::{Ledger, PaymentId};
use async_trait::async_trait;
use bytes::Bytes;
use mux_raft::types::{BlockHeight, NodePubkey, PaymentHash};
use rand::{SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};

/// The metadata key that makes the control call `AddHtlc` safe to repeat. Its value is a 64-bit number.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Why a front node did not accept an HTLC.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// The node or its channel is down, or the channel is full. Try another route, or retry later.
    #[error("front node unavailable: {0}")]
    Unavailable(String),
    /// The request is invalid, so retrying will not help.
    #[error("front node rejected the request: {0}")]
    Refused(String),
}

/// An HTLC as locked in at a front node, with that node's onion layer already removed.
#[derive(Clone, Debug, Default)]
pub struct NewHtlc {
    /// The payment hash.
    pub hash: Option<PaymentHash>,
    /// The amount of the incoming HTLC.
    pub incoming_amount_msat: u64,
    /// The amount that the onion instructs the front node to forward.
    pub outgoing_amount_msat: u64,
    /// The expiry height of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
    /// The expiry height that the onion specifies for the outgoing HTLC.
    pub outgoing_expiry: BlockHeight,
    /// The short channel ID to forward to.
    pub outgoing_scid: u64,
    /// The onion for the next node.
    pub onion: Bytes,
    /// The preimage that the next node on a real channel settles with (forwarded HTLCs only).
    pub downstream_preimage: Bytes,
}

/// Identifies an HTLC at its front node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HtlcKey {
    /// The incoming channel.
    pub chan_id: u64,
    /// The HTLC's index in that channel.
    pub htlc_id: u64,
}

/// The outcome of an HTLC as the payer receives it. Not printable, because it may contain a preimage.
#[derive(Clone)]
pub enum HtlcOutcome {
    /// Settled with this preimage.
    Settled(Bytes),
    /// Failed, with a source and BOLT 4 code that need no decoding.
    FailedBy(crate::ledger::FailureSource, u16),
    /// Failed with this packet from the virtual node. The front node's obfuscation layer has not been added.
    Packet(Bytes),
}

/// A front node, as seen from the payer's side of a channel.
#[async_trait]
pub trait FrontPeer: Send + Sync {
    /// Returns the node's public key.
    fn node(&self) -> NodePubkey;

    /// Returns the block height as the payer sees it.
    ///
    /// # Errors
    /// [`PeerError::Unavailable`] if the node cannot be queried.
    async fn height(&self) -> Result<BlockHeight, PeerError>;

    /// Locks in an HTLC.
    ///
    /// # Errors
    /// [`PeerError`] if the node did not accept it.
    async fn add_htlc(&self, htlc: NewHtlc) -> Result<HtlcKey, PeerError>;

    /// Waits for an HTLC's outcome. The caller is responsible for any timeout.
    async fn outcome(&self, key: HtlcKey) -> HtlcOutcome;
}

/// A payer's retry limits and timeouts.
#[derive(Clone, Debug)]
pub struct RetryPolicy {
    /// Maximum number of attempts per part.
    pub attempts_per_part: u32,
    /// Delay before the first retry; doubles up to `backoff_max`.
    pub backoff: Duration,
    /// Longest wait between attempts.
    pub backoff_max: Duration,
    /// Time after which no new attempt is started.
    pub retry_for: Duration,
    /// Time after which an unresolved payment is recorded as undecided, which is a violation.
    pub give_up_after: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts_per_part: 60,
            backoff: Duration::from_millis(100),
            backoff_max: Duration::from_secs(1),
            retry_for: Duration::from_secs(60),
            give_up_after: Duration::from_secs(180),
        }
    }
}

/// A simulated payer; see the [module](self). Cheap to clone.
#[derive(Clone)]
pub struct Payer {
    peers: Arc<Vec<Arc<dyn FrontPeer>>>,
    ledger: Arc<Ledger>,
    retry_policy: RetryPolicy,
    /// The wallets of a payer with mission control; `None` for a payer without it.
    wallets: Option<wallet::WalletPool>,
    rng: Arc<parking_lot::Mutex<StdRng>>,
}

impl Payer {
    /// Creates a payer with channels to these front nodes. The seed determines how it splits amounts and picks hints.
    #[must_use]
    pub fn new(
        peers: Vec<Arc<dyn FrontPeer>>,
        ledger: Arc<Ledger>,
        retry_policy: RetryPolicy,
        seed: u64,
    ) -> Self {
        Self {
            peers: Arc::new(peers),
            ledger,
            retry_policy,
            wallets: None,
            rng: Arc::new(parking_lot::Mutex::new(StdRng::seed_from_u64(seed))),
        }
    }

    /// Returns a copy of this payer with a different retry policy.
    #[must_use]
    pub fn with_patience(&self, retry_policy: RetryPolicy) -> Self {
        Self { retry_policy, ..self.clone() }
    }

    /// Enables mission control: creates `payers` wallets with no payment history, and each payment uses one of them.
    /// Like LND, they retry immediately and ignore the retry policy's backoff.
    #[must_use]
    pub fn remembering(self, payers: usize) -> Self {
        Self { wallets: Some(wallet::WalletPool::of(payers)), ..self }
    }

    /// Returns a copy of this payer without mission control, so that it does not avoid failed routes.
    #[must_use]
    pub fn forgiving(&self) -> Self {
        Self { wallets: None, ..self.clone() }
    }

    /// Returns the payer's ledger.
    #[must_use]
    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    /// Returns the front nodes that the payer has channels to.
    #[must_use]
    pub fn peers(&self) -> &[Arc<dyn FrontPeer>] {
        &self.peers
    }

    /// Pays an invoice as the plan specifies, and waits for the outcome.
    ///
    /// # Errors
    /// [`PlanError`](plan::PlanError) if the plan cannot be executed. Nothing is recorded in the ledger in that case.
    pub async fn pay(&self, plan: &PaymentPlan) -> Result<PaymentId, plan::PlanError> {
        let (order, route) = plan.prepare(self)?;
        let id = self.ledger.begin(order);
        let end = run::PaymentRun::new(self, id, route).finish().await;
        self.ledger.end(id, end);
        Ok(id)
    }

    /// Sends an HTLC for a front node to forward over a real channel, and waits for the outcome. The cluster must
    /// resume it.
    pub async fn pay_foreign(&self, peer: usize, outgoing_chan_id: u64, amount_msat: u64) -> PaymentId {
        foreign::pay(self, peer, outgoing_chan_id, amount_msat).await
    }

    fn peer_of(&self, node: NodePubkey) -> Option<&Arc<dyn FrontPeer>> {
        self.peers.iter().find(|peer| peer.node() == node)
    }
}
