//! Converts the HTLCs of an invoice to LND's `InvoiceHTLC` messages.

use super::view::{InvoiceWithParts, seconds};
use crate::handlers::shared::context::Context;
use bytes::Bytes;
use mux_proto::lnrpc::{InvoiceHtlc, InvoiceHtlcState};
use mux_raft::archive::FoundInvoice;
use mux_raft::machine::model::parts::{CustomRecords, Part};
use mux_raft::machine::model::{FinalState, Htlc, HtlcSet, InvoiceKind, LND_INTERCEPT_DELTA, Verdict};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::LogTimeMs;
use muxd_lightning::invoice::LND_HOLD_EXPIRY_DELTA;
use muxd_replica::paid_offers;
use serde_json::json;

/// Lists the HTLCs of the invoice's set, and those that were failed back.
pub(super) fn htlcs(context: &Context, shown: &InvoiceWithParts, is_settled: bool) -> Vec<InvoiceHtlc> {
    let InvoiceWithParts { found, parts, .. } = shown;
    let resolved_ms = found.invoice.finalized_at_ms.max(found.invoice.decided_at_ms);
    let of_set = |(set, htlc): (&HtlcSet, &Htlc)| {
        let state = match htlc_state(htlc) {
            InvoiceHtlcState::Accepted if is_settled => InvoiceHtlcState::Settled,
            state => state,
        };
        let recorded = parts.iter().find(|part| part.key == htlc.key).cloned();
        let resolved_ms = if state == InvoiceHtlcState::Accepted { 0 } else { resolved_ms };
        message(context, found, recorded.unwrap_or_else(|| unrecorded(set, htlc)), state, resolved_ms)
    };
    let failed = |part: &Part| {
        let failed_at_ms =
            part.failed_at_ms.filter(|_| found.htlcs.iter().all(|htlc| htlc.key != part.key))?;
        Some(message(context, found, part.clone(), InvoiceHtlcState::Canceled, failed_at_ms))
    };
    let in_set = found.invoice.set.iter().flat_map(|set| found.htlcs.iter().map(move |htlc| (set, htlc)));
    let mut htlcs: Vec<_> = in_set.map(of_set).chain(parts.iter().filter_map(failed)).collect();
    htlcs.sort_by_key(|htlc| htlc.htlc_index);
    htlcs
}

/// Describes an HTLC that arrived before feature level 11.
fn unrecorded(set: &HtlcSet, htlc: &Htlc) -> Part {
    Part {
        key: htlc.key,
        amount_msat: htlc.outgoing_amount_msat,
        total_msat: set.total_msat,
        incoming_expiry: htlc.incoming_expiry,
        joined_at_height: None,
        joined_at_ms: set.started_at_ms,
        failed_at_ms: None,
        custom_records: CustomRecords::default(),
    }
}

fn message(
    context: &Context,
    found: &FoundInvoice,
    part: Part,
    state: InvoiceHtlcState,
    resolved_ms: LogTimeMs,
) -> InvoiceHtlc {
    let height = |height: u32| i32::try_from(height).unwrap_or(i32::MAX);
    let custom_channel_data = custom_channel_data(context, found, &part);
    let records = part.payer_records().cloned();
    let calendar = context.calendar();
    InvoiceHtlc {
        chan_id: part.key.chan_id,
        htlc_index: part.key.htlc_id,
        amt_msat: part.amount_msat.0,
        accept_height: height(accept_height(context, found, &part)),
        accept_time: seconds(calendar.date(part.joined_at_ms)),
        resolve_time: seconds(calendar.date(resolved_ms)),
        expiry_height: height(expiry_height(context, found, &part)),
        state: state.into(),
        mpp_total_amt_msat: part.total_msat.0,
        amp: None,
        custom_channel_data,
        custom_records: records.map(|(kind, value)| (kind, value.into())).collect(),
    }
}

/// Returns the expiry height to report for an HTLC. Applications subtract LND's hold expiry delta from it to find their
/// settle deadline. The cluster must cancel earlier than LND would, so for a hold invoice the result is lower than the
/// HTLC's real expiry. All parts report the same height, because some applications skip lost parts or take the maximum.
fn expiry_height(context: &Context, found: &FoundInvoice, part: &Part) -> u32 {
    if found.invoice.terms.kind != InvoiceKind::Hold || planted(Mutant::ReportsRealExpiry) {
        return part.incoming_expiry;
    }
    let deadline = context.read_cluster(|state| {
        let own = part
            .incoming_expiry
            .saturating_sub(LND_INTERCEPT_DELTA.saturating_add(state.cluster.settings().margin_blocks));
        found.htlcs.iter().map(|htlc| state.sets().htlc_deadline(htlc)).min().unwrap_or(own)
    });
    deadline.saturating_add(LND_HOLD_EXPIRY_DELTA)
}

/// Returns the accept height. If it was not recorded, estimates it by subtracting the required CLTV deltas from the
/// HTLC's expiry. Never returns 0, which clients treat as an invalid response.
fn accept_height(context: &Context, found: &FoundInvoice, part: &Part) -> u32 {
    let estimate = || {
        let (delta, tip) = context.read_cluster(|state| {
            let tips = state.cluster.front_nodes().filter_map(|front| front.tip.map(|tip| tip.height));
            (state.cluster.front_node(&part.key.node).map_or(0, |front| front.policy.cltv_delta), tips.max())
        });
        let left = u32::from(found.invoice.terms.min_final_cltv).saturating_add(delta.into());
        part.incoming_expiry.saturating_sub(left).min(tip.unwrap_or(u32::MAX))
    };
    part.joined_at_height.unwrap_or_else(estimate).max(1)
}

pub(super) fn htlc_state(htlc: &Htlc) -> InvoiceHtlcState {
    match (htlc.verdict, htlc.final_state) {
        (Some(Verdict::Fail(_)), _) | (_, FinalState::Failed | FinalState::OperatorLost) => {
            InvoiceHtlcState::Canceled
        }
        (_, FinalState::Settled | FinalState::OperatorSettled) => InvoiceHtlcState::Settled,
        (None | Some(Verdict::Settle), FinalState::Open | FinalState::Unconfirmed) => {
            InvoiceHtlcState::Accepted
        }
    }
}

/// Returns JSON with the HTLC's front node, the settle deadline and the offer. LND's own extensions also put JSON in
/// this field, and `lncli` prints it as JSON. Other clients ignore the field.
fn custom_channel_data(context: &Context, found: &FoundInvoice, part: &Part) -> Bytes {
    let node = part.key.node;
    let alias =
        context.read_cluster(|state| state.cluster.front_node(&node).map(|front| front.alias.clone()));
    let mut data = if node.is_internal() {
        json!({ "internal": true })
    } else {
        json!({ "front_node": node.to_string(), "front_node_alias": alias.unwrap_or_default() })
    };
    data["incoming_expiry"] = part.incoming_expiry.into();
    if let (Some(height), Some(at_ms)) = (found.settle_deadline_height, found.settle_deadline_ms) {
        data["settle_deadline_height"] = height.into();
        data["settle_deadline_time"] = seconds(at_ms).into();
    }
    if let Some(payment) = found.invoice.offer_payment.as_deref() {
        data["offer"] = paid_offers::to_json(payment);
    }
    data.to_string().into()
}
