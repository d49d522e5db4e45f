//! `mux.v1.OfferService`.

mod dependents;
pub(super) mod fetch;

pub(super) use dependents::Dependents;

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::offers::{create, registry};
use mux_proto::mux::v1::offer_service_server::OfferService;
use mux_proto::mux::v1::*;
use muxd_access::audit;
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of `mux.v1.OfferService`.
pub(crate) struct OfferApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl OfferService for OfferApi {
    async fn create_offer(&self, request: Request<CreateOfferRequest>) -> RpcResult<CreateOfferResponse> {
        audit::describe(&request, |new| {
            format!("{} msat, application {:?}", new.amount_msat, new.application)
        });
        let deadline = deadline(request.metadata());
        let request = create::with_header_key(request)?;
        Ok(Response::new(Box::pin(create::create(&self.0, request, None, deadline)).await?))
    }

    async fn list_offers(&self, request: Request<ListOffersRequest>) -> RpcResult<ListOffersResponse> {
        let deadline = deadline(request.metadata());
        Ok(Response::new(registry::list(&self.0, request.get_ref(), deadline).await?))
    }

    async fn disable_offer(&self, request: Request<DisableOfferRequest>) -> RpcResult<DisableOfferResponse> {
        let reference = registry::Reference::parse(&request.get_ref().offer)?;
        audit::describe(&request, |_| format!("offer {}", reference.id_prefix));
        let offer = Box::pin(registry::disable(&self.0, &reference, deadline(request.metadata()))).await?;
        Ok(Response::new(DisableOfferResponse { offer: Some(offer) }))
    }

    async fn enable_offer(&self, request: Request<EnableOfferRequest>) -> RpcResult<EnableOfferResponse> {
        let reference = registry::Reference::parse(&request.get_ref().offer)?;
        audit::describe(&request, |_| format!("offer {}", reference.id_prefix));
        let offer = Box::pin(registry::enable(&self.0, &reference, deadline(request.metadata()))).await?;
        Ok(Response::new(EnableOfferResponse { offer: Some(offer) }))
    }

    async fn check_offer_paths(
        &self,
        request: Request<CheckOfferPathsRequest>,
    ) -> RpcResult<CheckOfferPathsResponse> {
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let (nodes, active): (Vec<_>, _) = context.read_cluster(|state| {
            let active = state.applications.offers().filter(|offer| offer.is_active(state.date_ms())).count();
            (state.cluster.front_nodes().map(|front| front.node).collect(), active)
        });
        context.check_offer_paths(nodes.clone(), deadline).await;
        let mut paths: Vec<_> = nodes.iter().map(|node| context.offer_path(node)).collect();
        paths.sort_by(|one, other| one.alias.cmp(&other.alias));
        Ok(Response::new(CheckOfferPathsResponse { paths, active_offers: active as u64 }))
    }

    async fn fetch_invoice(&self, request: Request<FetchInvoiceRequest>) -> RpcResult<FetchInvoiceResponse> {
        Box::pin(fetch::fetch(&self.0, request)).await.map(Response::new)
    }
}
