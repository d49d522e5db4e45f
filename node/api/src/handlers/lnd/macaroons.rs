//! The parts of LND's macaroon calls that read and write the replicated state. The remaining logic is in [`calls`].

use super::error::LndError;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use mux_proto::lnrpc;
use mux_raft::machine::applications::{ApplicationCommand, NewRootKey, PERMISSION_BYTES_MAX};
use mux_raft::machine::{Command, State};
use mux_raft::network::InboundConnectionInfo;
use mux_raft::types::ApplicationId;
use muxd_access::audit;
use muxd_access::macaroon::{AdmissionKeys, ApplicationCaller, CallerAddress, REVOCATION_LEASE, calls};
use muxd_replica::macaroon::{Bakery, Caller, Refusal, RootKeys};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Request, Response};

/// `lnrpc.Lightning/BakeMacaroon`: commits the root key id first, so that the returned macaroon can be revoked.
pub(super) async fn bake_macaroon(
    context: &Context,
    mut request: Request<lnrpc::BakeMacaroonRequest>,
) -> RpcResult<lnrpc::BakeMacaroonResponse> {
    let deadline = deadline(request.metadata());
    let baker = request.extensions().get::<ApplicationCaller>().copied();
    // The default key is the operator's, so an application's default is the key of the macaroon that it sent.
    if let Some(baker) = baker.filter(|_| request.get_ref().root_key_id == calls::DEFAULT_ROOT_KEY) {
        request.get_mut().root_key_id = baker.root_key;
    }
    audit::describe(&request, |bake| {
        let permissions = bake.permissions.iter().map(|one| format!(" {}:{}", one.entity, one.action));
        format!("root key {}:{}", bake.root_key_id, permissions.collect::<String>())
    });
    let revoked = Revoked::of(context, &request);
    let request = request.into_inner();
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    if context.read_cluster(|state| state.sending.budgets().contains_key(&request.root_key_id)) {
        let why = "this root key has a budget: bake its macaroons with `muxcli budget bake`";
        return Err(tonic::Status::permission_denied(why));
    }
    let (bakery, nonce) = (context.bakery()?, rand::random());
    let baked = match baker {
        None => calls::bake(&bakery, &request, &revoked, &nonce)?,
        Some(baker) => calls::bake_as(baker, &bakery, &request, &revoked, &nonce)?,
    };
    let owner = context.scope().application();
    if let Some(command) = context.read_cluster(|state| registration(state, owner, &request)) {
        context.submit(command, None, deadline).await.map_err(LndError::from)?;
    }
    // A rotation during this call has not revoked the new key, so the holder of the old one must not get the macaroon.
    if let Some(baker) = baker.filter(|baker| revoked.is_revoked(baker.root_key)) {
        return Err(LndError::Refused(Refusal::Revoked(baker.root_key).to_string()).into());
    }
    Ok(Response::new(lnrpc::BakeMacaroonResponse { macaroon: hex::encode(baked.to_bytes()) }))
}

/// Returns the command that registers a root key and notes its permissions, unless the state has both.
fn registration(
    state: &State,
    application: Option<ApplicationId>,
    bake: &lnrpc::BakeMacaroonRequest,
) -> Option<Command> {
    let id = bake.root_key_id;
    let mut permissions: BTreeSet<String> =
        bake.permissions.iter().map(|one| format!("{}:{}", one.entity, one.action)).collect();
    if permissions.iter().map(String::len).sum::<usize>() > PERMISSION_BYTES_MAX {
        permissions = BTreeSet::from([format!("({} permissions)", permissions.len())]);
    }
    let note = state.applications.root_key_note(id);
    if note.is_some_and(|note| note.application == application && permissions.is_subset(&note.permissions)) {
        return None;
    }
    let key = NewRootKey { id, application, permissions, ..NewRootKey::default() };
    Some(Command::Application(Box::new(ApplicationCommand::PutRootKey(key))))
}

pub(super) async fn list_macaroon_ids(
    context: &Context,
    request: Request<lnrpc::ListMacaroonIDsRequest>,
) -> RpcResult<lnrpc::ListMacaroonIDsResponse> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    Ok(Response::new(calls::list_ids(logged(context), &Revoked::in_scope(context, &request))))
}

pub(super) async fn delete_macaroon_id(
    context: &Context,
    request: Request<lnrpc::DeleteMacaroonIdRequest>,
) -> RpcResult<lnrpc::DeleteMacaroonIdResponse> {
    let deadline = deadline(request.metadata());
    audit::describe(&request, |delete| format!("root key {}", delete.root_key_id));
    let revoked = Revoked::in_scope(context, &request);
    let request = request.into_inner();
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let deleted = calls::delete_id(&request, logged(context), &revoked)?;
    let command = Command::SetRootKey { id: request.root_key_id, revoked: true };
    match context.submit(command, None, deadline).await {
        // An application named a key that is not its own. LND reports no error for an unknown key.
        Ok(_) | Err(ApiError::NotFound(_)) => {}
        Err(error) => return Err(LndError::from(error).into()),
    }
    // Wait until every replica's cached read barrier from before the revocation has expired, so that none still accepts
    // the macaroon.
    tokio::time::sleep(REVOCATION_LEASE).await;
    Ok(Response::new(lnrpc::DeleteMacaroonIdResponse { deleted }))
}

pub(super) async fn check_macaroon_permissions(
    context: &Context,
    request: Request<lnrpc::CheckMacPermRequest>,
) -> RpcResult<lnrpc::CheckMacPermResponse> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let passed_on = request.extensions().get::<CallerAddress>().map(|caller| caller.0);
    let connection = request.extensions().get::<TlsConnectInfo<InboundConnectionInfo>>();
    let connected = connection.and_then(|connection| connection.get_ref().address).map(|at| at.ip());
    let caller = Caller { address: passed_on.or(connected), now_ms: context.wiring.clock.wall_ms() };
    let bakery = Bakery::for_macaroon(&context.valid_keys()?, &request.get_ref().macaroon);
    let (application, revoked) = (context.own_application(), Revoked::in_scope(context, &request));
    calls::check_permissions(application.as_ref(), &bakery, request.get_ref(), &caller, &revoked)
        .map(Response::new)
}

fn logged(context: &Context) -> Vec<u64> {
    context.read_cluster(|state| state.applications.root_keys().keys().copied().collect())
}

/// The revocations in the Raft log and, if the API authenticates its callers, those in the configuration.
struct Revoked<'a> {
    context: &'a Context,
    admission: Option<Arc<dyn RootKeys>>,
    owner: Option<ApplicationId>,
}

impl<'a> Revoked<'a> {
    fn of<T>(context: &'a Context, request: &Request<T>) -> Self {
        Self {
            context,
            admission: request.extensions().get().map(|AdmissionKeys(keys)| Arc::clone(keys)),
            owner: None,
        }
    }

    /// For an application, also treats every key that is not its own as revoked.
    fn in_scope<T>(context: &'a Context, request: &Request<T>) -> Self {
        Self { owner: context.scope().application(), ..Self::of(context, request) }
    }
}

impl RootKeys for Revoked<'_> {
    fn is_revoked(&self, id: u64) -> bool {
        let is_in_log = self.context.read_cluster(|state| match self.owner {
            Some(owner) => !state.applications.is_application_key(owner, id),
            None => state.applications.root_keys().get(&id).is_some_and(|key| key.revoked),
        });
        is_in_log || self.admission.as_ref().is_some_and(|keys| keys.is_revoked(id))
    }

    fn is_admin_token_revoked(&self) -> bool {
        self.admission.as_ref().is_some_and(|keys| keys.is_admin_token_revoked())
    }
}
