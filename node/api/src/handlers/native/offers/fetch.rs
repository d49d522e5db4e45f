//! `FetchInvoice`: gets an invoice for an offer.

use crate::handlers::shared::context::{Context, FETCHES_MAX, deadline, record_payment_hash};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::view::bytes;
use mux_proto::mux::v1::{FetchInvoiceRequest, FetchInvoiceResponse};
use mux_raft::types::Msat;
use muxd_access::macaroon::PaymentCaller;
use muxd_lightning::wrapper::wrap;
use muxd_offers::fetch::Fetch;
use muxd_offers::offer::{self, ParsedOffer};
use muxd_replica::offers::FetchFailure;
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status};

const TIMEOUT_S_DEFAULT: u32 = 30;
const TIMEOUT_S_MAX: u32 = 120;

/// The concurrent fetches that an application gets even while others use all of the replica's.
const FETCHES_GUARANTEED: usize = 2;

const NO_BUDGET: &str = "this macaroon has no budget for outgoing payments, so it may not fetch invoices: see \
                         `muxcli budget add`, or `muxcli app set` for an application";
const OWN_OFFER: &str = "this is one of the cluster's own offers: pay it from another wallet, or turn the setting \
                         internal_payments on with `muxcli settings --internal-payments true`";

pub(super) async fn fetch(
    context: &Context,
    request: Request<FetchInvoiceRequest>,
) -> Result<FetchInvoiceResponse, Status> {
    let spending_key = PaymentCaller::of(&request).spending_key;
    if spending_key.is_none() {
        return Err(Status::permission_denied(NO_BUDGET));
    }
    let deadline = fetch_deadline(&request)?;
    let offer =
        offer::parse(&request.get_ref().offer).map_err(|error| ApiError::Invalid(error.to_string()))?;
    let _turn = take_turn(context, spending_key, deadline).await?;
    Ok(from_offer(context, &offer, request.get_ref(), deadline).await?)
}

/// Waits for a caller's turn to fetch an invoice, which lasts until the result is dropped.
pub(in crate::handlers::native) async fn take_turn(
    context: &Context,
    spending_key: Option<u64>,
    deadline: Instant,
) -> Result<[Option<SemaphorePermit<'_>>; 2], ApiError> {
    let (own, any) = (context.own_fetches.try_acquire().ok(), context.all_fetches.try_acquire().ok());
    let is_guaranteed = FETCHES_MAX - context.own_fetches.available_permits() <= FETCHES_GUARANTEED;
    let quota = context.sender.quota(context.scope(), spending_key);
    if own.is_none()
        || (any.is_none() && !is_guaranteed)
        || timeout_at(deadline, quota.pace_fetch()).await.is_err()
    {
        let why = format!(
            "this replica is fetching too many invoices: try again, with at most {FETCHES_MAX} calls at once"
        );
        return Err(ApiError::TooMany(why));
    }
    Ok([own, any])
}

pub(in crate::handlers::native) async fn from_offer(
    context: &Context,
    offer: &ParsedOffer,
    request: &FetchInvoiceRequest,
    deadline: Instant,
) -> Result<FetchInvoiceResponse, ApiError> {
    let fetch = prepare(context, offer, request)?;
    let messenger =
        context.offers.get().ok_or_else(|| api_error(FetchFailure::NoFrontNode(String::new())))?;
    let fetched = if is_own(context, offer) {
        Box::pin(messenger.fetch_own(&fetch)).await
    } else {
        messenger.fetch(fetch, deadline).await
    };
    let (invoice, blinded) = fetched.map_err(api_error)?;
    record_payment_hash(&invoice.hash);
    let wrapper = wrap(&blinded, context.config.network, &invoice.description, &mut rand::rng());
    let note = &request.payer_note;
    Ok(FetchInvoiceResponse {
        hash: bytes(&invoice.hash.0),
        payment_request: wrapper.map_err(|error| ApiError::Precondition(error.explain(note)))?,
        invoice: invoice.invoice,
        amount_msat: invoice.amount_msat.0,
        description: invoice.description,
        issuer: invoice.issuer,
        expires_at_ms: invoice.expires_at_ms,
        node_id: bytes(&invoice.node_id.serialize()),
    })
}

fn fetch_deadline(request: &Request<FetchInvoiceRequest>) -> Result<Instant, ApiError> {
    let seconds = match request.get_ref().timeout_seconds {
        0 => TIMEOUT_S_DEFAULT,
        seconds @ 1..=TIMEOUT_S_MAX => seconds,
        _ => return Err(ApiError::Invalid(format!("timeout_seconds: use at most {TIMEOUT_S_MAX}"))),
    };
    let (own, metadata) = (Instant::now() + Duration::from_secs(seconds.into()), request.metadata());
    Ok(if metadata.contains_key("grpc-timeout") { own.min(deadline(metadata)) } else { own })
}

fn is_own(context: &Context, offer: &ParsedOffer) -> bool {
    offer.issuer_id() == Some(*context.keys.node_public())
}

fn prepare(context: &Context, offer: &ParsedOffer, request: &FetchInvoiceRequest) -> Result<Fetch, ApiError> {
    if is_own(context, offer) && !context.read_cluster(|state| state.receiving.pays_internally()) {
        return Err(ApiError::Precondition(OWN_OFFER.into()));
    }
    let given = |value: u64| (value > 0).then_some(value);
    let (amount, quantity) = (given(request.amount_msat).map(Msat), given(request.quantity));
    let (network, now_ms) = (context.config.network, context.wiring.clock.wall_ms());
    Fetch::new(offer, network, amount, quantity, &request.payer_note, now_ms, &mut rand::rng())
        .map_err(|error| ApiError::Invalid(error.to_string()))
}

fn api_error(failure: FetchFailure) -> ApiError {
    match failure {
        FetchFailure::NoFrontNode(_) | FetchFailure::Refused(_) => {
            ApiError::Precondition(failure.to_string())
        }
        FetchFailure::Unreachable(_) | FetchFailure::Silent | FetchFailure::Stopped => {
            ApiError::Unavailable(failure.to_string())
        }
    }
}
