//! `muxcli pay`: validates or fetches the invoice, asks for confirmation, and reports the result.

use super::args::PayArgs;
use super::confirm::confirm;
use super::outcome::{self, already_paid, earlier_in_flight};
use super::{history, keyed};
use crate::muxcli::connect::{Client, SendingApi};
use crate::muxcli::decode;
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::offer::foreign;
use crate::muxcli::output::{self, pairs, render};
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::mux::v1::{FetchInvoiceResponse, GetOutgoingPaymentRequest, OutgoingPaymentState};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::types::{Msat, PaymentHash};
use muxd_common::input::amount::format_amount;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_offers::offer::looks_like_offer;
use serde_json::json as value;
use std::time::Duration;
use tonic::Code;

/// Default time after which the cluster tries no further route, as in LND.
const ROUTING_TIMEOUT: Duration = Duration::from_secs(60);

/// Up to this amount, the default fee limit is the amount itself. Above it, the limit is 5%. `lncli` does the same.
const FULL_FEE_MSAT_MAX: u64 = 1_000_000;

const NO_BUDGET: &str = "nothing was paid, because this credential has no budget: pass the macaroon from \
    `muxcli budget add` as --macaroon, or one that `muxcli app add` or `muxcli app rotate` baked with a budget";

const NEVER_REFETCH: &str = "do not pay the offer again, because a new invoice could pay the receiver twice";

pub(in crate::muxcli) async fn run(
    client: &mut Client,
    args: &PayArgs,
    as_json: bool,
) -> Result<String, Failure> {
    if keyed::is_needed(args) {
        return keyed::pay(client, args, client.timeout_or(ROUTING_TIMEOUT), as_json).await;
    }
    let fetched = fetch_for_offer(client, args).await?;
    let text = fetched.as_ref().map_or(&args.invoice, |fetched| &fetched.payment_request);
    let invoice = parse_foreign_invoice(text).map_err(|error| Failure::Usage(error.to_string()))?;
    let hash = invoice.hash;
    let amount_msat = amount(invoice.amount_msat, args.amount)?;
    let fee_limit_msat = args.fee_limit.map_or_else(|| default_fee_limit(amount_msat), |limit| limit.0);
    let timeout = client.timeout_or(ROUTING_TIMEOUT);
    let request = SendPaymentRequest {
        payment_request: invoice.text().to_owned(),
        amt_msat: if invoice.amount_msat.is_some() { 0 } else { signed(amount_msat) },
        fee_limit_msat: signed(fee_limit_msat),
        timeout_seconds: i32::try_from(timeout.as_secs().max(1)).unwrap_or(i32::MAX),
        ..SendPaymentRequest::default()
    };
    let earlier_index = earlier_failure(client, &hash).await?;
    let terms = terms(&invoice, fetched.as_ref(), amount_msat, fee_limit_msat);
    if !args.yes {
        confirm(&terms, "Pay this invoice?")?;
    } else if fetched.is_some() {
        output::note(&terms);
    }
    if fetched.is_some() {
        // Printed first, so that it is there however this process ends.
        output::note(&format!(
            "muxcli: if this command is interrupted, {NEVER_REFETCH}. Check `muxcli payment show {hash}`, or continue \
             with the same connection flags and:\n  muxcli pay --fee-limit {fee_limit_msat}msat {}\n",
            invoice.text()
        ));
    }
    let payment = match outcome::send_once(client, request, hash, earlier_index).await {
        Err(Failure::Unknown(why)) if fetched.is_some() => {
            return Err(Failure::Unknown(format!("{why}, and {NEVER_REFETCH}")));
        }
        outcome => outcome?,
    };
    if payment.status() != PaymentStatus::Succeeded {
        return Err(Failure::Refused(failure_text(client, &hash, &payment).await));
    }
    Ok(receipt(&hash, &payment, fetched, as_json))
}

/// Fetches an invoice if the argument is an offer.
async fn fetch_for_offer(
    client: &mut Client,
    args: &PayArgs,
) -> Result<Option<FetchInvoiceResponse>, Failure> {
    if looks_like_offer(&args.invoice) {
        return foreign::fetch(client, &args.invoice, args.amount, &args.request).await.map(Some);
    }
    if args.request.quantity.is_some() || args.request.note.is_some() {
        return Err(Failure::Usage(
            "--quantity and --note need an offer (lno1…): pass one, or omit them".into(),
        ));
    }
    Ok(None)
}

fn receipt(
    hash: &PaymentHash,
    payment: &Payment,
    fetched: Option<FetchInvoiceResponse>,
    as_json: bool,
) -> String {
    let (amount_msat, fee_msat) = (payment.value_msat.unsigned_abs(), payment.fee_msat.unsigned_abs());
    let mut rows = vec![
        ("Paid", format_amount(amount_msat)),
        ("Fee", format_amount(fee_msat)),
        ("Hash", hash.to_string()),
        ("Preimage", payment.payment_preimage.clone()),
    ];
    let mut result = value!({
        "hash": hash.to_string(),
        "index": payment.payment_index,
        "amount_msat": amount_msat,
        "fee_msat": fee_msat,
        "preimage": payment.payment_preimage,
    });
    if let Some(fetched) = fetched {
        result["invoice"] = fetched.invoice.as_str().into();
        rows.push(("Signed invoice", fetched.invoice));
    }
    render(as_json, &result, &pairs(rows))
}

fn amount(invoice_msat: Option<u64>, given: Option<Msat>) -> Result<u64, Failure> {
    match (invoice_msat, given.map(|given| given.0)) {
        (None, None | Some(0)) => {
            Err(Failure::Usage("the invoice has no amount: pass one, such as --amount 2500sat".into()))
        }
        (Some(own), Some(given)) if own != given => Err(Failure::Usage(format!(
            "the invoice is for {}, not {}: omit --amount",
            format_amount(own),
            format_amount(given)
        ))),
        (Some(msat), _) | (None, Some(msat)) => Ok(msat),
    }
}

fn default_fee_limit(amount_msat: u64) -> u64 {
    if amount_msat <= FULL_FEE_MSAT_MAX { amount_msat } else { amount_msat / 20 }
}

fn signed(msat: u64) -> i64 {
    i64::try_from(msat).unwrap_or(i64::MAX)
}

/// Returns the index of the hash's failed payment, or 0 if it has no payment. The read also selects a replica that has a
/// quorum, because the send itself cannot fail over.
async fn earlier_failure(client: &mut Client, hash: &PaymentHash) -> Result<u64, Failure> {
    let get = async |api: &mut SendingApi, request| match api.get_outgoing_payment(request).await {
        // The send reports a credential that may not read payments as one without a budget.
        Err(status) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => {
            Ok(tonic::Response::new(None))
        }
        response => response.map(|response| response.map(Some)),
    };
    let request = GetOutgoingPaymentRequest { hash: hash.0.to_vec().into() };
    let Some(earlier) = client.call(CallEffect::Reads, request, get).await? else { return Ok(0) };
    match earlier.state() {
        OutgoingPaymentState::Failed => Ok(earlier.index),
        OutgoingPaymentState::Succeeded => Err(already_paid(hash)),
        OutgoingPaymentState::InFlight | OutgoingPaymentState::Unspecified => Err(earlier_in_flight(hash)),
    }
}

fn terms(
    invoice: &ForeignInvoice,
    fetched: Option<&FetchInvoiceResponse>,
    amount_msat: u64,
    fee_limit_msat: u64,
) -> String {
    let (description, description_hash) = decode::description(invoice);
    let rows = [
        ("Amount", format_amount(amount_msat)),
        ("Fee limit", format!("{}, or less if the budget requires it", format_amount(fee_limit_msat))),
        ("Description", description),
        ("Descr. hash", description_hash),
        ("Issuer (unverified)", fetched.map(|fetched| fetched.issuer.clone()).unwrap_or_default()),
        (
            "Payee",
            if let Some(fetched) = fetched {
                hex::encode(&fetched.node_id)
            } else if invoice.blinded_paths.is_empty() {
                invoice.payee.to_string()
            } else {
                "hidden by blinded paths".into()
            },
        ),
        ("Hash", invoice.hash.to_string()),
    ];
    pairs(rows.into_iter().filter(|(_, text)| !text.is_empty()))
}

/// Explains a failed payment. LND's message has only a coarse reason, so the text comes from the cluster's record.
async fn failure_text(client: &mut Client, hash: &PaymentHash, payment: &Payment) -> String {
    // The cluster keeps no record of a payment without a budget.
    if payment.payment_index == 0 {
        return NO_BUDGET.to_owned();
    }
    let record = history::get(client, hash).await.inspect_err(|why| {
        output::note(&format!("muxcli: could not read the details of the failure: {why}"));
    });
    let reason = match record {
        Ok(record) if record.index == payment.payment_index => record.failure,
        _ => payment.failure_reason().as_str_name().to_owned(),
    };
    format!("the payment failed, and nothing was paid: {reason}")
}
