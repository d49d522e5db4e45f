//! `muxcli decode`: prints the fields of a payment request. Works offline.

use super::failure::Failure;
use super::output::{self, json, pairs, table, yes};
use super::qr;
use bitcoin::hashes::Hash as _;
use lightning_invoice::{Bolt11Invoice, Bolt11InvoiceDescriptionRef, Currency, RouteHintHop};
use mux_raft::clock::{Clock, SystemClock};
use muxd_common::input::amount::format_amount;
use muxd_common::input::payment_request::parse_payment_request;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};
use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

/// Maximum number of bytes to read from standard input. The longest payment request has 7,089 characters.
const INPUT_BYTES_MAX: u64 = 64 << 10;

/// Decodes the payment request in `words`, or in standard input if `words` is empty.
pub(super) fn run(words: &[String], with_qr: bool, as_json: bool) -> Result<(), Failure> {
    let text = if words.is_empty() { from_input()? } else { words.join(" ") };
    let invoice = parse_payment_request(&text).map_err(|error| Failure::Usage(error.to_string()))?;
    let now_ms = SystemClock::new().wall_ms();
    output::print(&if as_json { json(&to_json(&invoice, now_ms)) } else { to_text(&invoice, now_ms) })?;
    if with_qr { qr::show(&invoice.to_string(), as_json) } else { Ok(()) }
}

fn from_input() -> Result<String, Failure> {
    let mut text = String::new();
    if std::io::stdin().is_terminal() {
        output::note("muxcli: paste the payment request, then press Enter and Ctrl-D");
    }
    let input = std::io::stdin().lock().take(INPUT_BYTES_MAX).read_to_string(&mut text);
    input.map(|_| text).map_err(|error| Failure::Usage(format!("cannot read standard input: {error}")))
}

fn to_text(invoice: &Bolt11Invoice, now_ms: u64) -> String {
    let (description, description_hash) = description(invoice);
    let amount = invoice.amount_milli_satoshis();
    let end = if is_over(invoice, now_ms) { " (expired)" } else { "" };
    let mut rows = vec![
        ("Network", network(invoice).to_owned()),
        ("Amount", amount.map_or_else(|| "any: the payer chooses".to_owned(), format_amount)),
        ("Description", description),
        ("Hash", invoice.payment_hash().to_string()),
        ("Payee", invoice.get_payee_pub_key().to_string()),
        ("Created", format_ms(milliseconds(invoice.duration_since_epoch()))),
        ("Expires", format!("{}{end}", format_ms(expires_at_ms(invoice)))),
        ("Final CLTV", format!("{} blocks", invoice.min_final_cltv_expiry_delta())),
        ("Multi-part", yes(takes_parts(invoice))),
    ];
    if !description_hash.is_empty() {
        rows.push(("Descr. hash", description_hash));
    }
    rows.extend(invoice.fallback_addresses().iter().map(|address| ("Fallback", address.to_string())));
    let text = pairs(rows.into_iter().filter(|(_, text)| !text.is_empty()));
    let hints = invoice.route_hints();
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

fn to_json(invoice: &Bolt11Invoice, now_ms: u64) -> Value {
    let (description, description_hash) = description(invoice);
    let hints = invoice.route_hints();
    let addresses = invoice.fallback_addresses();
    value!({
        "network": network(invoice),
        "amount_msat": invoice.amount_milli_satoshis().unwrap_or(0),
        "description": description,
        "description_hash": description_hash,
        "hash": invoice.payment_hash().to_string(),
        "payee": invoice.get_payee_pub_key().to_string(),
        "created_at_ms": milliseconds(invoice.duration_since_epoch()),
        "expires_at_ms": expires_at_ms(invoice),
        "expired": is_over(invoice, now_ms),
        "min_final_cltv": invoice.min_final_cltv_expiry_delta(),
        "payment_secret": hex::encode(invoice.payment_secret().0),
        "metadata": invoice.payment_metadata().map(hex::encode).unwrap_or_default(),
        "features": features(invoice),
        "fallback_addresses": addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "route_hints": hints.iter().map(|hint| hint.0.iter().map(hop).collect()).collect::<Vec<Vec<_>>>(),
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
pub(super) fn description(invoice: &Bolt11Invoice) -> (String, String) {
    match invoice.description() {
        Bolt11InvoiceDescriptionRef::Direct(text) => (text.as_inner().0.clone(), String::new()),
        Bolt11InvoiceDescriptionRef::Hash(hash) => (String::new(), hex::encode(hash.0.to_byte_array())),
    }
}

/// Returns the network name as used in `muxd.toml`. testnet3 and testnet4 share an invoice prefix, so both are
/// `testnet`.
fn network(invoice: &Bolt11Invoice) -> &'static str {
    match invoice.currency() {
        Currency::Bitcoin => "mainnet",
        Currency::BitcoinTestnet => "testnet",
        Currency::Signet => "signet",
        Currency::Regtest => "regtest",
        Currency::Simnet => "simnet",
    }
}

/// Returns the numbers of the feature bits that are set (BOLT 9).
fn features(invoice: &Bolt11Invoice) -> Vec<usize> {
    let flags = invoice.features().map(|features| features.le_flags()).unwrap_or_default();
    let bits = flags.iter().enumerate().flat_map(|(at, byte)| {
        (0..8_usize).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| at * 8 + bit)
    });
    bits.collect()
}

/// Returns whether the `basic_mpp` feature is set, either as required or as optional.
fn takes_parts(invoice: &Bolt11Invoice) -> bool {
    features(invoice).iter().any(|bit| matches!(bit, 16 | 17))
}

fn is_over(invoice: &Bolt11Invoice, now_ms: u64) -> bool {
    expires_at_ms(invoice) <= now_ms
}

fn expires_at_ms(invoice: &Bolt11Invoice) -> u64 {
    milliseconds(invoice.duration_since_epoch().saturating_add(invoice.expiry_time()))
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
