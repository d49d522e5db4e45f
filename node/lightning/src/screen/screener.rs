use super::answer::answer_recorded;
use super::htlc::InterceptedHtlc;
use super::judge::{Screened, screen};
use crate::htlc::{Failure, FrontNodeCode, HtlcRequest};
use crate::keys::{ClusterKeys, is_virtual_scid};
use mux_raft::machine::model::{FailReason, FrontNodePolicy};
use mux_raft::types::{BlockHeight, PaymentHash, PaymentSecret, Preimage};
use std::sync::Arc;

/// What a link asks of the cluster's keys, about the requests of LND's interceptor: the seam at which tests of links do without
/// onions. Slow (elliptic curves): called off the async threads.
pub trait HtlcScreener: Send + Sync + 'static {
    /// Whether this scid could be one of this cluster's virtual ones. `false` means foreign for certain.
    fn may_be_ours(&self, scid: u64) -> bool;

    /// Runs the stateless checks on an HTLC that the log does not know.
    fn screen(&self, request: &HtlcRequest, context: &ScreenContext) -> Screened;

    /// How a recorded FAIL sounds for this HTLC: the same at every replica.
    fn failure(&self, request: &HtlcRequest, reason: FailReason) -> Failure;

    /// The preimage of an own invoice. Only called for HTLCs whose applied verdict is SETTLE.
    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage>;

    /// A caller's preimage from what the log has of it, under the same condition.
    fn callers_preimage(&self, _hash: &PaymentHash, kept: &Preimage) -> Preimage {
        kept.clone()
    }
}

/// What the checks may look at besides the HTLC itself.
#[derive(Clone, Copy, Debug)]
pub struct ScreenContext {
    /// What invoices announced under this scid.
    pub policy: FrontNodePolicy,
    /// For the failure's `height` field, if it is known.
    pub height: Option<BlockHeight>,
}

/// Screens with the keys of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterScreener {
    keys: Arc<ClusterKeys>,
}

impl ClusterScreener {
    /// With these keys.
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
        let Ok(htlc) = InterceptedHtlc::parse(request, &request.onion_blob) else { return Screened::Foreign };
        let policy_of = |scid| (scid == context.policy.scid).then_some(context.policy);
        screen(&self.keys, &htlc, policy_of, context.height)
    }

    fn failure(&self, request: &HtlcRequest, reason: FailReason) -> Failure {
        match InterceptedHtlc::parse(request, &request.onion_blob) {
            Ok(htlc) => answer_recorded(&self.keys, &htlc, reason),
            // Recorded HTLCs were read before.
            Err(_) => Failure::Code(FrontNodeCode::InvalidOnionKey),
        }
    }

    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        self.keys.secrets().preimage(hash, secret)
    }

    fn callers_preimage(&self, hash: &PaymentHash, kept: &Preimage) -> Preimage {
        self.keys.secrets().open_preimage(hash, kept)
    }
}
