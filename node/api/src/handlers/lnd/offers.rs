//! LND's calls about BOLT 12 offers, served with the cluster's offers.

use super::error::LndError;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::offers::{create, registry};
use crate::handlers::shared::view::bytes;
use mux_proto::invoicesrpc::{
    CreateOfferRequest, CreateOfferResponse, DecodeOfferResponse, ListOffersRequest, ListOffersResponse,
    Offer,
};
use mux_proto::mux::v1;
use mux_raft::machine::State;
use mux_raft::machine::applications::offers::StoredOffer;
use muxd_access::audit;
use muxd_offers::offer;
use tonic::{Request, Response, Status};

/// LND's default for `num_max_offers`.
const PAGE_DEFAULT: usize = 100;

pub(super) async fn create_offer(
    context: &Context,
    request: Request<CreateOfferRequest>,
) -> RpcResult<CreateOfferResponse> {
    audit::describe(&request, |new| format!("{} msat", new.amount_msat));
    let (new, deadline) = (request.get_ref(), deadline(request.metadata()));
    let expires_at_ms = Some(new.absolute_expiry.saturating_mul(1_000)).filter(|at_ms| *at_ms > 0);
    if new.blinded_path_config.is_some() {
        return Err(Status::invalid_argument(
            "blinded_path_config is not supported, because an offer's paths lead through the front nodes: leave it \
             out, or choose them with `muxcli offer add --front-node`",
        ));
    }
    if new.amount_msat > 0 && new.description.is_empty() {
        return Err(Status::invalid_argument("an offer with an amount requires a description"));
    }
    if expires_at_ms.is_some_and(|at_ms| at_ms <= context.read_cluster(State::date_ms)) {
        return Err(Status::invalid_argument("absolute expiry is not in the future"));
    }
    let own = create::with_header_key(request.map(|new| v1::CreateOfferRequest {
        quantity_max: match new.quantity_max {
            // 0 means no limit. No payment can be for more items than this.
            Some(0) => offer::AMOUNT_MSAT_MAX / new.amount_msat.max(1),
            most => most.unwrap_or(0),
        },
        amount_msat: new.amount_msat,
        description: new.description,
        ..Default::default()
    }))?;
    let created =
        Box::pin(create::create(context, own, expires_at_ms, deadline)).await.map_err(LndError::from)?;
    let created = created.offer.unwrap_or_default();
    Ok(Response::new(CreateOfferResponse { offer: created.offer, offer_hash: created.id }))
}

pub(super) fn decode_offer(context: &Context, text: &str) -> RpcResult<DecodeOfferResponse> {
    let decoded = offer::decode_like_lnd(text, context.config.network, context.wiring.clock.wall_ms());
    decoded.map(Response::new).map_err(|error| Status::invalid_argument(format!("decode offer: {error}")))
}

pub(super) async fn list_offers(
    context: &Context,
    request: ListOffersRequest,
) -> RpcResult<ListOffersResponse> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let count = if request.num_max_offers == 0 { PAGE_DEFAULT } else { request.num_max_offers as usize };
    let is_listed =
        |one: &&StoredOffer| one.number > request.index_offset && context.scope().includes(one.record.owner);
    let page: Vec<_> = context
        .read_cluster(|state| state.applications.offers().filter(is_listed).take(count).cloned().collect());
    let describe = |one: &StoredOffer| Offer {
        index: one.number,
        offer: offer::text(&one.record.encoded),
        offer_hash: bytes(&one.record.id.0),
        disabled: one.is_disabled,
        creation_date: (one.created_at_ms / 1_000).cast_signed(),
    };
    let last_index_offset = page.last().map_or(0, |last| last.number);
    Ok(Response::new(ListOffersResponse { offers: page.iter().map(describe).collect(), last_index_offset }))
}

/// Serves `DisableOffer` and `EnableOffer`. The request is the offer's hash.
pub(super) async fn set_disabled<T: Default>(
    context: &Context,
    request: Request<bytes::Bytes>,
    is_disabled: bool,
) -> RpcResult<T> {
    if request.get_ref().len() != 32 {
        return Err(LndError::Invalid("offer_hash must be 32 bytes".into()).into());
    }
    let reference = registry::Reference::parse(&hex::encode(request.get_ref()))?;
    audit::describe(&request, |_| format!("offer {}", reference.id_prefix));
    let deadline = deadline(request.metadata());
    let changed = if is_disabled {
        Box::pin(registry::disable(context, &reference, deadline)).await
    } else {
        Box::pin(registry::enable(context, &reference, deadline)).await
    };
    match changed {
        Ok(_) => Ok(Response::new(T::default())),
        Err(ApiError::NotFound(_)) => Err(Status::not_found("offer not found")),
        Err(error) => Err(error.into()),
    }
}
