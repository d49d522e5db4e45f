//! Creates invoices with LND's limits and error texts. Route hints always come from the cluster, never from the
//! request.

use super::error::{LndError, bytes_32};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::add_invoice::{CreatedInvoice, InvoiceParams, PreimageSource};
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::identifiers::idempotency_key;
use crate::handlers::shared::view::bytes;
use bitcoin::base58;
use bytes::Bytes;
use mux_proto::{invoicesrpc, lnrpc};
use mux_raft::types::{Msat, PaymentHash, Preimage};
use muxd_lightning::invoice::{
    DEFAULT_EXPIRY_S, DESCRIPTION_BYTES_MAX, EXPIRY_S_MAX, FallbackAddress, FallbackError, HINTS_MAX,
    InvoiceDescription, MIN_FINAL_CLTV_RANGE,
};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

/// Maximum length of a memo, in bytes. A memo that payers see is limited to [`DESCRIPTION_BYTES_MAX`].
const MEMO_BYTES_MAX: usize = 1_024;

/// LND's default expiry, in seconds.
const LND_EXPIRY_S: u64 = 86_400;

const MSAT_PER_SAT: i64 = 1_000;
const SAT_PER_BTC: i64 = 100_000_000;

/// LND's maximum invoice amount, in bitcoin.
const BTC_MAX: i64 = 100_000;

/// The request fields that `AddInvoice` and `AddHoldInvoice` have in common.
struct AddRequest {
    origin: PreimageSource,
    memo: String,
    description_hash: Bytes,
    value: i64,
    value_msat: i64,
    expiry: i64,
    fallback_addr: String,
    cltv_expiry: u64,
    route_hints: Vec<lnrpc::RouteHint>,
    private: bool,
}

pub(super) async fn add_invoice(
    context: &Context,
    request: Request<lnrpc::Invoice>,
) -> RpcResult<lnrpc::AddInvoiceResponse> {
    let invoice = request.get_ref();
    if invoice.is_amp {
        return Err(refused("AMP invoices are not supported by this cluster").into());
    }
    if invoice.is_blinded || invoice.blinded_path_config.is_some() {
        return Err(refused("invoices with blinded paths are not supported by this cluster").into());
    }
    let origin = match invoice.r_preimage.as_ref() {
        [] => PreimageSource::Own,
        preimage => given(bytes_32("preimage", preimage)?)?,
    };
    let (metadata, _, invoice) = request.into_parts();
    let requested = AddRequest {
        origin,
        memo: invoice.memo,
        description_hash: invoice.description_hash,
        value: invoice.value,
        value_msat: invoice.value_msat,
        expiry: invoice.expiry,
        fallback_addr: invoice.fallback_addr,
        cltv_expiry: invoice.cltv_expiry,
        route_hints: invoice.route_hints,
        private: invoice.private,
    };
    let created = create_invoice(context, &metadata, requested).await?;
    Ok(Response::new(lnrpc::AddInvoiceResponse {
        r_hash: bytes(&created.hash.0),
        payment_request: created.payment_request,
        add_index: created.add_index,
        payment_addr: bytes(&created.secret.0),
    }))
}

pub(super) async fn add_hold_invoice(
    context: &Context,
    request: Request<invoicesrpc::AddHoldInvoiceRequest>,
) -> RpcResult<invoicesrpc::AddHoldInvoiceResp> {
    let (metadata, _, invoice) = request.into_parts();
    let hash = PaymentHash(bytes_32("hash", &invoice.hash)?);
    if hash == Preimage([0; 32]).payment_hash() {
        return Err(refused("cannot use hash of all-zeroes preimage").into());
    }
    let requested = AddRequest {
        origin: PreimageSource::Hold(hash),
        memo: invoice.memo,
        description_hash: invoice.description_hash,
        value: invoice.value,
        value_msat: invoice.value_msat,
        expiry: invoice.expiry,
        fallback_addr: invoice.fallback_addr,
        cltv_expiry: invoice.cltv_expiry,
        route_hints: invoice.route_hints,
        private: invoice.private,
    };
    let created = create_invoice(context, &metadata, requested).await?;
    Ok(Response::new(invoicesrpc::AddHoldInvoiceResp {
        payment_request: created.payment_request,
        add_index: created.add_index,
        payment_addr: bytes(&created.secret.0),
    }))
}

/// Validates a preimage that the client supplied with the invoice.
fn given(preimage: [u8; 32]) -> Result<PreimageSource, LndError> {
    if preimage == [0; 32] {
        return Err(refused("cannot use hash of all-zeroes preimage"));
    }
    Ok(PreimageSource::Given(Preimage(preimage)))
}

async fn create_invoice(
    context: &Context,
    metadata: &MetadataMap,
    requested: AddRequest,
) -> Result<CreatedInvoice, LndError> {
    let wanted =
        InvoiceParams { idempotency_key: idempotency_key("", metadata)?, ..wanted(context, requested)? };
    Ok(context.create_invoice(&wanted, deadline(metadata)).await?)
}

fn wanted(context: &Context, requested: AddRequest) -> Result<InvoiceParams, LndError> {
    let amount_msat = amount(requested.value, requested.value_msat)?;
    let (description, memo) = description(requested.memo, &requested.description_hash)?;
    let fallback = match requested.fallback_addr.as_str() {
        "" => None,
        text => Some(
            FallbackAddress::parse(context.config.network, text)
                .map_err(|error| fallback_error(text, &error))?,
        ),
    };
    if requested.route_hints.len() > HINTS_MAX {
        return Err(refused("number of routing hints must not exceed maximum of 20"));
    }
    if requested.route_hints.iter().any(|hint| hint.hop_hints.is_empty()) {
        return Err(refused("number of hop hint within a route must be positive"));
    }
    let has_lnd_expiry = context.read_cluster(|state| state.rules.lnd_expiry);
    Ok(InvoiceParams {
        default_expiry_secs: if has_lnd_expiry { LND_EXPIRY_S } else { DEFAULT_EXPIRY_S },
        origin: requested.origin,
        amount_msat,
        description,
        memo,
        expiry_secs: expiry(requested.expiry)?,
        min_final_cltv: min_final_cltv(requested.cltv_expiry)?,
        fallback,
        is_private: requested.private,
        ..InvoiceParams::default()
    })
}

fn fallback_error(text: &str, error: &FallbackError) -> LndError {
    match (error, base58::decode_check(text)) {
        (FallbackError::OtherNetwork(_), _) => LndError::Refused(error.to_string()),
        (_, Err(base58::Error::IncorrectChecksum(_))) => {
            refused("invalid fallback address: checksum mismatch")
        }
        _ => refused("invalid fallback address: decoded address is of unknown format"),
    }
}

fn refused(why: &str) -> LndError {
    LndError::Refused(why.to_owned())
}

/// Validates an amount that is given in either satoshis or millisatoshis.
fn amount(sat: i64, msat: i64) -> Result<Msat, LndError> {
    if sat != 0 && msat != 0 {
        return Err(refused("sat and msat arguments are mutually exclusive"));
    }
    if sat < 0 || msat < 0 {
        return Err(refused("amount cannot be negative"));
    }
    let whole_sat = if sat == 0 { msat / MSAT_PER_SAT } else { sat };
    if whole_sat > BTC_MAX * SAT_PER_BTC {
        let btc = whole_sat as f64 / SAT_PER_BTC as f64;
        return Err(LndError::Refused(format!(
            "invoice amount {btc} BTC is too large, max is {BTC_MAX} BTC"
        )));
    }
    // This cannot overflow, because the amount is within the limit.
    let msat = if sat == 0 { msat } else { sat * MSAT_PER_SAT };
    Ok(Msat(msat.unsigned_abs()))
}

/// Returns the description that payers see, and the memo to store if that description is a hash.
fn description(memo: String, hash: &[u8]) -> Result<(InvoiceDescription, String), LndError> {
    if memo.len() > MEMO_BYTES_MAX {
        let text = format!("memo too large: {} bytes (maxsize={MEMO_BYTES_MAX})", memo.len());
        return Err(LndError::Refused(text));
    }
    if !hash.is_empty() {
        let wrong = |_| LndError::Refused(format!("description hash is {} bytes, must be 32", hash.len()));
        return Ok((InvoiceDescription::Hash(hash.try_into().map_err(wrong)?), memo));
    }
    if memo.len() > DESCRIPTION_BYTES_MAX {
        // LND's error text counts 5-bit groups.
        let groups = (memo.len() * 8).div_ceil(5);
        return Err(LndError::Refused(format!("data length too big to fit within 10 bits: {groups}")));
    }
    Ok((InvoiceDescription::Plain(memo), String::new()))
}

/// Validates the expiry. Returns 0, which selects the default, for zero and (like LND) for negative values.
fn expiry(seconds: i64) -> Result<u64, LndError> {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    if seconds > EXPIRY_S_MAX {
        let (requested, most) = (go_float(seconds), go_float(EXPIRY_S_MAX));
        let text = format!("expiry of {requested} seconds greater than max expiry of {most} seconds");
        return Err(LndError::Refused(text));
    }
    Ok(seconds)
}

/// Formats a large number as Go formats a float.
fn go_float(number: u64) -> String {
    let text = format!("{:e}", number as f64);
    match text.split_once('e') {
        Some((digits, exponent)) => format!("{digits}e+{exponent:0>2}"),
        None => text,
    }
}

/// Validates the final CLTV delta. 0 selects the default.
fn min_final_cltv(blocks: u64) -> Result<u32, LndError> {
    let (least, most) = (*MIN_FINAL_CLTV_RANGE.start(), *MIN_FINAL_CLTV_RANGE.end());
    match u16::try_from(blocks) {
        Ok(0) => Ok(0),
        Ok(blocks) if blocks < least => {
            Err(LndError::Refused(format!("CLTV delta of {blocks} must be greater than minimum of {least}")))
        }
        Ok(blocks) if blocks <= most => Ok(blocks.into()),
        _ => Err(LndError::Refused(format!("CLTV delta of {blocks} is too large, max accepted is: {most}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_text<T: std::fmt::Debug>(answer: Result<T, LndError>) -> String {
        answer.unwrap_err().to_string()
    }

    #[test]
    fn an_amount_expiry_or_cltv_delta_out_of_range_is_refused_with_lnds_error_text() {
        assert_eq!(amount(5, 0), Ok(Msat(5_000)));
        assert_eq!(amount(0, 5_001), Ok(Msat(5_001)));
        assert_eq!(amount(0, 0), Ok(Msat(0)));
        assert_eq!(error_text(amount(1, 1)), "sat and msat arguments are mutually exclusive");
        assert_eq!(error_text(amount(0, -1)), "amount cannot be negative");
        let most = BTC_MAX * SAT_PER_BTC;
        assert!(amount(most, 0).is_ok());
        let text = "invoice amount 100001 BTC is too large, max is 100000 BTC";
        assert_eq!(error_text(amount(most + SAT_PER_BTC, 0)), text);
        assert!(amount(i64::MAX, 0).is_err());
        assert_eq!(expiry(-5), Ok(0));
        let text = "expiry of 3.1536001e+07 seconds greater than max expiry of 3.1536e+07 seconds";
        assert_eq!(error_text(expiry(31_536_001)), text);
        assert_eq!(min_final_cltv(0), Ok(0));
        assert_eq!(error_text(min_final_cltv(23)), "CLTV delta of 23 must be greater than minimum of 24");
        assert_eq!(
            error_text(min_final_cltv(1 << 40)),
            "CLTV delta of 1099511627776 is too large, max accepted is: 1008"
        );
    }

    #[test]
    fn the_memo_is_the_invoice_description_unless_a_description_hash_is_given() {
        let (shown, kept) = description("tea".into(), &[]).unwrap();
        assert_eq!((shown, kept.as_str()), (InvoiceDescription::Plain("tea".into()), ""));
        let (shown, kept) = description("x".repeat(1_024), &[7; 32]).unwrap();
        assert_eq!((shown, kept.len()), (InvoiceDescription::Hash([7; 32]), 1_024));
        let text = "memo too large: 1025 bytes (maxsize=1024)";
        assert_eq!(error_text(description("x".repeat(1_025), &[])), text);
        assert_eq!(
            error_text(description(String::new(), &[1; 31])),
            "description hash is 31 bytes, must be 32"
        );
        let text = "data length too big to fit within 10 bits: 1024";
        assert_eq!(error_text(description("x".repeat(640), &[])), text);
    }
}
