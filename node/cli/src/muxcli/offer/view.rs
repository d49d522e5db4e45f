//! Formats the cluster's offers and fetched invoices.

use crate::muxcli::output::{pairs, render, short, table};
use mux_proto::mux::v1::{FetchInvoiceResponse, Offer, OfferPath, OfferState};
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

pub(super) fn to_text(offer: &Offer) -> String {
    let rows = [
        ("Id", hex::encode(&offer.id)),
        ("State", state(offer).to_owned()),
        ("Amount", amount(offer.amount_msat)),
        ("Quantity", quantity(offer.quantity_max)),
        ("Description", offer.description.clone()),
        ("Application", offer.application.clone()),
        ("Created", format_ms(offer.created_at_ms)),
        (
            "Expires",
            if offer.expires_at_ms == 0 { "never".to_owned() } else { format_ms(offer.expires_at_ms) },
        ),
    ];
    let paths = offer.paths.iter().map(|path| ("Path", path_text(path)));
    let rows = rows.into_iter().chain(paths).chain([("Offer", offer.offer.clone())]);
    pairs(rows.filter(|(_, text)| !text.is_empty()))
}

fn path_text(path: &OfferPath) -> String {
    let name = if path.alias.is_empty() { short(&path.node) } else { path.alias.clone() };
    let result = if path.problem.is_empty() { "works" } else { path.problem.as_str() };
    [&[format!("{name}: {result}")][..], &path.warnings[..]].concat().join("; ")
}

pub(super) fn list(offers: &[Offer]) -> String {
    if offers.is_empty() {
        return "No offers.\n".to_owned();
    }
    let rows = offers.iter().map(|offer| {
        let working = offer.paths.iter().filter(|path| path.problem.is_empty()).count();
        let is_active = offer.state() == OfferState::Active;
        vec![
            short(&offer.id),
            state(offer).to_owned(),
            if offer.amount_msat == 0 { "any".to_owned() } else { format_amount(offer.amount_msat) },
            if is_active { format!("{working}/{}", offer.paths.len()) } else { "-".to_owned() },
            offer.application.clone(),
            offer.description.clone(),
        ]
    });
    table(&["ID", "STATE", "AMOUNT", "WORKING PATHS", "APPLICATION", "DESCRIPTION"], rows)
}

pub(super) fn to_json(offer: &Offer) -> Value {
    let paths = offer.paths.iter().map(|path| {
        value!({
            "node": hex::encode(&path.node),
            "alias": path.alias,
            "problem": path.problem,
            "warnings": path.warnings,
        })
    });
    value!({
        "id": hex::encode(&offer.id),
        "offer": offer.offer,
        "state": state(offer),
        "amount_msat": offer.amount_msat,
        "quantity_max": offer.quantity_max,
        "description": offer.description,
        "application": offer.application,
        "created_at_ms": offer.created_at_ms,
        "expires_at_ms": offer.expires_at_ms,
        "paths": paths.collect::<Vec<_>>(),
    })
}

pub(super) fn fetched(fetched: &FetchInvoiceResponse, as_json: bool) -> String {
    let rows = [
        ("Hash", hex::encode(&fetched.hash)),
        ("Amount", format_amount(fetched.amount_msat)),
        ("Description", fetched.description.clone()),
        ("Issuer", fetched.issuer.clone()),
        ("Signed by", hex::encode(&fetched.node_id)),
        ("Expires", format_ms(fetched.expires_at_ms)),
        ("Signed invoice", fetched.invoice.clone()),
        ("Payment request", fetched.payment_request.clone()),
    ];
    let fields = value!({
        "hash": hex::encode(&fetched.hash),
        "amount_msat": fetched.amount_msat,
        "description": fetched.description,
        "issuer": fetched.issuer,
        "node_id": hex::encode(&fetched.node_id),
        "expires_at_ms": fetched.expires_at_ms,
        "invoice": fetched.invoice,
        "payment_request": fetched.payment_request,
    });
    render(as_json, &fields, &pairs(rows.into_iter().filter(|(_, text)| !text.is_empty())))
}

fn state(offer: &Offer) -> &'static str {
    match offer.state() {
        OfferState::Active => "active",
        OfferState::Disabled => "disabled",
        OfferState::Expired => "expired",
        OfferState::Unspecified => "unknown",
    }
}

pub(super) fn amount(msat: u64) -> String {
    if msat == 0 { "any: the payer chooses".to_owned() } else { format_amount(msat) }
}

pub(super) fn quantity(max: u64) -> String {
    match max {
        0 => String::new(),
        u64::MAX => "any".to_owned(),
        max => format!("up to {max}"),
    }
}
