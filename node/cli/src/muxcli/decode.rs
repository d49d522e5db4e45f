//! `muxcli decode`: prints the fields of a payment request or an offer. Works offline.

use super::failure::Failure;
use super::offer::foreign;
use super::output::{self, json, pairs, table, yes};
use super::qr;
use bitcoin::hashes::Hash as _;
use lightning_invoice::{Currency, DEFAULT_EXPIRY_TIME, DEFAULT_MIN_FINAL_CLTV_EXPIRY_DELTA, RouteHintHop};
use mux_proto::lnrpc::BlindedPaymentPath;
use mux_raft::clock::{Clock, SystemClock};
use muxd_common::input::amount::format_amount;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_common::time::format_ms;
use muxd_lightning::invoice::fallback_text;
use muxd_offers::offer::looks_like_offer;
use serde_json::{Value, json as value};
use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

/// Maximum number of bytes to read from standard input. The longest payment request has 7,089 characters.
const INPUT_BYTES_MAX: u64 = 64 << 10;

/// Decodes the payment request in `words`, or in standard input if `words` is empty.
pub(super) fn run(words: &[String], with_qr: bool, as_json: bool) -> Result<(), Failure> {
    let text = if words.is_empty() { from_input()? } else { words.join(" ") };
    let now_ms = SystemClock::new().wall_ms();
    if looks_like_offer(&text) {
        return foreign::decode(&text, now_ms, with_qr, as_json);
    }
    let invoice = parse_foreign_invoice(&text).map_err(|error| Failure::Usage(error.to_string()))?;
    output::print(&if as_json { json(&to_json(&invoice, now_ms)) } else { to_text(&invoice, now_ms) })?;
    if with_qr { qr::show(invoice.text(), as_json) } else { Ok(()) }
}

fn from_input() -> Result<String, Failure> {
    let mut text = String::new();
    if std::io::stdin().is_terminal() {
        output::note("muxcli: paste the payment request, then press Enter and Ctrl-D");
    }
    let input = std::io::stdin().lock().take(INPUT_BYTES_MAX).read_to_string(&mut text);
    input.map(|_| text).map_err(|error| Failure::Usage(format!("cannot read standard input: {error}")))
}

fn to_text(invoice: &ForeignInvoice, now_ms: u64) -> String {
    let (description, description_hash) = description(invoice);
    let amount = invoice.amount_msat;
    let end = if is_over(invoice, now_ms) { " (expired)" } else { "" };
    let mut rows = vec![
        ("Network", network(invoice).to_owned()),
        ("Amount", amount.map_or_else(|| "any: the payer chooses".to_owned(), format_amount)),
        ("Description", description),
        ("Hash", invoice.hash.to_string()),
        ("Payee", invoice.payee.to_string()),
        ("Created", format_ms(milliseconds(invoice.data.timestamp.as_duration_since_epoch()))),
        ("Expires", format!("{}{end}", format_ms(expires_at_ms(invoice)))),
        ("Final CLTV", format!("{} blocks", min_final_cltv(invoice))),
        ("Multi-part", yes(invoice.allows_parts())),
    ];
    if !description_hash.is_empty() {
        rows.push(("Descr. hash", description_hash));
    }
    rows.extend(fallback_addresses(invoice).into_iter().map(|address| ("Fallback", address)));
    let text = pairs(rows.into_iter().filter(|(_, text)| !text.is_empty()));
    let hints = invoice.private_routes();
    if !invoice.blinded_paths.is_empty() {
        let header = ["BLINDED PATH", "INTRODUCTION NODE", "HOPS", "BASE FEE", "FEE PPM", "CLTV DELTA"];
        return format!("{text}\n{}", table(&header, (1..).zip(&invoice.blinded_paths).map(path_row)));
    }
    if hints.is_empty() {
        return text;
    }
    let hops = hints
        .iter()
        .enumerate()
        .flat_map(|(hint_index, hint)| hint.0.iter().map(move |hop| row(hint_index, hop)));
    format!("{text}\n{}", table(&["HINT", "NODE", "CHANNEL", "BASE FEE", "FEE PPM", "CLTV DELTA"], hops))
}

fn row(hint_index: usize, hop: &RouteHintHop) -> Vec<String> {
    vec![
        (hint_index + 1).to_string(),
        hop.src_node_id.to_string(),
        hop.short_channel_id.to_string(),
        format_amount(hop.fees.base_msat.into()),
        hop.fees.proportional_millionths.to_string(),
        hop.cltv_expiry_delta.to_string(),
    ]
}

fn to_json(invoice: &ForeignInvoice, now_ms: u64) -> Value {
    let (description, description_hash) = description(invoice);
    let hints = invoice.private_routes();
    value!({
        "network": network(invoice),
        "amount_msat": invoice.amount_msat.unwrap_or(0),
        "description": description,
        "description_hash": description_hash,
        "hash": invoice.hash.to_string(),
        "payee": invoice.payee.to_string(),
        "created_at_ms": milliseconds(invoice.data.timestamp.as_duration_since_epoch()),
        "expires_at_ms": expires_at_ms(invoice),
        "expired": is_over(invoice, now_ms),
        "min_final_cltv": min_final_cltv(invoice),
        "payment_secret": invoice.payment_secret().map(|secret| hex::encode(secret.0)).unwrap_or_default(),
        "metadata": invoice.payment_metadata().map(hex::encode).unwrap_or_default(),
        "features": invoice.feature_bits(),
        "fallback_addresses": fallback_addresses(invoice),
        "route_hints": hints.iter().map(|hint| hint.0.iter().map(hop).collect()).collect::<Vec<Vec<_>>>(),
        "blinded_paths": invoice.blinded_paths.iter().map(path_json).collect::<Vec<_>>(),
    })
}

/// Returns a blinded path's introduction node and its number of hops.
fn path_start(path: &BlindedPaymentPath) -> (String, usize) {
    let path = path.blinded_path.as_ref();
    path.map(|path| (hex::encode(&path.introduction_node), path.blinded_hops.len())).unwrap_or_default()
}

fn path_row((number, path): (usize, &BlindedPaymentPath)) -> Vec<String> {
    let (node, hops) = path_start(path);
    vec![
        number.to_string(),
        node,
        hops.to_string(),
        format_amount(path.base_fee_msat),
        path.proportional_fee_rate.to_string(),
        path.total_cltv_delta.to_string(),
    ]
}

fn path_json(path: &BlindedPaymentPath) -> Value {
    let (node, hops) = path_start(path);
    value!({
        "introduction_node": node,
        "hops": hops,
        "fee_base_msat": path.base_fee_msat,
        "fee_ppm": path.proportional_fee_rate,
        "cltv_delta": path.total_cltv_delta,
        "htlc_min_msat": path.htlc_min_msat,
        "htlc_max_msat": path.htlc_max_msat,
    })
}

fn hop(hop: &RouteHintHop) -> Value {
    value!({
        "node": hop.src_node_id.to_string(),
        "chan_id": hop.short_channel_id,
        "fee_base_msat": hop.fees.base_msat,
        "fee_ppm": hop.fees.proportional_millionths,
        "cltv_delta": hop.cltv_expiry_delta,
    })
}

/// Returns the description and the description hash. An invoice has only one of them, and the other is empty.
pub(super) fn description(invoice: &ForeignInvoice) -> (String, String) {
    let text = invoice.description().map(|text| text.as_inner().0.clone());
    let hash = invoice.description_hash().map(|hash| hex::encode(hash.0.to_byte_array()));
    (text.unwrap_or_default(), hash.unwrap_or_default())
}

fn min_final_cltv(invoice: &ForeignInvoice) -> u64 {
    invoice.min_final_cltv_expiry_delta().map_or(DEFAULT_MIN_FINAL_CLTV_EXPIRY_DELTA, |delta| delta.0)
}

fn fallback_addresses(invoice: &ForeignInvoice) -> Vec<String> {
    let Ok(network) = network(invoice).parse() else { return Vec::new() };
    invoice.fallbacks().into_iter().filter_map(|fallback| fallback_text(network, fallback)).collect()
}

/// Returns the network name as used in `muxd.toml`. testnet3 and testnet4 share an invoice prefix, so both are
/// `testnet`.
fn network(invoice: &ForeignInvoice) -> &'static str {
    match invoice.currency() {
        Currency::Bitcoin => "mainnet",
        Currency::BitcoinTestnet => "testnet",
        Currency::Signet => "signet",
        Currency::Regtest => "regtest",
        Currency::Simnet => "simnet",
    }
}

fn is_over(invoice: &ForeignInvoice, now_ms: u64) -> bool {
    expires_at_ms(invoice) <= now_ms
}

fn expires_at_ms(invoice: &ForeignInvoice) -> u64 {
    milliseconds(
        invoice.data.timestamp.as_duration_since_epoch().saturating_add(
            invoice
                .expiry_time()
                .map_or(Duration::from_secs(DEFAULT_EXPIRY_TIME), |expiry| *expiry.as_duration()),
        ),
    )
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
