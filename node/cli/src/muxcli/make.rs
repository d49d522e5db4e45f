//! `muxcli invoice add` and `muxcli invoice hold`.

use super::args::{AddArgs, HoldArgs, TermsArgs};
use super::connect::{Client, InvoiceApi};
use super::failure::Failure;
use super::output::{self, json, pairs};
use super::qr;
use super::turns::Effect;
use lightning_invoice::Bolt11Invoice;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::add_invoice_request::What;
use mux_raft::types::{PaymentHash, Preimage};
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

pub(super) async fn add(client: &mut Client, args: AddArgs, as_json: bool) -> Result<(), Failure> {
    let AddArgs { terms, stateless, preimage } = args;
    let preimage = preimage.map(|preimage| preimage.get()).transpose()?;
    let (with_qr, mut request) = (terms.qr, asked(terms));
    if stateless {
        request.stateless = true;
        request.idempotency_key = String::new();
    }
    let hash = preimage.as_ref().map(Preimage::payment_hash);
    request.preimage = preimage.map_or_else(Default::default, |preimage| preimage.0.to_vec().into());
    let made = make(client, request, hash, "").await?;
    show(&made, with_qr, as_json)
}

pub(super) async fn hold(client: &mut Client, args: HoldArgs, as_json: bool) -> Result<(), Failure> {
    let HoldArgs { terms, preimage, hash } = args;
    let is_new = preimage.is_none() && hash.is_none();
    if is_new && terms.key.is_some() {
        // A repeated call would make another preimage, and so another invoice.
        let why = "--key needs --preimage or --hash, too: a call is only repeated if it names the same one";
        return Err(Failure::Usage(why.into()));
    }
    let preimage = match (preimage, hash) {
        (Some(preimage), _) => Some(preimage.get()?),
        (None, Some(_)) => None,
        (None, None) => Some(Preimage(rand::random())),
    };
    let hash = hash.or_else(|| preimage.as_ref().map(Preimage::payment_hash));
    let preimage = preimage.map_or_else(String::new, |preimage| hex::encode(preimage.0));
    let (with_qr, mut request) = (terms.qr, asked(terms));
    request.payment_hash = hash.map_or_else(Default::default, |hash| hash.0.to_vec().into());
    // Nobody else could repeat it.
    let again = if is_new { format!(" --preimage {preimage}") } else { String::new() };
    let mut made = make(client, request, hash, &again).await?;
    made.preimage = Some(preimage);
    show(&made, with_qr, as_json)?;
    if is_new {
        output::note(
            "muxcli: keep the preimage: what is paid can be settled with it alone, and nobody else has it",
        );
    }
    Ok(())
}

fn asked(terms: TermsArgs) -> proto::AddInvoiceRequest {
    proto::AddInvoiceRequest {
        amount_msat: terms.amount.map_or(0, |amount| amount.0),
        expiry_secs: terms.expiry.unwrap_or(0),
        // A key of our own lets the call be repeated when its outcome is unknown, here and by whoever reads of it.
        idempotency_key: terms.key.unwrap_or_else(new_key),
        min_final_cltv: terms.min_final_cltv.unwrap_or(0),
        what: Some(match terms.description_hash {
            Some(hash) => What::DescriptionHash(hash.0.to_vec().into()),
            None => What::Description(terms.description.unwrap_or_default()),
        }),
        fallback_address: terms.fallback_address.unwrap_or_default(),
        ..Default::default()
    }
}

pub(super) fn new_key() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// An invoice as it is shown.
struct Made {
    answer: proto::AddInvoiceResponse,
    /// What payers will see, whatever was typed. 0: they choose.
    amount_msat: u64,
    /// Of a hold invoice; empty if somebody else has it.
    preimage: Option<String>,
}

/// `hash`: what it must have. `again`: what has to be added to the command, beside the key, to repeat it.
async fn make(
    client: &mut Client,
    request: proto::AddInvoiceRequest,
    hash: Option<PaymentHash>,
    again: &str,
) -> Result<Made, Failure> {
    let (key, has_fallback) = (request.idempotency_key.clone(), !request.fallback_address.is_empty());
    let typed_msat = request.amount_msat;
    let answer = client
        .call(Effect::Idempotent, request, async |channel, request| {
            InvoiceApi::new(channel).add_invoice(request).await
        })
        .await
        .map_err(|failure| match failure {
            Failure::Unknown(why) if !key.is_empty() => {
                Failure::Unknown(format!("{why}; run it again with --key {key}{again}"))
            }
            other => other,
        })?;
    let invoice = answer.payment_request.parse::<Bolt11Invoice>().ok();
    // Older replicas pass over what they do not know.
    let is_other = hash.is_some_and(|hash| answer.hash != hash.0.as_slice());
    let lacks_fallback =
        invoice.as_ref().is_some_and(|invoice| has_fallback && invoice.fallbacks().is_empty());
    if is_other || lacks_fallback {
        let payment_request = answer.payment_request;
        // If that fails, what it made ends by itself: nobody hears of it.
        let _ = cancel(client, proto::CancelInvoiceRequest { payment_request, ..Default::default() }).await;
        return Err(Failure::Refused(
            "this replica is of an older version, which makes no such invoice: upgrade it first".into(),
        ));
    }
    for warning in &answer.warnings {
        output::note(&format!("warning: {warning}"));
    }
    let amount_msat = invoice.and_then(|invoice| invoice.amount_milli_satoshis()).unwrap_or(typed_msat);
    Ok(Made { answer, amount_msat, preimage: None })
}

/// A set may be followed by another one with which the same words would do more.
pub(super) async fn cancel(client: &mut Client, request: proto::CancelInvoiceRequest) -> Result<(), Failure> {
    let effect = if request.set_id.is_empty() { Effect::Idempotent } else { Effect::Once };
    client
        .call(effect, request, async |channel, request| {
            InvoiceApi::new(channel).cancel_invoice(request).await
        })
        .await
        .map(drop)
}

fn show(made: &Made, with_qr: bool, as_json: bool) -> Result<(), Failure> {
    output::print(&if as_json { json(&to_json(made)) } else { to_text(made) })?;
    if with_qr { qr::show(&made.answer.payment_request, as_json) } else { Ok(()) }
}

fn to_json(Made { answer, amount_msat, preimage }: &Made) -> Value {
    let mut shown = value!({
        "hash": hex::encode(&answer.hash),
        "amount_msat": amount_msat,
        "payment_request": answer.payment_request,
        "add_index": answer.add_index,
        "expires_at_ms": answer.expires_at_ms,
        "warnings": answer.warnings,
    });
    if let (Some(preimage), Some(fields)) = (preimage, shown.as_object_mut()) {
        fields.insert("preimage".to_owned(), preimage.as_str().into());
    }
    shown
}

fn to_text(Made { answer, amount_msat, preimage }: &Made) -> String {
    let amount = match amount_msat {
        0 => "any: the payer chooses".to_owned(),
        amount_msat => format_amount(*amount_msat),
    };
    let rows = [
        ("Hash", hex::encode(&answer.hash)),
        ("Preimage", preimage.clone().unwrap_or_default()),
        ("Amount", amount),
        ("Expires", format_ms(answer.expires_at_ms)),
        ("Invoice", answer.payment_request.clone()),
    ];
    pairs(rows.into_iter().filter(|(_, text)| !text.is_empty()))
}
