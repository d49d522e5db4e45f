//! `mux.v1.RecoveryService`, and what a suspended cluster refuses.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::recovery_service_server::RecoveryService;
use mux_proto::mux::v1::{
    ConfirmRecoveryFileRequest, ConfirmRecoveryFileResponse, ResumeClusterRequest, ResumeClusterResponse,
};
use mux_raft::machine::Command;
use mux_raft::machine::restore::{RecoveryCommand, TlsIssuers};
use mux_raft::suspension::AWAITS_PROXIES;
use muxd_access::rpc;
use std::sync::Arc;
use tokio::time::timeout_at;
use tonic::{Request, Response, Status};

/// More replicas than a recovery file can usefully have.
const REPLICAS_MAX: usize = 64;

/// The implementation of `mux.v1.RecoveryService`.
#[derive(Clone)]
pub(crate) struct RecoveryApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl RecoveryService for RecoveryApi {
    async fn resume_cluster(
        &self,
        request: Request<ResumeClusterRequest>,
    ) -> RpcResult<ResumeClusterResponse> {
        let suspension = self.0.consensus.state().suspension();
        if !suspension.awaits_proxies() {
            return Ok(Response::new(ResumeClusterResponse::default()));
        }
        let former_reason = suspension.mark().map_or_else(|| AWAITS_PROXIES.into(), |mark| mark.reason);
        suspension.lift();
        let mut changes = suspension.subscribe();
        let decided = changes.wait_for(|state| !state.is_comparing());
        if timeout_at(deadline(request.metadata()), decided).await.is_err() {
            let why = "the suspension is lifted, but the cluster does not serve yet: start a majority of the replicas, and \
                       check `muxcli status`";
            return Err(ApiError::Precondition(why.into()).into());
        }
        match suspension.mark() {
            Some(mark) => Err(ApiError::Precondition(format!(
                "the cluster is suspended again, because {}",
                mark.reason
            ))
            .into()),
            None => Ok(Response::new(ResumeClusterResponse { former_reason })),
        }
    }

    async fn confirm_recovery_file(
        &self,
        request: Request<ConfirmRecoveryFileRequest>,
    ) -> RpcResult<ConfirmRecoveryFileResponse> {
        let (context, given) = (&self.0, &request.get_ref().issuers);
        let parse = |bytes: &[u8]| match bytes.as_chunks() {
            ([raft, api], []) => Some(TlsIssuers([*raft, *api])),
            _ => None,
        };
        let replicas = given.iter().map(|bytes| parse(bytes)).collect::<Option<Vec<_>>>();
        let replicas = replicas.filter(|all| all.len() <= REPLICAS_MAX).ok_or_else(|| {
            Status::invalid_argument(format!("issuers must have at most {REPLICAS_MAX} elements of 16 bytes"))
        })?;
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let (is_current, command) = context.read_cluster(|state| {
            let has_key = request
                .get_ref()
                .credential_key
                .is_none_or(|key| key >= state.cluster.credential_key().number);
            let is_current = has_key && state.restore.has_current_issuers(&replicas);
            let command =
                state.unless_changed(Command::Recovery(RecoveryCommand::NoteRecoveryFile(replicas)));
            (is_current, (is_current && state.restore.is_recovery_file_outdated()).then_some(command))
        });
        if let Some(command) = command {
            context.submit(command, None, deadline(request.metadata())).await?;
        }
        Ok(Response::new(ConfirmRecoveryFileResponse { is_current }))
    }
}

/// Refuses every call about invoices while the cluster is suspended, even one that needs no quorum.
pub(crate) fn refuse_if_suspended(context: &Context, path: &str) -> Option<Status> {
    let mark = context.consensus.state().suspension().mark()?;
    rpc::find(path)?.is_about_invoices().then(|| ApiError::Unavailable(mark.reason).into())
}

impl Context {
    /// Records in the Raft log which CAs have issued this replica's certificates, unless it knows them.
    pub async fn note_issuers(&self) {
        let Some(issuers) = self.certificates.get().map(|installer| installer.issuers()) else { return };
        let is_due =
            self.read_cluster(|state| state.takes_new_work() && !state.restore.knows_issuers(issuers));
        if is_due && self.consensus.status().borrow().quorum {
            // The caller repeats this periodically.
            let _ =
                self.consensus.propose(Command::Recovery(RecoveryCommand::NoteIssuers(issuers)), None).await;
        }
    }
}
