//! Validates a request to pay. The errors are LND's.

use super::unpayable::why_unpayable;
use crate::handlers::context::Context;
use crate::handlers::lnd::decode::{expiry_s, parse};
use mux_proto::lndapi::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::ORDER_BYTES_MAX;
use mux_raft::types::{Msat, PaymentHash, PaymentSecret};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_common::input::payment_request::without_prefix;
use muxd_front_node::TAG_RECORD;
use muxd_replica::sending::{Destination, Order};
use prost::Message as _;
use tonic::Status;

/// LND's default for `timeout_seconds`.
const TIMEOUT_S_DEFAULT: u64 = 60;

/// Returns the payment hash of a request, if it has a valid one.
pub(super) fn hash_of(context: &Context, payment_request: &str, hash: &[u8]) -> Option<PaymentHash> {
    parse(context.config.network, payment_request)
        .ok()
        .map(|invoice| invoice.hash)
        .or_else(|| hash.try_into().ok())
}

/// Converts an amount that is given in either unit. Applications pass the highest number to mean "no limit".
pub(super) fn amount(sat: i64, msat: i64) -> Result<Msat, Status> {
    if sat != 0 && msat != 0 {
        return Err(Status::unknown("sat and msat arguments are mutually exclusive"));
    }
    let msat = u64::try_from(sat.saturating_mul(1_000) + msat);
    msat.map(Msat).map_err(|_| Status::unknown("amount cannot be negative"))
}

/// Returns whether the caller would pay itself. To an application, the cluster's other invoices are another node's.
fn is_own(context: &Context, invoice: &ForeignInvoice) -> bool {
    let owner = || {
        let secret = PaymentSecret(invoice.payment_secret()?.0);
        context.keys.secrets().open(&invoice.hash, &secret)?.owner(&secret)
    };
    invoice.payee == *context.keys.node_public() && context.scope().includes(owner())
}

/// Validates a request that has a payment request.
pub(super) fn order(context: &Context, root_key: u64, request: SendPaymentRequest) -> Result<Order, Status> {
    let refuse = |text: &str| Err(Status::unknown(text));
    let fee_limit_msat = amount(request.fee_limit_sat, request.fee_limit_msat)?;
    let given = amount(request.amt, request.amt_msat)?;
    if !request.payment_hash.is_empty() {
        return refuse("payment_hash and payment_request cannot appear together");
    }
    let invoice = parse(context.config.network, &request.payment_request)?;
    let valid_until_s =
        invoice.data.timestamp.as_unix_timestamp().cast_signed().saturating_add(expiry_s(&invoice));
    if u64::try_from(valid_until_s).is_ok_and(|until_s| until_s < context.wiring.clock.wall_ms() / 1_000) {
        let until = time::OffsetDateTime::from_unix_timestamp(valid_until_s).map(|until| until.to_string());
        return refuse(&format!("invoice expired. Valid until {}", until.unwrap_or_default()));
    }
    let amount_msat = match (Msat(invoice.amount_msat.unwrap_or(0)), given) {
        (Msat::ZERO, Msat::ZERO) => {
            return refuse("amount must be specified when paying a zero amount invoice");
        }
        (amount, Msat::ZERO) | (Msat::ZERO, amount) => amount,
        _ => return refuse("amount must not be specified when paying a non-zero amount invoice"),
    };
    if !request.allow_self_payment && is_own(context, &invoice) {
        return refuse("self-payments not allowed");
    }
    let Ok(timeout_s) = u64::try_from(request.timeout_seconds) else {
        return refuse("timeout_seconds cannot be negative");
    };
    if request.first_hop_custom_records.contains_key(&TAG_RECORD) {
        return refuse(&format!(
            "the cluster uses the first-hop custom record {TAG_RECORD}: choose another type"
        ));
    }
    let payment_request = without_prefix(&request.payment_request).to_owned();
    let mut outgoing_chan_ids = request.outgoing_chan_ids;
    outgoing_chan_ids.extend(Some(request.outgoing_chan_id).filter(|id| *id != 0));
    let options = SendPaymentRequest {
        amt_msat: i64::try_from(given.0).unwrap_or(i64::MAX),
        outgoing_chan_ids,
        cltv_limit: request.cltv_limit,
        route_hints: request.route_hints,
        dest_custom_records: request.dest_custom_records,
        last_hop_pubkey: request.last_hop_pubkey,
        max_parts: request.max_parts,
        max_shard_size_msat: request.max_shard_size_msat,
        time_pref: request.time_pref,
        first_hop_custom_records: request.first_hop_custom_records,
        ..SendPaymentRequest::default()
    };
    if payment_request.len() + options.encoded_len() > ORDER_BYTES_MAX {
        let why =
            format!("the payment request, route hints and custom records exceed {ORDER_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(why));
    }
    let (hash, destination) = (invoice.hash, Destination::of(&invoice, amount_msat));
    let refusal = why_unpayable(&invoice, &options);
    let timeout_ms = if timeout_s == 0 { TIMEOUT_S_DEFAULT } else { timeout_s } * 1_000;
    Ok(Order {
        hash,
        root_key,
        payment_request,
        amount_msat,
        fee_limit_msat,
        timeout_ms,
        options,
        destination,
        refusal,
    })
}
