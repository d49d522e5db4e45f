//! The calls to time. Each sample names other records, so that no cache has them.

use super::history::{Known, description};
use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use mux_testbed::lndsim::payee::ForeignInvoice;
use serde_json::{Value, json};

pub(super) struct Call<'a> {
    pub(super) name: &'static str,
    pub(super) path: &'static str,
    pub(super) request: Box<dyn Fn() -> Value + 'a>,
}

/// Lists calls as `name: path { fields };`. The fields are evaluated for each sample.
macro_rules! calls {
    ($($name:literal: $path:literal $fields:tt;)*) => {
        vec![$(Call { name: $name, path: $path, request: Box::new(move || json!($fields)) }),*]
    };
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE.encode(bytes)
}

fn key() -> String {
    rand::random::<u64>().to_string()
}

pub(super) fn payout() -> String {
    ForeignInvoice::fresh(2_000).encode()
}

/// Returns the calls that LND and a replica both answer alone.
pub(super) fn of_lnd(known: &Known) -> Vec<Call<'_>> {
    calls! {
        "LND: GetInfo": "/lnrpc.Lightning/GetInfo" {};
        "LND: GetState": "/lnrpc.State/GetState" {};
        "LND: GetVersion": "/verrpc.Versioner/GetVersion" {};
        "LND: ChannelBalance": "/lnrpc.Lightning/ChannelBalance" {};
        "LND: DecodePayReq": "/lnrpc.Lightning/DecodePayReq" { "pay_req": known.invoice().request };
        "LND: LookupInvoice": "/lnrpc.Lightning/LookupInvoice" { "r_hash_str": hex::encode(&known.invoice().hash) };
        "LND: LookupInvoiceV2 by hash": "/invoicesrpc.Invoices/LookupInvoiceV2" { "payment_hash": base64(&known.invoice().hash) };
        "LND: LookupInvoiceV2 by a hold invoice's address": "/invoicesrpc.Invoices/LookupInvoiceV2" { "payment_addr": base64(known.hold_address()) };
        "LND: ListInvoices, newest 100": "/lnrpc.Lightning/ListInvoices" { "reversed": true };
        "LND: ListInvoices, any 100": "/lnrpc.Lightning/ListInvoices" { "index_offset": known.invoice().add_index / 2 };
        "LND: ListInvoices, any 1,000": "/lnrpc.Lightning/ListInvoices" { "index_offset": known.invoice().add_index / 2, "num_max_invoices": 1_000 };
        "LND: ListInvoices, pending": "/lnrpc.Lightning/ListInvoices" { "pending_only": true };
        "LND: ListInvoices from a date": "/lnrpc.Lightning/ListInvoices" { "creation_date_start": known.invoice().created_s };
        "LND: ListInvoices back from a date": "/lnrpc.Lightning/ListInvoices" { "creation_date_end": known.invoice().created_s, "reversed": true };
        "LND: SubscribeInvoices from an add index": "/lnrpc.Lightning/SubscribeInvoices" { "add_index": known.recent_add_index };
        "LND: SubscribeSingleInvoice": "/invoicesrpc.Invoices/SubscribeSingleInvoice" { "r_hash": base64(&known.invoice().hash) };
        "LND: AddInvoice": "/lnrpc.Lightning/AddInvoice" { "value": 5, "memo": description(&mut rand::rng()) };
        "LND: AddHoldInvoice": "/invoicesrpc.Invoices/AddHoldInvoice" { "value": 5, "hash": base64(rand::random::<[u8; 32]>()) };
        "LND: CancelInvoice": "/invoicesrpc.Invoices/CancelInvoice" { "payment_hash": base64(known.take_open()) };
    }
}

/// Returns the calls that need payments, and those that only the cluster has.
pub(super) fn of_cluster(known: &Known) -> Vec<Call<'_>> {
    calls! {
        "LND: SubscribeInvoices from a settle index": "/lnrpc.Lightning/SubscribeInvoices" { "settle_index": known.invoice().add_index / 4 + 1 };
        "LND: SettleInvoice": "/invoicesrpc.Invoices/SettleInvoice" { "preimage": base64(known.take_accepted()) };
        "LND: ListPayments, newest 100": "/lnrpc.Lightning/ListPayments" { "reversed": true };
        "LND: ListPayments from a date": "/lnrpc.Lightning/ListPayments" { "creation_date_start": known.payout().created_s };
        "LND: TrackPaymentV2": "/routerrpc.Router/TrackPaymentV2" { "payment_hash": base64(&known.payout().hash) };
        "LND: SendPaymentV2": "/routerrpc.Router/SendPaymentV2" { "payment_request": payout(), "fee_limit_sat": 10, "no_inflight_updates": true };
        "LND: ListChannels": "/lnrpc.Lightning/ListChannels" {};
        "LND: ListOffers": "/invoicesrpc.Invoices/ListOffers" {};
        "lnmux: AddInvoice": "/lnmux.Service/AddInvoice" { "amt_msat": 5_000, "expiry_secs": 60 };
        "lnmux: ListInvoices, any 100": "/lnmux.Service/ListInvoices" { "sequence_start": known.invoice().add_index / 4 };
        "AddInvoice with a reference": "/mux.v1.InvoiceService/AddInvoice" { "amount_msat": 5_000, "reference": key(), "idempotency_key": key() };
        "AddInvoice, stateless": "/mux.v1.InvoiceService/AddInvoice" { "amount_msat": 5_000, "stateless": true };
        "GetInvoice": "/mux.v1.InvoiceService/GetInvoice" { "hash": base64(&known.invoice().hash) };
        "ListInvoices, newest 100": "/mux.v1.InvoiceService/ListInvoices" { "newest_first": true };
        "ListInvoices, open": "/mux.v1.InvoiceService/ListInvoices" { "states": ["INVOICE_STATE_OPEN"] };
        "ListInvoices, 10 canceled": "/mux.v1.InvoiceService/ListInvoices" { "states": ["INVOICE_STATE_CANCELED"], "limit": 10 };
        "ListInvoices by reference": "/mux.v1.InvoiceService/ListInvoices" { "reference": known.invoice().reference };
        "SubscribeEvents": "/mux.v1.InvoiceService/SubscribeEvents" { "after_sequence": known.invoice().add_index };
        "GetInvoiceTimeline": "/mux.v1.ConsoleService/GetInvoiceTimeline" { "hash": base64(&known.invoice().hash) };
        "GetPaymentSeries": "/mux.v1.ConsoleService/GetPaymentSeries" { "from_ms": known.began_ms / 60_000 * 60_000, "interval_secs": 60, "intervals": 60 };
        "SearchInvoices by request": "/mux.v1.SearchService/SearchInvoices" { "text": known.invoice().request };
        "SearchInvoices in a period": "/mux.v1.SearchService/SearchInvoices" { "to_ms": (known.invoice().created_s + 1) * 1_000, "limit": 25 };
        "SearchPayments by hash": "/mux.v1.SearchService/SearchPayments" { "text": hex::encode(&known.payout().hash) };
        "Pay an invoice": "/mux.v1.SendingService/Pay" { "destination": payout(), "idempotency_key": key(), "reference": key() };
        "Pay an LNURL": "/mux.v1.SendingService/Pay" { "destination": known.lnurl, "amount_msat": 2_000, "idempotency_key": key() };
        "Pay again with a key": "/mux.v1.SendingService/Pay" { "destination": known.keyed_payout, "idempotency_key": "again" };
        "GetOutgoingPayment": "/mux.v1.SendingService/GetOutgoingPayment" { "hash": base64(&known.payout().hash) };
        "ListOutgoingPayments, newest 100": "/mux.v1.SendingService/ListOutgoingPayments" {};
        "ListOutgoingPayments, 10 failed": "/mux.v1.SendingService/ListOutgoingPayments" { "state": "OUTGOING_PAYMENT_STATE_FAILED", "limit": 10 };
        "ListOutgoingPayments back from a date": "/mux.v1.SendingService/ListOutgoingPayments" { "to_ms": (known.payout().created_s + 1) * 1_000 };
        "ListOutgoingPayments by reference": "/mux.v1.SendingService/ListOutgoingPayments" { "reference": known.payout().reference };
        "SubscribePaymentEvents": "/mux.v1.SendingService/SubscribePaymentEvents" { "after_sequence": known.payout().add_index };
        "GetSendingStatus": "/mux.v1.SendingService/GetSendingStatus" {};
        "CreateOffer": "/mux.v1.OfferService/CreateOffer" { "amount_msat": 5_000, "description": key() };
        "ListAddresses": "/mux.v1.AddressService/ListAddresses" {};
        "ListWebhooks": "/mux.v1.WebhookService/ListWebhooks" {};
        "ListApplications": "/mux.v1.ApplicationService/ListApplications" {};
        "GetStatement": "/mux.v1.StatementService/GetStatement" {};
        "GetStatement from a date": "/mux.v1.StatementService/GetStatement" { "from_ms": known.invoice().created_s * 1_000 };
        "ExportLedger, a page from a date": "/mux.v1.LedgerService/ExportLedger" { "from_ms": known.invoice().created_s * 1_000 };
        "GetStatus": "/mux.v1.ClusterService/GetStatus" {};
    }
}
