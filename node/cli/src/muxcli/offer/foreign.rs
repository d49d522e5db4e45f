//! Decodes any node's offer, and fetches an invoice for it.

use super::{OfferApi, RequestArgs, view};
use crate::muxcli::connect::Client;
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{self, pairs, render};
use crate::muxcli::qr;
use mux_proto::mux::v1::{FetchInvoiceRequest, FetchInvoiceResponse};
use mux_raft::types::Msat;
use muxd_common::time::format_ms;
use muxd_offers::message::{FirstNode, MessagePath};
use muxd_offers::offer::{self, ParsedOffer};
use serde_json::json as value;
use std::time::Duration;

/// The default and the longest time for which the cluster waits for an invoice.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const FETCH_TIMEOUT_MAX: Duration = Duration::from_secs(120);

/// The time in which the cluster can explain why no invoice came.
const REPORT_MARGIN: Duration = Duration::from_secs(3);

fn parse(text: &str) -> Result<ParsedOffer, Failure> {
    offer::parse(text).map_err(|error| Failure::Usage(error.to_string()))
}

pub(in crate::muxcli) async fn fetch(
    client: &mut Client,
    text: &str,
    amount: Option<Msat>,
    args: &RequestArgs,
) -> Result<FetchInvoiceResponse, Failure> {
    let parsed = parse(text)?;
    match amount.or_else(|| parsed.amount_msat()) {
        None => {
            return Err(Failure::Usage("the offer has no amount: pass one, such as --amount 2500sat".into()));
        }
        Some(Msat(0)) => return Err(Failure::Usage("pass an --amount of more than 0".into())),
        Some(_) => {}
    }
    let timeout = client.timeout_or(FETCH_TIMEOUT).clamp(Duration::from_secs(1), FETCH_TIMEOUT_MAX);
    let request = FetchInvoiceRequest {
        offer: offer::text(parsed.encoded()),
        amount_msat: amount.map_or(0, |amount| amount.0),
        quantity: args.quantity.unwrap_or(0),
        payer_note: args.note.clone().unwrap_or_default(),
        timeout_seconds: u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX),
    };
    // `Once` gives one replica the whole time, which a slow receiver needs.
    let call =
        client.call_within(timeout + REPORT_MARGIN, CallEffect::Once, request, OfferApi::fetch_invoice);
    call.await.map_err(|failure| match failure {
        Failure::Unknown(why) | Failure::Unavailable(why) => {
            Failure::Unavailable(format!("no invoice was fetched, and nothing was paid: {why}"))
        }
        other => other,
    })
}

pub(in crate::muxcli) fn decode(
    text: &str,
    now_ms: u64,
    with_qr: bool,
    as_json: bool,
) -> Result<(), Failure> {
    let parsed = parse(text)?;
    let networks: Vec<_> = parsed.networks().into_iter().map(|network| network.name()).collect();
    let amount_msat = parsed.amount_msat().map_or(0, |amount| amount.0);
    let issuer_id = parsed.issuer_id().map(|key| key.to_string()).unwrap_or_default();
    let is_expired = parsed.expires_at_ms().is_some_and(|end_ms| end_ms <= now_ms);
    let expires = parsed.expires_at_ms().map_or_else(|| "never".to_owned(), format_ms);
    let paths = parsed.paths();
    let listed =
        paths.iter().map(|path| value!({ "introduction_node": start(path), "hops": path.hops.len() }));
    let fields = value!({
        "offer_id": parsed.id().to_string(),
        "networks": networks,
        "amount_msat": amount_msat,
        "quantity_max": parsed.quantity_max().unwrap_or(0),
        "description": parsed.description(),
        "issuer": parsed.issuer(),
        "issuer_id": issuer_id,
        "expires_at_ms": parsed.expires_at_ms().unwrap_or(0),
        "expired": is_expired,
        "paths": listed.collect::<Vec<_>>(),
    });
    let rows = [
        ("Offer id", parsed.id().to_string()),
        ("Network", if networks.is_empty() { "unknown".to_owned() } else { networks.join(", ") }),
        ("Amount", view::amount(amount_msat)),
        ("Quantity", view::quantity(parsed.quantity_max().unwrap_or(0))),
        ("Description", parsed.description().to_owned()),
        ("Issuer", parsed.issuer().to_owned()),
        ("Issuer id", issuer_id),
        ("Expires", if is_expired { format!("{expires} (expired)") } else { expires }),
    ];
    let rows = rows.into_iter().chain(paths.iter().map(|path| ("Path from", start(path))));
    output::print(&render(as_json, &fields, &pairs(rows.filter(|(_, text)| !text.is_empty()))))?;
    if with_qr { qr::show(&offer::text(parsed.encoded()), as_json) } else { Ok(()) }
}

/// Returns a path's first node: its public key, or a channel id with the node's side.
fn start(path: &MessagePath) -> String {
    match &path.first_node {
        FirstNode::Key(key) => key.to_string(),
        FirstNode::Channel { scid, is_second } => format!("{scid}/{}", u8::from(*is_second)),
    }
}
