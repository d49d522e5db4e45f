//! Serves `DecisionService`.

use crate::access::MacaroonCache;
use crate::slot::{InterceptorSlotHandle, InterceptorSlotStatus, is_settle};
use axum::Router;
use http::HeaderMap;
use mux_proto::mux::proxy::v1::decision_service_server::{
    DecisionService, DecisionServiceServer, SERVICE_NAME,
};
use mux_proto::mux::proxy::v1::{HandOverRequest, HandOverResponse};
use muxd_common::task;
use muxd_front_node::{Generation, is_refusal};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The number of different calls that wait for the node. Replicas repeat theirs, so the oldest can go.
const WAITING_MAX: usize = 16;

/// Returns the routes for the cluster's listener of a proxy with a journal.
pub(crate) fn routes(slot: InterceptorSlotHandle) -> Router {
    let api = Arc::new(DecisionApi { slot, macaroons: MacaroonCache::default(), waiting: Mutex::default() });
    task::spawn(Arc::clone(&api).take_waiting());
    Router::new().route_service(&format!("/{SERVICE_NAME}/{{*method}}"), DecisionServiceServer::from_arc(api))
}

struct DecisionApi {
    slot: InterceptorSlotHandle,
    macaroons: MacaroonCache,
    /// The calls whose macaroon cannot be checked yet, because the node is down or a standby.
    waiting: Mutex<VecDeque<(HeaderMap, HandOverRequest)>>,
}

impl DecisionApi {
    async fn take(&self, headers: HeaderMap, request: HandOverRequest) -> Result<HandOverResponse, Status> {
        let checked = async { self.macaroons.check(&self.slot.lnd()?, &headers).await }.await;
        match checked {
            Ok(()) => self.slot.hand_over(Generation::of_caller(&headers), request).await,
            Err(status) => {
                if !is_refusal(&status) {
                    self.wait(headers, request);
                }
                Err(status)
            }
        }
    }

    fn wait(&self, headers: HeaderMap, mut request: HandOverRequest) {
        request.decisions.retain(|one| one.decision.as_ref().is_some_and(is_settle) && one.receipt.is_some());
        request.decisions.shrink_to_fit();
        let decisions = |request: &HandOverRequest| {
            Vec::from_iter(request.decisions.iter().map(|one| one.decision.clone()))
        };
        let mut waiting = self.waiting.lock();
        waiting.retain(|(known, earlier)| {
            known.get("macaroon") != headers.get("macaroon") || decisions(earlier) != decisions(&request)
        });
        waiting.push_front((headers, request));
        waiting.truncate(WAITING_MAX);
    }

    /// Returns when the proxy stops.
    async fn take_waiting(self: Arc<Self>) {
        let mut status = self.slot.slot_status();
        while status.changed().await.is_ok() {
            if *status.borrow_and_update() == InterceptorSlotStatus::Held {
                let calls = std::mem::take(&mut *self.waiting.lock());
                for (headers, request) in calls {
                    if let Err(error) = self.take(headers, request).await {
                        tracing::warn!(%error, "cannot take decisions that arrived while the node was down");
                    }
                }
            }
        }
    }
}

#[tonic::async_trait]
impl DecisionService for DecisionApi {
    async fn hand_over(
        &self,
        request: Request<HandOverRequest>,
    ) -> Result<Response<HandOverResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        self.take(metadata.into_headers(), request).await.map(Response::new)
    }
}
