//! `muxcli invoice …`.

use super::args::{InvoiceCommand, InvoiceStateArg, ListArgs, PreimageArg};
use super::connect::{Client, InvoiceApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{self, json, pairs, render};
use super::paged_list::PagedList;
use super::refusals;
use super::{create_invoice, htlc, qr, watch};
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::add_invoice_request::What;
use mux_raft::types::{PaymentHash, Preimage, SetId};
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

/// Amount and expiry of the test invoice that `muxcli invoice try` creates.
const TRIED_MSAT: u64 = 1_000;
const TRIED_SECS: u64 = 60;

pub(super) async fn run(mut client: Client, command: InvoiceCommand, as_json: bool) -> Result<(), Failure> {
    let text = match command {
        InvoiceCommand::Add(args) => return create_invoice::add(&mut client, args, as_json).await,
        InvoiceCommand::Hold(args) => return create_invoice::hold(&mut client, args, as_json).await,
        InvoiceCommand::Show { hash, stale, qr } => {
            return show(&mut client, &hash, stale, qr, as_json).await;
        }
        InvoiceCommand::List(args) => return list(&mut client, &args, as_json).await,
        InvoiceCommand::Export(args) => return super::export::run(&mut client, &args, as_json).await,
        InvoiceCommand::Watch(args) => return watch::watch(client, &args, as_json).await,
        InvoiceCommand::Settle { hash, preimage, set } => {
            settle(&mut client, settle_request(hash, preimage, set)?, as_json).await?
        }
        InvoiceCommand::Try { require_front_nodes } => {
            if require_front_nodes {
                super::status::await_front_nodes(&client).await?;
            }
            try_out(&mut client, as_json).await?
        }
        InvoiceCommand::Cancel { hash, set, payment_request } => {
            let request = proto::CancelInvoiceRequest {
                hash: hash.map_or_else(Default::default, |hash| hash.0.to_vec().into()),
                set_id: set_bytes(set),
                payment_request: payment_request.unwrap_or_default(),
            };
            create_invoice::cancel(&mut client, request).await?;
            if as_json { json(&value!({ "canceled": true })) } else { "canceled\n".to_owned() }
        }
    };
    output::print(&text)
}

/// Creates a test invoice and cancels it. If the cancellation fails, the invoice expires after [`TRIED_SECS`].
async fn try_out(client: &mut Client, as_json: bool) -> Result<String, Failure> {
    let request = proto::AddInvoiceRequest {
        amount_msat: TRIED_MSAT,
        expiry_secs: TRIED_SECS,
        idempotency_key: create_invoice::new_key(),
        what: Some(What::Description("muxcli invoice try".to_owned())),
        ..Default::default()
    };
    let made = client.call(CallEffect::Idempotent, request, InvoiceApi::add_invoice).await?;
    let proto::AddInvoiceResponse { hash, warnings, .. } = made;
    output::warn(&warnings);
    create_invoice::cancel(client, proto::CancelInvoiceRequest { hash: hash.clone(), ..Default::default() })
        .await?;
    let result = value!({ "hash": hex::encode(&hash), "canceled": true, "warnings": warnings });
    Ok(render(as_json, &result, "created a test invoice and canceled it\n"))
}

async fn show(
    client: &mut Client,
    hash: &PaymentHash,
    stale: bool,
    with_qr: bool,
    as_json: bool,
) -> Result<(), Failure> {
    let request = proto::GetInvoiceRequest { hash: hash.0.to_vec().into(), consistency: consistency(stale) };
    let invoice =
        client.call(CallEffect::Reads, request, InvoiceApi::get_invoice).await?.invoice.unwrap_or_default();
    let refused = refusals::of_invoice(client, hash).await;
    let mut fields = to_json(&invoice);
    fields["refusals"] =
        refused.as_ref().map_or(Value::Null, |all| all.iter().map(refusals::to_json).collect());
    let text = to_text(&invoice) + &refusals::to_text(&refused.unwrap_or_default());
    output::print(&render(as_json, &fields, &text))?;
    if with_qr { qr::show(&invoice.payment_request, as_json) } else { Ok(()) }
}

/// Prints each page as it arrives, because there may be millions of invoices.
async fn list(client: &mut Client, args: &ListArgs, as_json: bool) -> Result<(), Failure> {
    let mut listed = if as_json { PagedList::json("invoices") } else { invoice_table(false) };
    let mut with_owners = false;
    let (mut left, mut after) = (args.limit, args.after);
    // A page with fewer invoices than requested does not mean that the list is complete.
    while left > 0 {
        let request = proto::ListInvoicesRequest {
            after_add_index: after,
            limit: left,
            states: args.state.iter().map(|state| state.number()).collect(),
            newest_first: !args.oldest_first,
            consistency: consistency(args.stale),
            application: args.app.clone().unwrap_or_default(),
            reference: args.reference.clone().unwrap_or_default(),
            ..Default::default()
        };
        let page = client.call(CallEffect::Reads, request, InvoiceApi::list_invoices).await?;
        let has_owners = page.invoices.iter().any(|invoice| !invoice.application.is_empty());
        // The first rows determine the columns.
        if has_owners && !as_json && left == args.limit {
            (listed, with_owners) = (invoice_table(true), true);
        }
        left = left.saturating_sub(u32::try_from(page.invoices.len()).unwrap_or(u32::MAX));
        after = page.next_add_index;
        let text = match &mut listed {
            PagedList::Json(list) => list.page(page.invoices.iter().map(to_json)),
            PagedList::Table(list) => {
                list.page(page.invoices.iter().map(|invoice| row(invoice, with_owners)))
            }
        };
        if !output::print_page(&text)? {
            return Ok(());
        }
        if after == 0 {
            break;
        }
    }
    output::print(&match listed {
        PagedList::Json(list) => list.end(&[("next_add_index", after.into())]),
        PagedList::Table(list) => list.end(),
    })
}

fn settle_request(
    hash: Option<PaymentHash>,
    preimage: Option<PreimageArg>,
    set: Option<SetId>,
) -> Result<proto::SettleInvoiceRequest, Failure> {
    let preimage = preimage.map(PreimageArg::get).transpose()?;
    let own = preimage.as_ref().map(Preimage::payment_hash);
    if let (Some(hash), Some(own)) = (hash, own)
        && hash != own
    {
        return Err(Failure::Usage(format!(
            "--preimage: the preimage has the payment hash {own}, but the invoice has {hash}"
        )));
    }
    Ok(proto::SettleInvoiceRequest {
        hash: hash.or(own).map_or_else(Default::default, |hash| hash.0.to_vec().into()),
        set_id: set_bytes(set),
        preimage: preimage.map_or_else(Default::default, |preimage| preimage.0.to_vec().into()),
    })
}

async fn settle(
    client: &mut Client,
    request: proto::SettleInvoiceRequest,
    as_json: bool,
) -> Result<String, Failure> {
    let answer = client.call(CallEffect::Idempotent, request, InvoiceApi::settle_invoice).await?;
    let text = format!("decided to settle (decision index {})\n", answer.decision_index);
    Ok(render(as_json, &value!({ "decision_index": answer.decision_index }), &text))
}

fn invoice_table(with_owners: bool) -> PagedList {
    PagedList::table(&header(with_owners), "No invoices.")
}

pub(super) fn header(with_owners: bool) -> Vec<&'static str> {
    let mut header = vec!["ADDED", "INDEX", "STATE", "AMOUNT", "RECEIVED", "HASH"];
    header.extend(with_owners.then_some("APPLICATION"));
    header.push("DESCRIPTION");
    header
}

pub(super) fn row(invoice: &proto::Invoice, with_owner: bool) -> Vec<String> {
    let mut cells = vec![
        format_ms(invoice.created_at_ms),
        invoice.add_index.to_string(),
        state_name(invoice.state()).to_owned(),
        requested_amount(invoice),
        format_amount(invoice.amount_received_msat),
        hex::encode(&invoice.hash),
    ];
    if with_owner {
        cells.push(if invoice.application.is_empty() { "-".into() } else { invoice.application.clone() });
    }
    cells.push(invoice.description.clone());
    cells
}

fn requested_amount(invoice: &proto::Invoice) -> String {
    if invoice.amount_msat == 0 { "any".to_owned() } else { format_amount(invoice.amount_msat) }
}

fn to_text(invoice: &proto::Invoice) -> String {
    let mut rows = vec![
        ("Hash", hex::encode(&invoice.hash)),
        ("State", state_name(invoice.state()).to_owned()),
        ("Amount", requested_amount(invoice)),
        ("Paid", format_amount(invoice.amount_paid_msat)),
        ("Received", format_amount(invoice.amount_received_msat)),
        ("Added", format!("{} (index {})", format_ms(invoice.created_at_ms), invoice.add_index)),
        ("Expires", format_ms(invoice.expires_at_ms)),
        ("Decided", format_ms(invoice.decided_at_ms)),
        ("Finished", format_ms(invoice.finalized_at_ms)),
    ];
    let optional = [
        ("Application", invoice.application.clone()),
        ("Address", invoice.lightning_address.clone()),
        ("Description", invoice.description.clone()),
        ("Reference", invoice.reference.clone()),
        ("Metadata", super::annotation::metadata_text(&invoice.metadata)),
        ("Descr. hash", hex::encode(&invoice.description_hash)),
        ("Set", hex::encode(&invoice.set_id)),
        ("Preimage", hex::encode(&invoice.preimage)),
        ("Invoice", invoice.payment_request.clone()),
    ];
    if invoice.settle_deadline_height != 0 {
        let about = match invoice.settle_deadline_ms {
            0 => String::new(),
            ms => format!(" (about {})", format_ms(ms)),
        };
        rows.push(("Settle before", format!("block {}{about}", invoice.settle_deadline_height)));
    }
    let of_offer = invoice.offer.iter().flat_map(offer_rows);
    rows.extend(optional.into_iter().chain(of_offer).filter(|(_, text)| !text.is_empty()));
    let text = pairs(rows);
    if invoice.htlcs.is_empty() { text } else { format!("{text}\n{}", htlc::to_table(&invoice.htlcs)) }
}

fn offer_rows(offer: &proto::OfferPayment) -> [(&'static str, String); 4] {
    [
        ("Offer", hex::encode(&offer.offer_id)),
        ("Quantity", if offer.quantity == 0 { String::new() } else { offer.quantity.to_string() }),
        ("Payer's key", hex::encode(&offer.payer_key)),
        ("Payer's note", offer.payer_note.clone()),
    ]
}

pub(super) fn offer_json(offer: &proto::OfferPayment) -> Value {
    value!({
        "offer_id": hex::encode(&offer.offer_id),
        "quantity": offer.quantity,
        "payer_key": hex::encode(&offer.payer_key),
        "payer_note": offer.payer_note,
    })
}

pub(super) fn to_json(invoice: &proto::Invoice) -> Value {
    value!({
        "hash": hex::encode(&invoice.hash),
        "state": state_name(invoice.state()),
        "amount_msat": invoice.amount_msat,
        "amount_paid_msat": invoice.amount_paid_msat,
        "amount_received_msat": invoice.amount_received_msat,
        "payment_request": invoice.payment_request,
        "description": invoice.description,
        "reference": invoice.reference,
        "metadata": invoice.metadata,
        "description_hash": hex::encode(&invoice.description_hash),
        "created_at_ms": invoice.created_at_ms,
        "expires_at_ms": invoice.expires_at_ms,
        "decided_at_ms": invoice.decided_at_ms,
        "finalized_at_ms": invoice.finalized_at_ms,
        "set_id": hex::encode(&invoice.set_id),
        "add_index": invoice.add_index,
        "decision_index": invoice.decision_index,
        "settle_index": invoice.settle_index,
        "stateless": invoice.stateless,
        "preimage": hex::encode(&invoice.preimage),
        "settle_deadline_height": invoice.settle_deadline_height,
        "settle_deadline_ms": invoice.settle_deadline_ms,
        "lightning_address": invoice.lightning_address,
        "application": invoice.application,
        "offer": invoice.offer.as_ref().map(offer_json),
        "internal": invoice.internal,
        "htlcs": invoice.htlcs.iter().map(htlc::to_json).collect::<Vec<_>>(),
    })
}

/// Returns the lower-case name of `state`, as used in all output.
pub(super) fn state_name(state: proto::InvoiceState) -> &'static str {
    match state {
        proto::InvoiceState::Unspecified => "unknown",
        proto::InvoiceState::Open => "open",
        proto::InvoiceState::Accepted => "accepted",
        proto::InvoiceState::Settling => "settling",
        proto::InvoiceState::Settled => "settled",
        proto::InvoiceState::Partial => "partial",
        proto::InvoiceState::Canceled => "canceled",
        proto::InvoiceState::Expired => "expired",
    }
}

impl InvoiceStateArg {
    fn number(self) -> i32 {
        let state = match self {
            Self::Open => proto::InvoiceState::Open,
            Self::Accepted => proto::InvoiceState::Accepted,
            Self::Settling => proto::InvoiceState::Settling,
            Self::Settled => proto::InvoiceState::Settled,
            Self::Partial => proto::InvoiceState::Partial,
            Self::Canceled => proto::InvoiceState::Canceled,
            Self::Expired => proto::InvoiceState::Expired,
        };
        state.into()
    }
}

fn consistency(stale: bool) -> i32 {
    let consistency = if stale { proto::Consistency::Stale } else { proto::Consistency::Linearizable };
    consistency.into()
}

fn set_bytes(set: Option<SetId>) -> bytes::Bytes {
    set.map_or_else(Default::default, |set| set.0.to_vec().into())
}
