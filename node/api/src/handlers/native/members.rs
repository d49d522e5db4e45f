//! Bootstraps the cluster, and lists, adds, promotes and removes members.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1 as proto;
use mux_raft::members::{MemberChange, MemberError, MemberView, RefusalKind};
use mux_raft::types::ReplicaId;
use muxd_common::input::address::Address;
use muxd_replica::zones::ZonesById;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response};

/// Delay before retrying a membership change that is not possible yet.
const NOT_YET_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn found_cluster(context: &Context) -> RpcResult<proto::FoundClusterResponse> {
    context.consensus.found().await.map_err(ApiError::from)?;
    Ok(Response::new(proto::FoundClusterResponse {}))
}

pub(super) async fn list_members(context: &Context) -> RpcResult<proto::ListMembersResponse> {
    let members = context.consensus.members().await.map_err(ApiError::from)?;
    // The leader has just responded, so this read barrier rarely fails. If it does, the response may contain an
    // outdated list of desired members, which is acceptable.
    let _ = context.consensus.read_barrier().await;
    let raft = context.consensus.status().borrow().clone();
    let zones = context.zones.get().map(|zones| context.read_cluster(|state| zones.of_members(&raft, state)));
    let zones = zones.unwrap_or_default();
    let members = members.into_iter().map(|view| info(view, &zones)).collect();
    Ok(Response::new(proto::ListMembersResponse { members, wanted: wanted(context) }))
}

pub(super) async fn add_member(
    context: &Context,
    request: Request<proto::AddMemberRequest>,
) -> RpcResult<proto::AddMemberResponse> {
    let deadline = deadline(request.metadata());
    let proto::AddMemberRequest { id, address, wait_and_promote } = request.into_inner();
    let parsed = Address::parse(&address, None);
    if let Some((wrong, remedy)) = parsed.as_ref().ok().and_then(Address::doubt) {
        return Err(ApiError::Invalid(format!("{wrong}: {remedy}")).into());
    }
    // Pass an invalid address on unchanged, so that the membership rules reject it.
    let address = parsed.map_or(address, |address| address.to_string());
    let added = change(context, MemberChange::AddLearner { id, address }).await?;
    let promote = MemberChange::Promote { id };
    let warnings = if wait_and_promote { change_by(context, &promote, deadline).await? } else { added };
    Ok(Response::new(proto::AddMemberResponse { warnings }))
}

pub(super) async fn promote_member(
    context: &Context,
    request: proto::PromoteMemberRequest,
) -> RpcResult<proto::PromoteMemberResponse> {
    let warnings = change(context, MemberChange::Promote { id: request.id }).await?;
    Ok(Response::new(proto::PromoteMemberResponse { warnings }))
}

pub(super) async fn remove_member(
    context: &Context,
    request: proto::RemoveMemberRequest,
) -> RpcResult<proto::RemoveMemberResponse> {
    let proto::RemoveMemberRequest { id, force } = request;
    let warnings = change(context, MemberChange::Remove { id, force }).await?;
    Ok(Response::new(proto::RemoveMemberResponse { warnings }))
}

async fn change(context: &Context, change: MemberChange) -> Result<Vec<String>, ApiError> {
    Ok(context.consensus.change_members(change).await?.warnings)
}

/// Applies a membership change. Retries until the deadline while a learner is catching up or another change is in
/// progress.
pub(super) async fn change_by(
    context: &Context,
    change: &MemberChange,
    deadline: Instant,
) -> Result<Vec<String>, ApiError> {
    loop {
        match context.consensus.change_members(change.clone()).await {
            Ok(changed) => return Ok(changed.warnings),
            Err(MemberError::Refused(refusal))
                if refusal.kind == RefusalKind::NotYet && Instant::now() + NOT_YET_PAUSE < deadline =>
            {
                sleep(NOT_YET_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the desired members from the replicated state.
fn wanted(context: &Context) -> Vec<proto::WantedMember> {
    context.read_cluster(|state| {
        let of = |(seat, name): (&ReplicaId, &String)| {
            let id =
                if state.cluster.members.is_open(*seat) { 0 } else { state.cluster.members.holder_of(*seat) };
            proto::WantedMember { name: name.clone(), id }
        };
        state.cluster.members.wanted().iter().map(of).collect()
    })
}

fn info(view: MemberView, zones: &ZonesById) -> proto::MemberInfo {
    let MemberView { id, address, voter, leader, heard_ms, reachable, leaving, .. } = view;
    let (matched_index, lag_entries) = (view.matched, view.lag);
    let zone = zones.get(&id).cloned().unwrap_or_default();
    proto::MemberInfo {
        id,
        address,
        voter,
        leader,
        matched_index,
        lag_entries,
        heard_ms,
        reachable,
        leaving,
        zone,
    }
}
