//! Tracing spans for an HTLC's delivery, validation, proposal and response. They cost nothing unless the log level or
//! an exporter enables them.

use super::core::HtlcResponse;
use mux_raft::trace::{self, TraceContext};
use mux_raft::types::{CircuitKey, NodePubkey, PaymentHash};
use muxd_front_node::FrontNodeConfig;
use tracing::Span;

/// Creates the span from LND's delivery to the response. All HTLCs of a payment share one trace, across replicas.
pub(super) fn htlc(node: &NodePubkey, key: &CircuitKey, hash: &PaymentHash) -> Span {
    let front_node = node.short();
    let span =
        tracing::debug_span!(parent: None, "htlc", front_node, circuit_key = %key, payment_hash = %hash);
    if !span.is_disabled() {
        let _ = trace::begin(&span, Some(TraceContext::of_payment(&hash.0)));
    }
    span
}

/// Creates the span of a proposal for several HTLCs, and the trace context to send to the leader. The span belongs to
/// the trace of the first sampled payment, and links to the traces of the others.
pub(super) fn proposal(htlcs: &[Span]) -> (Span, Option<TraceContext>) {
    let Some(first) = htlcs.iter().find(|htlc| trace::is_recorded(htlc)).or_else(|| htlcs.first()) else {
        return (Span::none(), None);
    };
    let span = tracing::debug_span!(parent: first, "htlcs_proposed", count = htlcs.len());
    for htlc in htlcs.iter().filter(|htlc| htlc.id() != first.id()) {
        span.follows_from(htlc);
    }
    let context = (!span.is_disabled()).then(|| trace::begin(&span, None));
    (span, context)
}

/// Logs a response. It uses the debug level, because there is one line per HTLC.
pub(super) fn answered(front: &FrontNodeConfig, answer: &HtlcResponse) {
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return;
    }
    let (action, reason) = answer.action.labels();
    answer.span.in_scope(|| {
        tracing::debug!(
            front_node = %front.alias, circuit_key = %answer.key(&front.node),
            payment_hash = %hex::encode(&answer.request.payment_hash), action, reason,
            waited_ms = answer.waited_ms, term = answer.at.term, index = answer.at.index, "HTLC answered"
        );
    });
}
