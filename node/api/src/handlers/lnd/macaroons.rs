//! The parts of LND's macaroon calls that read and write the replicated state. The remaining logic is in [`calls`].

use super::error::LndError;
use crate::handlers::RpcResult;
use crate::handlers::context::{Context, deadline};
use crate::handlers::error::ApiError;
use mux_proto::lndapi::lnrpc;
use mux_raft::machine::Command;
use mux_raft::network::InboundConnectionInfo;
use muxd_replica::audit;
use muxd_replica::macaroon::{
    AdmissionKeys, Bakery, Caller, CallerAddress, REVOCATION_LEASE, RootKeys, calls,
};
use std::sync::Arc;
use tokio::time::Instant;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Request, Response};

/// `lnrpc.Lightning/BakeMacaroon`: commits the root key id first, so that the returned macaroon can be revoked.
pub(super) async fn bake_macaroon(
    context: &Context,
    request: Request<lnrpc::BakeMacaroonRequest>,
) -> RpcResult<lnrpc::BakeMacaroonResponse> {
    let deadline = deadline(request.metadata());
    audit::describe(&request, |bake| {
        let permissions = bake.permissions.iter().map(|one| format!(" {}:{}", one.entity, one.action));
        format!("root key {}:{}", bake.root_key_id, permissions.collect::<String>())
    });
    let revoked = Revoked::of(context, &request);
    let request = request.into_inner();
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    if context.read(|state| state.budgets().contains_key(&request.root_key_id)) {
        let why = "this root key has a budget: bake its macaroons with `muxcli budget bake`";
        return Err(tonic::Status::permission_denied(why));
    }
    let bakery = Bakery::new(&context.keys);
    let baked = calls::bake(&bakery, &request, &revoked, &rand::random())?;
    let id = request.root_key_id;
    if id != calls::DEFAULT_ROOT_KEY && !context.read(|state| state.root_keys().contains_key(&id)) {
        set_root_key(context, id, false, deadline).await?;
    }
    Ok(Response::new(lnrpc::BakeMacaroonResponse { macaroon: hex::encode(baked.to_bytes()) }))
}

pub(super) async fn list_macaroon_ids(
    context: &Context,
    request: Request<lnrpc::ListMacaroonIDsRequest>,
) -> RpcResult<lnrpc::ListMacaroonIDsResponse> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    Ok(Response::new(calls::list_ids(logged(context), &Revoked::of(context, &request))))
}

pub(super) async fn delete_macaroon_id(
    context: &Context,
    request: Request<lnrpc::DeleteMacaroonIdRequest>,
) -> RpcResult<lnrpc::DeleteMacaroonIdResponse> {
    let deadline = deadline(request.metadata());
    audit::describe(&request, |delete| format!("root key {}", delete.root_key_id));
    let revoked = Revoked::of(context, &request);
    let request = request.into_inner();
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let deleted = calls::delete_id(&request, logged(context), &revoked)?;
    set_root_key(context, request.root_key_id, true, deadline).await?;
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
    let bakery = Bakery::new(&context.keys);
    calls::check_permissions(&bakery, request.get_ref(), &caller, &Revoked::of(context, &request))
        .map(Response::new)
}

async fn set_root_key(context: &Context, id: u64, revoked: bool, deadline: Instant) -> Result<(), LndError> {
    context.submit(Command::SetRootKey { id, revoked }, None, deadline).await?;
    Ok(())
}

fn logged(context: &Context) -> Vec<u64> {
    context.read(|state| state.root_keys().keys().copied().collect())
}

/// The revocations in the Raft log and, if the API authenticates its callers, those in the configuration.
struct Revoked<'a> {
    context: &'a Context,
    admission: Option<Arc<dyn RootKeys>>,
}

impl<'a> Revoked<'a> {
    fn of<T>(context: &'a Context, request: &Request<T>) -> Self {
        Self { context, admission: request.extensions().get().map(|AdmissionKeys(keys)| Arc::clone(keys)) }
    }
}

impl RootKeys for Revoked<'_> {
    fn is_revoked(&self, id: u64) -> bool {
        self.context.read(|state| state.root_keys().get(&id).is_some_and(|key| key.revoked))
            || self.admission.as_ref().is_some_and(|keys| keys.is_revoked(id))
    }

    fn is_admin_token_revoked(&self) -> bool {
        self.admission.as_ref().is_some_and(|keys| keys.is_admin_token_revoked())
    }
}
