//! Validates a request to pay. The errors are LND's.

use super::invoice::{expiry_s, parse};
use super::own::OwnInvoice;
use super::unpayable::why_unpayable;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::identifiers::bytes_32;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::ORDER_BYTES_MAX;
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_common::input::payment_request::without_prefix;
use muxd_front_node::TAG_RECORD;
use muxd_replica::sending::{Destination, Order};
use prost::Message as _;
use secp256k1::PublicKey;
use tonic::Status;

/// LND's default for `timeout_seconds`.
const TIMEOUT_S_DEFAULT: u64 = 60;

/// Returns the payment hash of a request, if it has a valid one.
pub(crate) fn hash_of(context: &Context, payment_request: &str, hash: &[u8]) -> Option<PaymentHash> {
    parse(context.config.network, payment_request)
        .ok()
        .map(|invoice| invoice.hash)
        .or_else(|| hash.try_into().ok())
}

/// Converts an amount that is given in either unit. Applications pass the highest number to mean "no limit".
pub(crate) fn amount(sat: i64, msat: i64) -> Result<Msat, Status> {
    if sat != 0 && msat != 0 {
        return Err(Status::unknown("sat and msat arguments are mutually exclusive"));
    }
    let msat = u64::try_from(sat.saturating_mul(1_000) + msat);
    msat.map(Msat).map_err(|_| Status::unknown("amount cannot be negative"))
}

/// What a payment request, or the fields that replace it, say.
struct Terms {
    invoice: Option<ForeignInvoice>,
    hash: PaymentHash,
    payee: PublicKey,
    secret: Option<PaymentSecret>,
    amount_msat: Msat,
}

impl Terms {
    fn of_invoice(context: &Context, request: &SendPaymentRequest, given: Msat) -> Result<Self, Status> {
        let refuse = |text: &str| Err(Status::unknown(text));
        let details = [
            ("dest", !request.dest.is_empty()),
            ("payment_hash", !request.payment_hash.is_empty()),
            ("final_cltv_delta", request.final_cltv_delta != 0),
        ];
        if let Some((field, _)) = details.into_iter().find(|(_, is_set)| *is_set) {
            return refuse(&format!("{field} and payment_request cannot appear together"));
        }
        let invoice = parse(context.config.network, &request.payment_request).map_err(Status::unknown)?;
        let valid_until_s =
            invoice.data.timestamp.as_unix_timestamp().cast_signed().saturating_add(expiry_s(&invoice));
        if u64::try_from(valid_until_s).is_ok_and(|until_s| until_s < context.wiring.clock.wall_ms() / 1_000)
        {
            let until =
                time::OffsetDateTime::from_unix_timestamp(valid_until_s).map(|until| until.to_string());
            return refuse(&format!("invoice expired. Valid until {}", until.unwrap_or_default()));
        }
        if invoice.payment_secret().is_none() && invoice.blinded_paths.is_empty() {
            return refuse("payment request must contain either a payment address or blinded paths");
        }
        let amount_msat = match (Msat(invoice.amount_msat.unwrap_or(0)), given) {
            (Msat::ZERO, Msat::ZERO) => {
                return refuse("amount must be specified when paying a zero amount invoice");
            }
            (amount, Msat::ZERO) | (Msat::ZERO, amount) => amount,
            _ => return refuse("amount must not be specified when paying a non-zero amount invoice"),
        };
        let secret = invoice.payment_secret().map(|secret| PaymentSecret(secret.0));
        Ok(Self { hash: invoice.hash, payee: invoice.payee, secret, amount_msat, invoice: Some(invoice) })
    }

    fn of_details(request: &SendPaymentRequest, amount_msat: Msat) -> Result<Self, Status> {
        // LND checks only the length, and then leaves a payment to an invalid key in flight.
        let payee = PublicKey::from_slice(&request.dest).ok().filter(|_| request.dest.len() == 33);
        let payee = payee.ok_or_else(|| Status::unknown("dest must be a node's public key of 33 bytes"))?;
        let hash = PaymentHash(bytes_32("hash", &request.payment_hash).map_err(Status::unknown)?);
        let secret = Some(&request.payment_addr).filter(|secret| !secret.is_empty());
        let secret = secret
            .map(|secret| bytes_32("payment_addr", secret).map(PaymentSecret))
            .transpose()
            .map_err(Status::unknown)?;
        if amount_msat == Msat::ZERO {
            return Err(Status::unknown("amount must be specified"));
        }
        if u16::try_from(request.final_cltv_delta).is_err() {
            return Err(Status::unknown("final_cltv_delta must be from 0 to 65535"));
        }
        Ok(Self { invoice: None, hash, payee, secret, amount_msat })
    }

    fn own(&self, context: &Context) -> Option<OwnInvoice> {
        if self.payee == *context.keys.node_public() {
            return OwnInvoice::with_secret(context, &self.hash, self.secret.clone()?);
        }
        OwnInvoice::behind_paths(context, &self.hash, &self.invoice.as_ref()?.blinded_paths)
    }
}

/// Keeps the fields that replace a payment request.
fn details_of(request: SendPaymentRequest) -> SendPaymentRequest {
    let SendPaymentRequest { dest, payment_hash, payment_addr, final_cltv_delta, dest_features, .. } =
        request;
    SendPaymentRequest {
        dest,
        payment_hash,
        payment_addr,
        final_cltv_delta,
        dest_features,
        ..Default::default()
    }
}

/// Validates a request to pay.
pub(crate) fn order(context: &Context, root_key: u64, request: SendPaymentRequest) -> Result<Order, Status> {
    let refuse = |text: &str| Err(Status::unknown(text));
    let fee_limit_msat = amount(request.fee_limit_sat, request.fee_limit_msat)?;
    let given = amount(request.amt, request.amt_msat)?;
    let (terms, details) = if request.payment_request.is_empty() {
        (Terms::of_details(&request, given)?, details_of(request.clone()))
    } else {
        (Terms::of_invoice(context, &request, given)?, SendPaymentRequest::default())
    };
    // To an application, the cluster's other invoices are another node's.
    let own = terms.own(context);
    let is_to_cluster = own.is_some() || terms.payee == *context.keys.node_public();
    if !request.allow_self_payment
        && is_to_cluster
        && context.scope().includes(own.as_ref().and_then(OwnInvoice::owner))
    {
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
        ..details
    };
    if payment_request.len() + options.encoded_len() > ORDER_BYTES_MAX {
        let why =
            format!("the payment request, route hints and custom records exceed {ORDER_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(why));
    }
    let Terms { invoice, hash, payee, amount_msat, .. } = terms;
    let of_details = || Destination::of_details(NodePubkey(payee.serialize()), &options, amount_msat);
    let destination =
        invoice.as_ref().map_or_else(of_details, |invoice| Destination::of(invoice, amount_msat));
    let refusal = why_unpayable(invoice.as_ref(), &options);
    let timeout_ms = if timeout_s == 0 { TIMEOUT_S_DEFAULT } else { timeout_s } * 1_000;
    Ok(Order {
        claim: own.filter(|_| refusal.is_none()).and_then(|own| own.claim(&options)),
        hash,
        root_key,
        payment_request,
        amount_msat,
        fee_limit_msat,
        timeout_ms,
        options,
        destination,
        refusal,
        details: Default::default(),
    })
}
