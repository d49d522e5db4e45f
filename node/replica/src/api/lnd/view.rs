//! Converts invoices to LND's `Invoice` message.
//!
//! | state in the cluster | shown as |
//! |---|---|
//! | OPEN | OPEN |
//! | ACCEPTED | ACCEPTED |
//! | SETTLING | ACCEPTED, because the payment is decided but not final |
//! | SETTLED | SETTLED |
//! | PARTIAL | ACCEPTED, permanently. The payer has the preimage, but part of the payment was lost, so neither "paid" nor "unpaid" is true. An alarm notifies the operator |
//! | CANCELED, EXPIRED | CANCELED |
//!
//! With the setting `lnd_settled_at_decision`, SETTLING and PARTIAL are shown as SETTLED. An invoice that was shown as
//! SETTLED stays SETTLED when the setting is disabled.

use super::{decode, stateless};
use crate::api::context::Context;
use crate::api::view::{self, bytes};
use bytes::Bytes;
use lightning_invoice::{RawBolt11Invoice, SignedRawBolt11Invoice};
use mux_proto::lndapi::lnrpc;
use mux_proto::lndapi::lnrpc::invoice::InvoiceState as LndState;
use mux_raft::archive::FoundInvoice;
use mux_raft::machine::model::{FinalState, Htlc, Invoice, InvoiceKind, InvoiceState, Verdict};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{LogTimeMs, Msat};
use muxd_lightning::invoice::LND_HOLD_EXPIRY_DELTA;
use serde_json::json;

const MSAT_PER_SAT: i64 = 1_000;

/// The minimum time until the reported expiry of an invoice that is paid but not yet shown as SETTLED, in seconds. It
/// allows for a client's clock skew.
const EXPIRY_MARGIN_S: i64 = 300;

/// The reported expiry grows in steps of this size, so that repeated lookups and other replicas return the same value.
const EXPIRY_STEP_S: i64 = 86_400;

/// Maps an invoice state to LND's state, for the case that `lnd_settled_at_decision` is disabled.
pub(super) fn shown(state: InvoiceState) -> LndState {
    match state {
        InvoiceState::Open => LndState::Open,
        InvoiceState::Accepted | InvoiceState::Settling | InvoiceState::Partial => LndState::Accepted,
        InvoiceState::Settled => LndState::Settled,
        InvoiceState::Canceled | InvoiceState::Expired => LndState::Canceled,
    }
}

/// The log time since which the invoice is shown as SETTLED, if it is.
pub(super) fn settled_at_ms(context: &Context, invoice: &Invoice) -> Option<LogTimeMs> {
    let early = context.read(|state| state.settled_early_at_ms(invoice));
    early.or_else(|| (invoice.state == InvoiceState::Settled).then_some(invoice.finalized_at_ms))
}

/// Converts an invoice and the HTLCs of its set to LND's message.
pub(super) fn invoice(context: &Context, found: &FoundInvoice) -> lnrpc::Invoice {
    keep_unexpired(context, &found.invoice, current(context, found))
}

/// Converts an invoice to LND's message as it was in an earlier state, for subscribers that have not seen that state
/// yet.
pub(super) fn invoice_in_state(context: &Context, found: &FoundInvoice, state: LndState) -> lnrpc::Invoice {
    keep_unexpired(context, &found.invoice, back_to(current(context, found), state))
}

/// Extends the reported expiry of an invoice that is paid but not yet shown as SETTLED. Clients such as BTCPay Server
/// ignore ACCEPTED and treat any unsettled invoice as expired after `creation_date + expiry`. An undecided hold invoice
/// keeps its expiry, as on LND.
fn keep_unexpired(context: &Context, invoice: &Invoice, mut message: lnrpc::Invoice) -> lnrpc::Invoice {
    let is_paid =
        invoice.state.is_decided() || (invoice.state == InvoiceState::Accepted && !invoice.needs_preimage());
    if is_paid && message.state() != LndState::Settled {
        let now_ms = context.read(mux_raft::machine::State::time_ms).max(context.wiring.clock.wall_ms());
        let missing_s =
            seconds(now_ms) + EXPIRY_MARGIN_S - message.creation_date.saturating_add(message.expiry);
        if missing_s > 0 {
            message.expiry += (missing_s / EXPIRY_STEP_S + 1) * EXPIRY_STEP_S;
        }
    }
    message
}

fn current(context: &Context, found: &FoundInvoice) -> lnrpc::Invoice {
    let invoice = &found.invoice;
    let (address, description) = context.addresses.read(invoice);
    let settled_at_ms = settled_at_ms(context, invoice);
    let state = if settled_at_ms.is_some() { LndState::Settled } else { shown(invoice.state) };
    let payment_request = match invoice.terms.kind {
        InvoiceKind::Stateless => stateless::payment_request(context, invoice, address),
        InvoiceKind::Stored | InvoiceKind::Hold => invoice.payment_request.clone(),
    };
    // The cluster signed this payment request, so the signature is not verified.
    let text: Option<SignedRawBolt11Invoice> = payment_request.parse().ok();
    let raw = text.as_ref().map(SignedRawBolt11Invoice::raw_invoice);
    let route_hints = raw.map(decode::route_hints).unwrap_or_default();
    let created_s = seconds(invoice.created_at_ms);
    let value_msat = signed(invoice.terms.amount_msat);
    let paid_msat = signed(match invoice.state {
        InvoiceState::Accepted | InvoiceState::Settling => view::collectable_msat(found),
        InvoiceState::Settled | InvoiceState::Partial => invoice.received_msat,
        InvoiceState::Open | InvoiceState::Canceled | InvoiceState::Expired => Msat::ZERO,
    });
    let preimage = view::preimage(&context.keys, invoice);
    let is_settled = state == LndState::Settled;
    #[allow(deprecated, reason = "clients still read `settled` and `amt_paid`")]
    lnrpc::Invoice {
        // LND's message has no field for a Lightning address, so an empty memo is replaced by the address.
        memo: if description.is_empty() { address } else { description }.to_owned(),
        r_preimage: preimage.map_or_else(Bytes::new, |preimage| bytes(&preimage.0)),
        r_hash: bytes(&invoice.hash.0),
        value: value_msat / MSAT_PER_SAT,
        value_msat,
        settled: is_settled,
        creation_date: created_s,
        settle_date: settled_at_ms.map_or(0, seconds),
        payment_request,
        description_hash: raw
            .and_then(RawBolt11Invoice::description_hash)
            .map_or_else(Bytes::new, |hash| bytes(hash.0.as_ref())),
        expiry: raw.map_or_else(|| seconds(invoice.terms.expires_at_ms) - created_s, decode::expiry_s),
        fallback_addr: raw.map_or_else(String::new, |raw| decode::fallback_addr(context.config.network, raw)),
        cltv_expiry: invoice.terms.min_final_cltv.into(),
        private: !route_hints.is_empty(),
        route_hints,
        add_index: invoice.add_index,
        settle_index: if is_settled { invoice.settle_index } else { 0 },
        amt_paid: paid_msat,
        amt_paid_sat: paid_msat / MSAT_PER_SAT,
        amt_paid_msat: paid_msat,
        state: state.into(),
        htlcs: htlcs(context, found, is_settled),
        features: raw.map(decode::features).unwrap_or_default(),
        is_keysend: false,
        payment_addr: bytes(&invoice.secret.0),
        is_amp: false,
        amp_invoice_state: Default::default(),
        is_blinded: false,
        blinded_path_config: None,
    }
}

/// Reverts the message to an earlier state by clearing the fields that were set later.
fn back_to(mut invoice: lnrpc::Invoice, state: LndState) -> lnrpc::Invoice {
    if invoice.state() == state {
        return invoice;
    }
    invoice.set_state(state);
    #[allow(deprecated, reason = "clients still read `settled` and `amt_paid`")]
    {
        invoice.settled = false;
        if state == LndState::Open {
            invoice.amt_paid = 0;
        }
    }
    (invoice.settle_date, invoice.settle_index, invoice.r_preimage) = (0, 0, Bytes::new());
    if state == LndState::Open {
        (invoice.amt_paid_sat, invoice.amt_paid_msat) = (0, 0);
        invoice.htlcs.clear();
    }
    for htlc in invoice.htlcs.iter_mut().filter(|htlc| htlc.state() == lnrpc::InvoiceHtlcState::Settled) {
        htlc.set_state(lnrpc::InvoiceHtlcState::Accepted);
        htlc.resolve_time = 0;
    }
    invoice
}

fn htlcs(context: &Context, found: &FoundInvoice, is_settled: bool) -> Vec<lnrpc::InvoiceHtlc> {
    let Some(set) = &found.invoice.set else { return Vec::new() };
    let resolved_ms = found.invoice.finalized_at_ms.max(found.invoice.decided_at_ms);
    let show = |htlc: &Htlc| {
        let state = match htlc_state(htlc) {
            lnrpc::InvoiceHtlcState::Accepted if is_settled => lnrpc::InvoiceHtlcState::Settled,
            state => state,
        };
        let is_resolved = state != lnrpc::InvoiceHtlcState::Accepted;
        lnrpc::InvoiceHtlc {
            chan_id: htlc.key.chan_id,
            htlc_index: htlc.key.htlc_id,
            amt_msat: htlc.outgoing_amount_msat.0,
            accept_height: accept_height(context, found, htlc),
            accept_time: seconds(set.started_at_ms),
            resolve_time: if is_resolved { seconds(resolved_ms) } else { 0 },
            expiry_height: expiry_height(context, found, htlc),
            state: state.into(),
            custom_records: Default::default(),
            mpp_total_amt_msat: set.total_msat.0,
            amp: None,
            custom_channel_data: custom_channel_data(context, found, htlc),
        }
    };
    let mut htlcs: Vec<_> = found.htlcs.iter().map(show).collect();
    htlcs.sort_by_key(|htlc| htlc.htlc_index);
    htlcs
}

/// Returns the expiry height to report for an HTLC. Applications subtract LND's hold expiry delta from it to find their
/// settle deadline. The cluster must cancel earlier than LND would, so for a hold invoice the result is lower than the
/// HTLC's real expiry. All parts report the same height, because some applications skip lost parts or take the maximum.
fn expiry_height(context: &Context, found: &FoundInvoice, htlc: &Htlc) -> i32 {
    let height = if found.invoice.terms.kind == InvoiceKind::Hold && !planted(Mutant::ReportsRealExpiry) {
        let deadline = context.read(|state| found.htlcs.iter().map(|part| state.htlc_deadline(part)).min());
        deadline.unwrap_or(0).saturating_add(LND_HOLD_EXPIRY_DELTA)
    } else {
        htlc.incoming_expiry
    };
    i32::try_from(height).unwrap_or(i32::MAX)
}

/// Estimates the accept height, which is not stored, by subtracting the required CLTV deltas from the HTLC's expiry.
/// Never returns 0, which clients treat as an invalid response.
fn accept_height(context: &Context, found: &FoundInvoice, htlc: &Htlc) -> i32 {
    let (delta, tip) = context.read(|state| {
        let tips = state.front_nodes().filter_map(|front| front.tip.map(|tip| tip.height));
        (state.front_node(&htlc.key.node).map_or(0, |front| front.policy.cltv_delta), tips.max())
    });
    let left = u32::from(found.invoice.terms.min_final_cltv).saturating_add(delta.into());
    let height = htlc.incoming_expiry.saturating_sub(left).min(tip.unwrap_or(u32::MAX)).max(1);
    i32::try_from(height).unwrap_or(i32::MAX)
}

fn htlc_state(htlc: &Htlc) -> lnrpc::InvoiceHtlcState {
    match (htlc.verdict, htlc.final_state) {
        (Some(Verdict::Fail(_)), _) | (_, FinalState::Failed | FinalState::OperatorLost) => {
            lnrpc::InvoiceHtlcState::Canceled
        }
        (_, FinalState::Settled | FinalState::OperatorSettled) => lnrpc::InvoiceHtlcState::Settled,
        (None | Some(Verdict::Settle), FinalState::Open | FinalState::Unconfirmed) => {
            lnrpc::InvoiceHtlcState::Accepted
        }
    }
}

/// Returns JSON with the HTLC's front node and the application's settle deadline. LND's own extensions also put JSON in
/// this field, and `lncli` prints it as JSON. Other clients ignore the field.
fn custom_channel_data(context: &Context, found: &FoundInvoice, htlc: &Htlc) -> Bytes {
    let node = htlc.key.node;
    let alias = context.read(|state| state.front_node(&node).map(|front| front.alias.clone()));
    let mut data = json!({ "front_node": node.to_string(), "front_node_alias": alias.unwrap_or_default() });
    data["incoming_expiry"] = htlc.incoming_expiry.into();
    if let (Some(height), Some(at_ms)) = (found.settle_deadline_height, found.settle_deadline_ms) {
        data["settle_deadline_height"] = height.into();
        data["settle_deadline_time"] = seconds(at_ms).into();
    }
    data.to_string().into()
}

pub(super) fn seconds(at_ms: LogTimeMs) -> i64 {
    i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX)
}

fn signed(amount: Msat) -> i64 {
    i64::try_from(amount.0).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_final_is_settled() {
        use InvoiceState as S;
        for state in [S::Open, S::Accepted, S::Settling, S::Settled, S::Partial, S::Canceled, S::Expired] {
            assert_eq!(shown(state) == LndState::Settled, state == S::Settled, "{state:?}");
        }
    }
}
