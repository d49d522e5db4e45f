use super::checks::{Screened, screen_with_records};
use super::htlc::InterceptedHtlc;
use super::recorded_failure::answer_recorded;
use crate::htlc::{Failure, FrontNodeCode, HtlcRequest};
use crate::keys::{ClusterKeys, JournalKey, is_virtual_scid};
use mux_machine::machine::model::parts::PayerNotes;
use mux_machine::machine::model::{FailReason, FrontNodePolicy};
use mux_machine::types::{BlockHeight, PaymentHash, PaymentSecret, Preimage};
use std::sync::Arc;

/// The operations on intercepted HTLCs that need the cluster's keys. Link tests replace the implementation to avoid
/// building onions.
///
/// Elliptic-curve operations make the methods slow, so links call them outside the async threads.
pub trait HtlcScreener: Send + Sync + 'static {
    /// Returns whether the scid may be one of the cluster's virtual scids. `false` means that it certainly is not.
    fn may_be_ours(&self, scid: u64) -> bool;

    /// Runs the stateless checks on an HTLC that is not in the Raft log.
    fn screen(&self, request: &HtlcRequest, context: &ScreenContext) -> Screened;

    /// Runs [`Self::screen`], and also returns the custom records in the onion of a valid HTLC.
    fn screen_with_records(&self, request: &HtlcRequest, context: &ScreenContext) -> (Screened, PayerNotes) {
        (self.screen(request, context), PayerNotes::default())
    }

    /// Builds the failure for an HTLC that the cluster decided to fail. Every replica builds the same failure.
    fn failure(&self, request: &HtlcRequest, reason: FailReason) -> Failure;

    /// Derives the preimage of an invoice that the cluster issued. Called only after a decision to settle has been
    /// applied.
    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage>;

    /// Recovers a preimage that an API client supplied. `kept` is the value stored in the Raft log, which may be
    /// encrypted. Called only after a decision to settle has been applied.
    fn callers_preimage(&self, _hash: &PaymentHash, kept: &Preimage) -> Preimage {
        kept.clone()
    }

    /// Returns the key that encrypts receipts. Without one, links settle without receipts.
    fn journal_key(&self) -> Option<JournalKey> {
        None
    }
}

/// The inputs to the stateless checks, other than the HTLC itself.
#[derive(Clone, Copy, Debug)]
pub struct ScreenContext {
    /// The fees and CLTV delta that invoices announced for the HTLC's scid.
    pub policy: FrontNodePolicy,
    /// The block height for the failure's `height` field, if it is known.
    pub height: Option<BlockHeight>,
}

impl ScreenContext {
    /// Returns the context in which an HTLC needs no fee.
    #[must_use]
    pub fn without_fee(self) -> Self {
        Self { policy: FrontNodePolicy { fee_base_msat: 0, fee_ppm: 0, ..self.policy }, ..self }
    }
}

/// The [`HtlcScreener`] that uses the cluster's real keys.
#[derive(Clone, Debug)]
pub struct ClusterScreener {
    keys: Arc<ClusterKeys>,
}

impl ClusterScreener {
    /// Creates a screener that uses these keys.
    #[must_use]
    pub fn new(keys: Arc<ClusterKeys>) -> Self {
        Self { keys }
    }
}

impl HtlcScreener for ClusterScreener {
    fn may_be_ours(&self, scid: u64) -> bool {
        is_virtual_scid(scid)
    }

    fn screen(&self, request: &HtlcRequest, context: &ScreenContext) -> Screened {
        self.screen_with_records(request, context).0
    }

    fn screen_with_records(&self, request: &HtlcRequest, context: &ScreenContext) -> (Screened, PayerNotes) {
        let Ok(htlc) = InterceptedHtlc::parse(request) else {
            return (Screened::Foreign, PayerNotes::default());
        };
        let policy_of = |scid| (scid == context.policy.scid).then_some(context.policy);
        screen_with_records(&self.keys, &htlc, policy_of, context.height)
    }

    fn failure(&self, request: &HtlcRequest, reason: FailReason) -> Failure {
        match InterceptedHtlc::parse(request) {
            Ok(htlc) => answer_recorded(&self.keys, &htlc, reason),
            // This should not happen: the same request was parsed successfully when the HTLC was written to the Raft
            // log.
            Err(_) => Failure::Code(FrontNodeCode::InvalidOnionKey),
        }
    }

    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        self.keys.secrets().preimage(hash, secret)
    }

    fn callers_preimage(&self, hash: &PaymentHash, kept: &Preimage) -> Preimage {
        self.keys.secrets().open_preimage(hash, kept)
    }

    fn journal_key(&self) -> Option<JournalKey> {
        Some(self.keys.journal().clone())
    }
}
