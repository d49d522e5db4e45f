//! Recognizes the valid requests that must not reach LND.
//!
//! LND records a payment before it builds the first HTLC. If that step fails, the payment stays in flight until LND
//! restarts (routing/payment_lifecycle.go), and so would its budget and its user's funds.

use mux_proto::routerrpc::SendPaymentRequest;
use muxd_common::input::foreign_invoice::ForeignInvoice;

const KEYSEND_RECORD: u64 = 5_482_373_484;

/// Returns whether a request has a payment request, or the details of one.
pub(crate) fn is_for_invoice(request: &SendPaymentRequest) -> bool {
    let is_spontaneous = request.amp || request.dest_custom_records.contains_key(&KEYSEND_RECORD);
    !request.payment_request.is_empty() || !(request.dest.is_empty() || is_spontaneous)
}

/// Returns why the cluster does not send a payment, if it does not.
pub(crate) fn why_unpayable(
    invoice: Option<&ForeignInvoice>,
    request: &SendPaymentRequest,
) -> Option<&'static str> {
    let features = request.dest_features.iter().map(|bit| bit.cast_unsigned());
    if invoice
        .into_iter()
        .flat_map(ForeignInvoice::feature_bits)
        .chain(features)
        .any(|bit| matches!(bit, 30 | 31))
    {
        return Some(
            "this is an AMP invoice, and the cluster does not pay with AMP: ask for an ordinary invoice",
        );
    }
    if invoice.is_none() && request.payment_addr.is_empty() {
        return Some("without a payment request, pass the invoice's payment secret as payment_addr");
    }
    let paths = || {
        invoice
            .into_iter()
            .flat_map(|invoice| &invoice.blinded_paths)
            .flat_map(|path| &path.blinded_path)
            .map(|path| &path.blinded_hops)
    };
    if paths().next().is_some() && invoice.is_some_and(|invoice| invoice.payment_secret().is_some()) {
        return Some(
            "LND cannot pay an invoice with both a payment secret and blinded paths: ask for another invoice",
        );
    }
    if paths().flatten().any(|hop| hop.encrypted_data.is_empty()) {
        return Some("a hop of the invoice's blinded paths has no data: ask for another invoice");
    }
    if paths().next().is_some() && !request.route_hints.is_empty() {
        return Some("LND cannot combine route hints with blinded paths: leave the hints out");
    }
    let hints = invoice
        .into_iter()
        .flat_map(|invoice| invoice.private_routes())
        .flat_map(|hint| &hint.0)
        .map(|hop| hop.short_channel_id);
    let more_hints = request.route_hints.iter().flat_map(|hint| &hint.hop_hints).map(|hop| hop.chan_id);
    if hints.chain(more_hints).any(|chan_id| chan_id == 0) {
        return Some("a route hint has the channel id 0, which LND cannot use: ask for another invoice");
    }
    let records = &request.dest_custom_records;
    if records.keys().any(|kind| i64::try_from(*kind).is_err()) {
        return Some("LND's SQL store cannot save a custom record type of 2^63 or more: use a lower type");
    }
    // With blinded paths, LND leaves these out when it checks that a route fits into the onion.
    (paths().next().is_some()
        && (invoice.is_some_and(|invoice| invoice.payment_metadata().is_some()) || !records.is_empty()))
    .then_some("LND cannot safely send metadata or custom records over blinded paths: leave them out")
}
