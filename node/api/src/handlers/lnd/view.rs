//! Converts invoices to LND's `Invoice` message.
//!
//! | state in the cluster | shown as |
//! |---|---|
//! | OPEN | OPEN |
//! | ACCEPTED | ACCEPTED |
//! | SETTLING | ACCEPTED, because the payment is decided but not final |
//! | SETTLED | SETTLED |
//! | PARTIAL | CANCELED, with the amount received, if a part was lost. ACCEPTED if a restore only lacks the record of a part, because the whole payment may have arrived |
//! | CANCELED, EXPIRED | CANCELED |
//!
//! With the setting `lnd_settled_at_decision`, SETTLING and PARTIAL are shown as SETTLED. An invoice that was shown as
//! SETTLED stays SETTLED when the setting is disabled.

use super::htlcs::{htlc_state, htlcs};
use super::{decode, early, stateless};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::payments::invoice::expiry_s;
use crate::handlers::shared::view::{self, bytes};
use bytes::Bytes;
use lightning_invoice::{RawBolt11Invoice, SignedRawBolt11Invoice};
use mux_proto::lnrpc;
use mux_proto::lnrpc::invoice::InvoiceState as LndState;
use mux_raft::archive::FoundInvoice;
use mux_raft::machine::model::parts::Part;
use mux_raft::machine::model::{Invoice, InvoiceKind, InvoiceState};
use mux_raft::types::{LogTimeMs, Msat, PaymentHash};

const MSAT_PER_SAT: i64 = 1_000;

/// The minimum time until the reported expiry of an invoice that is paid but not yet shown as SETTLED, in seconds. It
/// allows for a client's clock skew.
const EXPIRY_MARGIN_S: i64 = 300;

/// The reported expiry grows in steps of this size, so that repeated lookups and other replicas return the same value.
const EXPIRY_STEP_S: i64 = 86_400;

/// Everything that LND's message shows of an invoice.
pub(super) struct InvoiceWithParts {
    pub(super) found: FoundInvoice,
    pub(super) parts: Vec<Part>,
    /// Whether the invoice is shown as without `lnd_settled_at_decision`: see [`early::is_withheld`].
    pub(super) is_withheld: bool,
}

/// Finds an invoice and its parts.
pub(super) async fn find(context: &Context, hash: PaymentHash) -> Result<Option<InvoiceWithParts>, ApiError> {
    let found = context.find_invoice(hash).await?;
    Ok(with_parts(context, found.into_iter().collect()).await?.pop())
}

/// Adds the parts to each invoice. Uses a blocking thread only if some are in the archive.
///
/// Every invoice that LND's API shows passes through here, so this also waits until an early SETTLED may be reported.
pub(super) async fn with_parts(
    context: &Context,
    all: Vec<FoundInvoice>,
) -> Result<Vec<InvoiceWithParts>, ApiError> {
    let in_memory = |found: FoundInvoice| InvoiceWithParts {
        parts: context.read_cluster(|state| state.receiving.parts_of_invoice(&found.invoice).to_vec()),
        found,
        is_withheld: false,
    };
    let mut all: Vec<_> = all.into_iter().map(in_memory).collect();
    let settlements: Vec<_> = all.iter().filter_map(|one| early::settlement(&one.found.invoice)).collect();
    if !settlements.is_empty() {
        Box::pin(early::until_journaled(context, settlements)).await;
        all.iter_mut().for_each(|one| one.is_withheld = early::is_withheld(context, &one.found.invoice));
    }
    let lacks_parts = |one: &InvoiceWithParts| one.parts.is_empty() && one.found.invoice.attempt > 0;
    if !all.iter().any(lacks_parts) {
        return Ok(all);
    }
    context
        .look_up(move |cell| {
            for one in all.iter_mut().filter(|one| lacks_parts(one)) {
                one.parts = cell.find_parts(&one.found.invoice)?;
            }
            Ok(all)
        })
        .await
}

/// Returns whether a decided invoice is shown as CANCELED, because it has ended with a part that is known to be lost.
pub(super) fn is_lost(context: &Context, found: &FoundInvoice) -> bool {
    found.invoice.state == InvoiceState::Partial
        && found.htlcs.iter().any(|htlc| htlc_state(htlc) == lnrpc::InvoiceHtlcState::Canceled)
        && settled_at_ms(context, &found.invoice).is_none()
}

/// Returns LND's state for an invoice that is not shown as SETTLED yet.
fn unsettled_state(context: &Context, found: &FoundInvoice) -> LndState {
    match found.invoice.state {
        InvoiceState::Open => LndState::Open,
        InvoiceState::Canceled | InvoiceState::Expired => LndState::Canceled,
        _ if is_lost(context, found) => LndState::Canceled,
        _ => LndState::Accepted,
    }
}

/// The log time since which the invoice is shown as SETTLED, if it is.
pub(super) fn settled_at_ms(context: &Context, invoice: &Invoice) -> Option<LogTimeMs> {
    let early = context.read_cluster(|state| state.receiving.settled_early_at_ms(invoice));
    early.or_else(|| (invoice.state == InvoiceState::Settled).then_some(invoice.finalized_at_ms))
}

/// Converts an invoice and the HTLCs of its set to LND's message.
pub(super) fn invoice(context: &Context, one: &InvoiceWithParts) -> lnrpc::Invoice {
    keep_unexpired(context, &one.found.invoice, current(context, one))
}

/// Lets other tasks run if converting this invoice takes a signature. Payers can create such invoices for free, and a
/// batch of them would block Raft's timers for longer than an election timeout.
pub(super) async fn yield_if_signed(one: &InvoiceWithParts) {
    if one.found.invoice.terms.kind == InvoiceKind::Stateless {
        tokio::task::yield_now().await;
    }
}

/// Converts an invoice to LND's message as it was in an earlier state, for subscribers that have not seen that state
/// yet.
pub(super) fn invoice_in_state(context: &Context, one: &InvoiceWithParts, state: LndState) -> lnrpc::Invoice {
    keep_unexpired(context, &one.found.invoice, back_to(current(context, one), state))
}

/// Extends the reported expiry of an invoice that is paid but not yet shown as SETTLED. Clients such as BTCPay Server
/// ignore ACCEPTED and treat any unsettled invoice as expired after `creation_date + expiry`. An undecided hold invoice
/// keeps its expiry, as on LND.
fn keep_unexpired(context: &Context, invoice: &Invoice, mut message: lnrpc::Invoice) -> lnrpc::Invoice {
    let is_paid =
        invoice.state.is_decided() || (invoice.state == InvoiceState::Accepted && !invoice.needs_preimage());
    if is_paid && !matches!(message.state(), LndState::Settled | LndState::Canceled) {
        let now_ms =
            context.read_cluster(mux_raft::machine::State::date_ms).max(context.wiring.clock.wall_ms());
        let missing_s =
            seconds(now_ms) + EXPIRY_MARGIN_S - message.creation_date.saturating_add(message.expiry);
        if missing_s > 0 {
            message.expiry += (missing_s / EXPIRY_STEP_S + 1) * EXPIRY_STEP_S;
        }
    }
    message
}

fn current(context: &Context, one: &InvoiceWithParts) -> lnrpc::Invoice {
    let (found, invoice) = (&one.found, &one.found.invoice);
    let addresses = context.addresses.current();
    let (address, description) = addresses.read(invoice);
    let settled_at_ms = settled_at_ms(context, invoice).filter(|_| !one.is_withheld);
    let state = if settled_at_ms.is_some() { LndState::Settled } else { unsettled_state(context, found) };
    let payment_request = match invoice.terms.kind {
        InvoiceKind::Stateless => stateless::payment_request(context, invoice, address),
        InvoiceKind::Stored | InvoiceKind::Hold => invoice.payment_request.clone(),
    };
    // The cluster signed this payment request, so the signature is not verified.
    let text: Option<SignedRawBolt11Invoice> = payment_request.parse().ok();
    let raw = text.as_ref().map(SignedRawBolt11Invoice::raw_invoice);
    let route_hints = raw.map(decode::route_hints).unwrap_or_default();
    let calendar = context.calendar();
    let created_s = seconds(calendar.date(invoice.created_at_ms));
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
        settle_date: settled_at_ms.map_or(0, |at_ms| seconds(calendar.date(at_ms))),
        payment_request,
        description_hash: raw
            .and_then(RawBolt11Invoice::description_hash)
            .map_or_else(Bytes::new, |hash| bytes(hash.0.as_ref())),
        expiry: raw
            .map_or_else(|| seconds(invoice.terms.expires_at_ms) - seconds(invoice.created_at_ms), expiry_s),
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
        htlcs: htlcs(context, one, is_settled),
        features: raw.map(decode::features).unwrap_or_default(),
        is_keysend: false,
        payment_addr: bytes(&invoice.secret.0),
        is_amp: false,
        amp_invoice_state: Default::default(),
        is_blinded: false,
        blinded_path_config: None,
        // LND claims an HTLC on chain without a decision if it knows the preimage from elsewhere.
        preimage_released: invoice.state.is_decided()
            || found.htlcs.iter().any(|htlc| htlc_state(htlc) == lnrpc::InvoiceHtlcState::Settled),
        bolt12_detail: invoice.offer_payment.as_deref().cloned().map(|paid| lnrpc::OfferInvoiceDetail {
            offer_hash: bytes(&paid.offer.0),
            invreq_payer_id: bytes(&paid.payer_key.0),
            quantity: paid.quantity.unwrap_or(0),
            payer_note: paid.note,
        }),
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
    invoice.preimage_released = false;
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

pub(super) fn seconds(at_ms: LogTimeMs) -> i64 {
    i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX)
}

fn signed(amount: Msat) -> i64 {
    i64::try_from(amount.0).unwrap_or(i64::MAX)
}
