//! The [`Screener`] trait, which takes LND's protobuf types and is kept because it is part of the stable Rust API.
//! Links use [`HtlcScreener`] instead.

use super::{request_from_lnd, request_to_lnd};
use mux_machine::machine::model::FailReason;
use mux_machine::types::{PaymentHash, PaymentSecret, Preimage};
use mux_proto::routerrpc::ForwardHtlcInterceptRequest;
use muxd_lightning::htlc::{Failure, HtlcRequest};
use muxd_lightning::screen::{ClusterScreener, HtlcScreener, ScreenContext, Screened};
use std::sync::Arc;

/// The operations on intercepted HTLCs that need the cluster's keys. Link tests replace the implementation to avoid
/// building onions.
///
/// Elliptic-curve operations make the methods slow, so links call them outside the async threads.
pub trait Screener: Send + Sync + 'static {
    /// Returns whether the scid may be one of the cluster's virtual scids. `false` means that it certainly is not.
    fn may_be_ours(&self, scid: u64) -> bool;

    /// Runs the stateless checks on an HTLC that is not in the Raft log.
    fn screen(&self, request: &ForwardHtlcInterceptRequest, context: &ScreenContext) -> Screened;

    /// Builds the failure for an HTLC that the cluster decided to fail. Every replica builds the same failure.
    fn failure(&self, request: &ForwardHtlcInterceptRequest, reason: FailReason) -> Failure;

    /// Derives the preimage of an invoice that the cluster issued. Called only after a decision to settle has been
    /// applied.
    fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage>;

    /// Recovers a preimage that an API caller supplied from `kept`, its form in the Raft log. Called only after a
    /// decision to settle has been applied.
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
