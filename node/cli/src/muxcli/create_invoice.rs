//! `muxcli invoice add` and `muxcli invoice hold`.

use super::args::{AddArgs, HoldArgs, InvoiceTermsArgs};
use super::connect::{Client, InvoiceApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{self, json, pairs};
use super::qr;
use lightning_invoice::Bolt11Invoice;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::add_invoice_request::What;
use mux_raft::types::Preimage;
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

pub(super) async fn add(client: &mut Client, args: AddArgs, as_json: bool) -> Result<(), Failure> {
    let AddArgs { terms, stateless, preimage } = args;
    let preimage = preimage.map(|preimage| preimage.get()).transpose()?;
    let (with_qr, mut request) = (terms.qr, add_request(terms));
    if stateless {
        request.stateless = true;
        request.idempotency_key = String::new();
    }
    request.preimage = preimage.map_or_else(Default::default, |preimage| preimage.0.to_vec().into());
    let created = create(client, request, "").await?;
    show(&created, with_qr, as_json)
}

pub(super) async fn hold(client: &mut Client, args: HoldArgs, as_json: bool) -> Result<(), Failure> {
    let HoldArgs { terms, preimage, hash } = args;
    let is_new = preimage.is_none() && hash.is_none();
    if is_new && terms.key.is_some() {
        // A repeated command would generate a different preimage, and therefore a different invoice.
        let why =
            "--key requires --preimage or --hash, because a repeated command must use the same payment hash";
        return Err(Failure::Usage(why.into()));
    }
    let preimage = match (preimage, hash) {
        (Some(preimage), _) => Some(preimage.get()?),
        (None, Some(_)) => None,
        (None, None) => Some(Preimage(rand::random())),
    };
    let hash = hash.or_else(|| preimage.as_ref().map(Preimage::payment_hash));
    let preimage = preimage.map_or_else(String::new, |preimage| hex::encode(preimage.0));
    let (with_qr, mut request) = (terms.qr, add_request(terms));
    request.payment_hash = hash.map_or_else(Default::default, |hash| hash.0.to_vec().into());
    // A retry needs the generated preimage, which only this process knows.
    let retry_args = if is_new { format!(" --preimage {preimage}") } else { String::new() };
    let mut created = create(client, request, &retry_args).await?;
    created.preimage = Some(preimage);
    if !is_new {
        return show(&created, with_qr, as_json);
    }
    let hash = hex::encode(&created.answer.hash);
    let remedy = format!("the new invoice's preimage is lost: run `muxcli invoice cancel {hash}`");
    output::print_secret(&render(&created, as_json), &remedy)?;
    if with_qr {
        qr::show(&created.answer.payment_request, as_json)?;
    }
    output::note(
        "muxcli: keep the preimage: you need it to settle the payment, and the cluster does not have a copy",
    );
    Ok(())
}

fn add_request(terms: InvoiceTermsArgs) -> proto::AddInvoiceRequest {
    proto::AddInvoiceRequest {
        amount_msat: terms.amount.map_or(0, |amount| amount.0),
        expiry_secs: terms.expiry.unwrap_or(0),
        // A generated key makes it safe to retry after an unknown outcome, both automatically and by hand.
        idempotency_key: terms.key.unwrap_or_else(new_key),
        min_final_cltv: terms.min_final_cltv.unwrap_or(0),
        what: Some(match terms.description_hash {
            Some(hash) => What::DescriptionHash(hash.0.to_vec().into()),
            None => What::Description(terms.description.unwrap_or_default()),
        }),
        fallback_address: terms.fallback_address.unwrap_or_default(),
        reference: terms.own.reference.unwrap_or_default(),
        metadata: terms.own.metadata.into_iter().collect(),
        ..Default::default()
    }
}

pub(super) fn new_key() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

struct CreatedInvoice {
    answer: proto::AddInvoiceResponse,
    /// The amount in the payment request, in msat. 0 means that the payer chooses.
    amount_msat: u64,
    /// The preimage of a hold invoice, in hexadecimal. Empty if only the hash was given.
    preimage: Option<String>,
}

/// Creates an invoice. `retry_args` holds the arguments that a manual retry needs in addition to `--key`.
async fn create(
    client: &mut Client,
    request: proto::AddInvoiceRequest,
    retry_args: &str,
) -> Result<CreatedInvoice, Failure> {
    let key = request.idempotency_key.clone();
    let typed_msat = request.amount_msat;
    let answer = client.call(CallEffect::Idempotent, request, InvoiceApi::add_invoice).await;
    let answer = answer.map_err(|failure| match failure {
        Failure::Unknown(why) if !key.is_empty() => {
            Failure::Unknown(format!("{why}; run it again with --key {key}{retry_args}"))
        }
        other => other,
    })?;
    let invoice = answer.payment_request.parse::<Bolt11Invoice>().ok();
    output::warn(&answer.warnings);
    let amount_msat = invoice.and_then(|invoice| invoice.amount_milli_satoshis()).unwrap_or(typed_msat);
    Ok(CreatedInvoice { answer, amount_msat, preimage: None })
}

/// Cancels an invoice or one HTLC set. Canceling a set is not retried, because a retry could also affect a later set.
pub(super) async fn cancel(client: &mut Client, request: proto::CancelInvoiceRequest) -> Result<(), Failure> {
    let effect = if request.set_id.is_empty() { CallEffect::Idempotent } else { CallEffect::Once };
    client.call(effect, request, InvoiceApi::cancel_invoice).await.map(drop)
}

fn show(created: &CreatedInvoice, with_qr: bool, as_json: bool) -> Result<(), Failure> {
    output::print(&render(created, as_json))?;
    if with_qr { qr::show(&created.answer.payment_request, as_json) } else { Ok(()) }
}

fn render(created: &CreatedInvoice, as_json: bool) -> String {
    if as_json { json(&to_json(created)) } else { to_text(created) }
}

fn to_json(CreatedInvoice { answer, amount_msat, preimage }: &CreatedInvoice) -> Value {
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

fn to_text(CreatedInvoice { answer, amount_msat, preimage }: &CreatedInvoice) -> String {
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
