//! `mux.v1.CertificateService`.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use futures::future::join_all;
use mux_proto::mux::raft::v1::RelayResponse;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::v1::certificate_service_server::CertificateService;
use mux_proto::mux::v1::{
    CertificateReport, EndpointClientCas, GetCertificatesRequest, GetCertificatesResponse,
    InstallCertificatesRequest, InstallCertificatesResponse,
};
use mux_raft::clock::{Clock as _, SystemClock};
use mux_raft::consensus::RelayHandler as _;
use mux_raft::types::ReplicaId;
use muxd_access::audit;
use muxd_front_node::EndpointTls;
use muxd_replica::link::Links;
use muxd_setup::certificates::CertificateInstaller;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

/// The time for another replica's response.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for a handshake with a front node, which must fit into [`RELAY_TIMEOUT`].
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The implementation of `mux.v1.CertificateService`.
pub(crate) struct CertificateApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl CertificateService for CertificateApi {
    async fn get_certificates(
        &self,
        request: Request<GetCertificatesRequest>,
    ) -> RpcResult<GetCertificatesResponse> {
        audit::describe(&request, |get| format!("replica {}", get.replica_id));
        let id = request.get_ref().replica_id;
        let response = pass_on(&self.0, id, Call::GetCertificates(request.into_inner())).await?;
        Ok(Response::new(response.certificates.unwrap_or_default()))
    }

    async fn install_certificates(
        &self,
        request: Request<InstallCertificatesRequest>,
    ) -> RpcResult<InstallCertificatesResponse> {
        audit::describe(&request, |install| format!("replica {}", install.replica_id));
        let id = request.get_ref().replica_id;
        pass_on(&self.0, id, Call::InstallCertificates(request.into_inner())).await?;
        Ok(Response::new(InstallCertificatesResponse {}))
    }
}

pub(super) async fn pass_on(context: &Context, id: ReplicaId, call: Call) -> Result<RelayResponse, Status> {
    let own = context.consensus.status().borrow().id;
    if id == 0 || id == own {
        return context.handle(own, call).await;
    }
    match timeout(RELAY_TIMEOUT, context.consensus.relay(id, call)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => Err(status),
        Ok(Err(status)) => {
            Err(Status::aborted(format!("unreachable from replica {own}: {}", status.message())))
        }
        Err(_) => Err(Status::aborted(format!("unreachable from replica {own}: no response in time"))),
    }
}

/// Returns this replica's signed report.
pub(super) async fn report(
    context: &Context,
    request: GetCertificatesRequest,
) -> Result<GetCertificatesResponse, ApiError> {
    let endpoints = if request.check_endpoints { check_endpoints(context).await } else { Vec::new() };
    let status = context.consensus.status().borrow().clone();
    let report = CertificateReport {
        replica_id: status.id,
        members: context.read_cluster(|state| {
            status.members.keys().map(|id| (*id, state.cluster.members.seat_of(*id))).collect()
        }),
        nonce: request.nonce,
        endpoints,
        accepts_api_key: true,
        // TLS checks dates against the system's clock.
        now_ms: SystemClock::new().wall_ms(),
        ..Default::default()
    };
    let installer = installer(context)?;
    result_of(spawn_blocking(move || installer.report(report))).await
}

async fn check_endpoints(context: &Context) -> Vec<EndpointClientCas> {
    let mut checks = Vec::new();
    for node in context.running_links.get().map(Links::front_nodes).unwrap_or_default() {
        for config in node.endpoints {
            let endpoint = format!("{} ({})", node.alias, config.address);
            checks.push(Box::pin(async move {
                match timeout(HANDSHAKE_TIMEOUT, EndpointTls::client_ca_names(config)).await {
                    Ok(Ok(names)) => EndpointClientCas { endpoint, is_reached: true, names },
                    Ok(Err(_)) | Err(_) => EndpointClientCas { endpoint, ..Default::default() },
                }
            }));
        }
    }
    join_all(checks).await
}

/// Carries out an order on this replica, even if the caller disconnects.
pub(super) async fn install(context: &Context, request: InstallCertificatesRequest) -> Result<(), ApiError> {
    let installer = installer(context)?;
    // The Raft log must have the former issuers to see that they were replaced.
    context.note_issuers().await;
    result_of(spawn_blocking(move || installer.install(&request))).await?;
    context.note_issuers().await;
    Ok(())
}

fn installer(context: &Context) -> Result<Arc<CertificateInstaller>, ApiError> {
    let starting = || ApiError::Unavailable("this replica is still starting".into());
    context.certificates.get().cloned().ok_or_else(starting)
}

async fn result_of<T>(work: JoinHandle<anyhow::Result<T>>) -> Result<T, ApiError> {
    let result = work.await.map_err(|error| ApiError::Internal(error.to_string()))?;
    result.map_err(|error| ApiError::Precondition(format!("{error:#}")))
}
