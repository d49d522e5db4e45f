//! Collects the refused HTLCs, which only the replica that failed them back knows, and shows an application its own.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::replicas::call_all;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::raft::v1::{RelayResponse, ReportRequest};
use mux_proto::mux::v1::{HtlcRefusal, ListHtlcsRequest, TimelineEntry};
use mux_raft::machine::model::InvoiceKind;
use mux_raft::types::{PaymentHash, Scope};
use muxd_replica::link::RefusalHistory;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the latest refusals that match the request, oldest first.
pub(super) async fn list(
    context: &Context,
    request: &ListHtlcsRequest,
    limit: usize,
) -> Result<Vec<HtlcRefusal>, ApiError> {
    let call = if request.hash.is_empty() {
        let is_filtered = !request.front_node.is_empty() || context.scope() != Scope::Cluster;
        let latest_refusals = u32::try_from(limit).ok().filter(|_| !is_filtered).unwrap_or(u32::MAX);
        Call::Report(ReportRequest { latest_refusals, ..Default::default() })
    } else {
        Call::RefusalsOf(request.hash.clone())
    };
    let reports = call_all(context, call).await.into_values();
    let mut refusals: Vec<_> = reports.flat_map(|report| report.htlc_refusals).collect();
    refusals.retain(|refusal| request.front_node.is_empty() || refusal.front_node == request.front_node);
    let hash_of = |refusal: &HtlcRefusal| PaymentHash::try_from(&*refusal.hash).ok();
    let since = visible_since(context, refusals.iter().filter_map(hash_of).collect()).await?;
    refusals.retain(|refusal| {
        hash_of(refusal)
            .and_then(|hash| since.get(&hash))
            .is_some_and(|since_ms| refusal.time_ms >= *since_ms)
    });
    refusals.sort_by_key(|refusal| (refusal.time_ms, refusal.htlc_id));
    refusals.drain(..refusals.len().saturating_sub(limit));
    Ok(refusals)
}

/// Returns the refusals for an invoice's timeline, oldest first.
pub(super) async fn of_invoice(context: &Context, hash: PaymentHash) -> Result<Vec<TimelineEntry>, ApiError> {
    let Some(since_ms) = visible_since(context, [hash].into()).await?.remove(&hash) else {
        return Ok(Vec::new());
    };
    let reports = call_all(context, Call::RefusalsOf(hash.0.to_vec().into())).await.into_values();
    let mut refusals: Vec<_> = reports.flat_map(|report| report.refusals).collect();
    refusals.retain(|refusal| refusal.time_ms >= since_ms);
    refusals.sort_by_key(|refusal| refusal.time_ms);
    Ok(refusals)
}

/// Returns the hashes whose refusals the caller may see, each with the earliest date. A refusal from before an
/// application's invoice can be of another application's deleted invoice with the same hash.
async fn visible_since(
    context: &Context,
    hashes: BTreeSet<PaymentHash>,
) -> Result<BTreeMap<PaymentHash, u64>, ApiError> {
    if context.scope() == Scope::Cluster {
        return Ok(hashes.into_iter().map(|hash| (hash, 0)).collect());
    }
    let calendar = context.calendar();
    let look_up = context.look_up(move |cell| {
        let mut since = BTreeMap::new();
        for hash in hashes {
            if let Some(invoice) = cell.find_invoice(&hash)?.map(|found| found.invoice) {
                // A stateless invoice is older than its record.
                let is_stateless = invoice.terms.kind == InvoiceKind::Stateless;
                since.insert(hash, if is_stateless { 0 } else { calendar.date(invoice.created_at_ms) });
            }
        }
        Ok(since)
    });
    look_up.await
}

/// Returns a selection of this replica's own refusals, for the replica that collects them.
pub(super) fn own(
    context: &Context,
    select: impl FnOnce(&RefusalHistory) -> Vec<HtlcRefusal>,
) -> Vec<HtlcRefusal> {
    let mut refusals = context.running_links.get().map(|links| select(links.refusals())).unwrap_or_default();
    let calendar = context.calendar();
    for refusal in &mut refusals {
        refusal.time_ms = calendar.date(refusal.time_ms);
    }
    refusals
}

/// Adds this replica's own refusals with this hash to a response.
pub(super) fn report(context: &Context, hash: &PaymentHash, response: &mut RelayResponse) {
    response.htlc_refusals = own(context, |history| history.of(hash));
    let entries = response.htlc_refusals.iter().map(|refusal| TimelineEntry {
        time_ms: refusal.time_ms,
        amount_msat: refusal.amount_msat,
        front_node: refusal.front_node_alias.clone(),
        detail: refusal.reason.clone(),
        ..TimelineEntry::default()
    });
    response.refusals = entries.collect();
}
