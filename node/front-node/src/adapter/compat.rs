//! The released [`Screener`] trait, which takes LND's wire types. Links use [`HtlcScreener`] internally.

use super::{request_from_lnd, request_to_lnd};
use mux_proto::routerrpc::ForwardHtlcInterceptRequest;
use mux_raft::machine::model::FailReason;
use mux_raft::types::{PaymentHash, PaymentSecret, Preimage};
use muxd_lightning::htlc::{Failure, HtlcRequest};
use muxd_lightning::screen::{ClusterScreener, HtlcScreener, ScreenContext, Screened};
use std::sync::Arc;

/// What a link asks of the cluster's keys, about the requests of LND's interceptor: the seam at which tests of links do without
/// onions. Slow (elliptic curves): called off the async threads.
pub trait Screener: Send + Sync + 'static {
    /// Whether this scid could be one of this cluster's virtual ones. `false` means foreign for certain.
    fn may_be_ours(&self, scid: u64) -> bool;

    /// Runs the stateless checks on an HTLC that the log does not know.
    fn screen(&self, request: &ForwardHtlcInterceptRequest, context: &ScreenContext) -> Screened;

    /// How a recorded FAIL sounds for this HTLC: the same at every replica.
    fn failure(&self, request: &ForwardHtlcInterceptRequest, reason: FailReason) -> Failure;

    /// The preimage of an own invoice. Only called for HTLCs whose applied verdict is SETTLE.
    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage>;

    /// A caller's preimage from what the log has of it, under the same condition.
    fn callers_preimage(&self, _hash: &PaymentHash, kept: &Preimage) -> Preimage {
        kept.clone()
    }
}

impl Screener for ClusterScreener {
    fn may_be_ours(&self, scid: u64) -> bool {
        HtlcScreener::may_be_ours(self, scid)
    }

    fn screen(&self, request: &ForwardHtlcInterceptRequest, context: &ScreenContext) -> Screened {
        HtlcScreener::screen(self, &request_from_lnd(request.clone()), context)
    }

    fn failure(&self, request: &ForwardHtlcInterceptRequest, reason: FailReason) -> Failure {
        HtlcScreener::failure(self, &request_from_lnd(request.clone()), reason)
    }

    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        HtlcScreener::preimage(self, hash, secret)
    }

    fn callers_preimage(&self, hash: &PaymentHash, kept: &Preimage) -> Preimage {
        HtlcScreener::callers_preimage(self, hash, kept)
    }
}

/// Adapts a [`Screener`] to [`HtlcScreener`].
pub struct ScreenerAdapter(pub Arc<dyn Screener>);

impl HtlcScreener for ScreenerAdapter {
    fn may_be_ours(&self, scid: u64) -> bool {
        Screener::may_be_ours(&*self.0, scid)
    }

    fn screen(&self, request: &HtlcRequest, context: &ScreenContext) -> Screened {
        Screener::screen(&*self.0, &request_to_lnd(request.clone()), context)
    }

    fn failure(&self, request: &HtlcRequest, reason: FailReason) -> Failure {
        Screener::failure(&*self.0, &request_to_lnd(request.clone()), reason)
    }

    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        Screener::preimage(&*self.0, hash, secret)
    }

    fn callers_preimage(&self, hash: &PaymentHash, kept: &Preimage) -> Preimage {
        Screener::callers_preimage(&*self.0, hash, kept)
    }
}
