//! `mux.v1.CredentialKeyService`.

use super::certificates::pass_on;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::view::bytes;
use futures::future::join_all;
use mux_proto::mux::raft::v1::ReportRequest;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::v1::credential_key_service_server::CredentialKeyService;
use mux_proto::mux::v1::{
    CredentialKeyStatus, GetCredentialKeyRequest, ReplicaCredentialKey, SetCredentialKeyRequest,
};
use mux_raft::machine::cluster::credential_key::KeyPhase;
use mux_raft::machine::cluster::definition::DefinitionCommand;
use mux_raft::types::ReplicaId;
use muxd_access::audit;
use muxd_access::macaroon::{REVOCATION_LEASE, ROTATION_LEASE, credential_key_of};
use muxd_replica::credentials::KeyFile;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

/// The time for which a report waits for the key files, whose mount can hang.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// The implementation of `mux.v1.CredentialKeyService`.
pub(crate) struct CredentialKeyApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl CredentialKeyService for CredentialKeyApi {
    async fn get_credential_key(
        &self,
        _: Request<GetCredentialKeyRequest>,
    ) -> RpcResult<CredentialKeyStatus> {
        Ok(status(logged_phase(&self.0).await?, Vec::new()))
    }

    async fn set_credential_key(
        &self,
        request: Request<SetCredentialKeyRequest>,
    ) -> RpcResult<CredentialKeyStatus> {
        audit::describe(&request, |set| format!("credential key {}, overlaps {}", set.number, set.overlaps));
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let caller = credential_key_of(request.extensions());
        let SetCredentialKeyRequest { number, fingerprint, overlaps, force } = request.into_inner();
        if caller.is_some_and(|caller| caller != number) {
            return Err(Status::permission_denied(format!(
                "this call needs a macaroon of credential key {number}"
            )));
        }
        let logged = logged_phase(context).await?;
        let has_key =
            |file: &KeyFile| file.phase().number == number && file.phase().fingerprint[..] == fingerprint[..];
        let lacks_key = || ApiError::Unavailable(format!("this replica lacks credential key {number}"));
        let file = context.keyring.newest_file().filter(has_key).ok_or_else(lacks_key)?;
        let wanted = KeyPhase { overlaps, ..file.phase() };
        let replicas = Box::pin(reports(context, wanted)).await;
        if logged.rank() < wanted.rank() {
            check_holders(context, &replicas, !overlaps && !force)?;
        }
        if logged.overlaps || logged.rank() < wanted.rank() {
            Box::pin(advance(context, &file, overlaps, deadline)).await?;
        }
        if !overlaps {
            // After its lease, no replica writes for an old credential. A replica without the key has the longer lease.
            let is_forced = force && replicas.iter().any(|one| !one.error.is_empty());
            sleep(if is_forced { ROTATION_LEASE } else { REVOCATION_LEASE }).await;
        }
        Ok(status(context.read_cluster(|state| state.cluster.credential_key()), replicas))
    }
}

fn status(phase: KeyPhase, replicas: Vec<ReplicaCredentialKey>) -> Response<CredentialKeyStatus> {
    let KeyPhase { number, fingerprint, overlaps } = phase;
    Response::new(CredentialKeyStatus { number, fingerprint: bytes(&fingerprint), overlaps, replicas })
}

/// Waits for a read barrier.
async fn logged_phase(context: &Context) -> Result<KeyPhase, ApiError> {
    context.consensus.read_barrier().await?;
    Ok(context.read_cluster(|state| state.cluster.credential_key()))
}

/// Asks every member whether it has the key on its disk.
async fn reports(context: &Context, wanted: KeyPhase) -> Vec<ReplicaCredentialKey> {
    let members: Vec<ReplicaId> = context.consensus.status().borrow().members.keys().copied().collect();
    let ask = |replica_id: ReplicaId| async move {
        let call = Call::Report(ReportRequest { credential_key: true, ..Default::default() });
        let (report, error) = match pass_on(context, replica_id, call).await {
            Ok(response) => {
                let report = response.credential_key.unwrap_or_default();
                let error =
                    if report.fingerprint[..] == wanted.fingerprint[..] { "" } else { "it lacks the key" };
                (report, error.to_owned())
            }
            Err(status) => (ReplicaCredentialKey::default(), status.message().to_owned()),
        };
        ReplicaCredentialKey { replica_id, error, ..report }
    };
    join_all(members.into_iter().map(ask)).await
}

/// Returns this replica's report.
pub(super) async fn report(context: &Context) -> ReplicaCredentialKey {
    let keyring = Arc::clone(&context.keyring);
    // The periodic reload logs an unusable file.
    let _ = timeout(RELOAD_TIMEOUT, spawn_blocking(move || keyring.reload())).await;
    let fingerprint = context.keyring.newest_file().map(|file| bytes(&file.phase().fingerprint));
    let (fingerprint, old_credentials) = (fingerprint.unwrap_or_default(), context.old_credentials());
    ReplicaCredentialKey { fingerprint, old_credentials, ..Default::default() }
}

/// Checks that a majority of the voters has the key. A member without it serves reads to the old credentials until it
/// has caught up, so the end of the overlap `needs_all`.
fn check_holders(
    context: &Context,
    replicas: &[ReplicaCredentialKey],
    needs_all: bool,
) -> Result<(), ApiError> {
    let members = context.consensus.status().borrow().members.clone();
    let has_key = |id: ReplicaId| replicas.iter().any(|one| one.replica_id == id && one.error.is_empty());
    let voters: Vec<ReplicaId> =
        members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id).collect();
    let lacking = replicas.iter().filter(|one| !one.error.is_empty());
    let lacking: Vec<String> =
        lacking.map(|one| format!("replica {}: {}", one.replica_id, one.error)).collect();
    let why = if voters.iter().filter(|id| has_key(**id)).count() <= voters.len() / 2 {
        "a majority of the voters must have the key"
    } else if needs_all && !lacking.is_empty() {
        "the overlap ends only when every member has the key: repair or remove the others, or pass --force"
    } else {
        return Ok(());
    };
    Err(ApiError::Precondition(format!("{why} ({})", lacking.join("; "))))
}

/// Puts the key in force, signs the definition's records with it, and only then ends the overlap.
async fn advance(
    context: &Context,
    file: &KeyFile,
    overlaps: bool,
    deadline: Instant,
) -> Result<(), ApiError> {
    let set = |overlaps| DefinitionCommand::SetCredentialKey(KeyPhase { overlaps, ..file.phase() });
    context.submit(set(true).into(), None, deadline).await?;
    let key = file.keys(&context.keys).definition().clone();
    for command in context.read_cluster(|state| context.definition.sign_again(state, &key)) {
        context.submit(command.into(), fresh_request(), deadline).await?;
    }
    if !overlaps {
        context.submit(set(false).into(), None, deadline).await?;
    }
    tracing::info!(number = file.phase().number, overlaps, "the credential key is in force");
    Ok(())
}
