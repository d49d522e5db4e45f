//! `mux.v1.ClusterService/WantMembers`: declares all desired members by name.
//!
//! The call first proposes the names to the Raft log. The proposal is rejected if the members that it omits cannot be
//! removed. The call then removes those members one at a time. If it is interrupted, repeat it to continue.

use super::members::change_by;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1 as proto;
use mux_raft::members::{MemberChange, MemberList};
use mux_raft::types::ReplicaId;
use muxd_setup::config::id_of_key;
use std::collections::BTreeMap;
use tonic::{Request, Response};

type NamesByMemberSlot = BTreeMap<ReplicaId, String>;

pub(super) async fn want_members(
    context: &Context,
    request: Request<proto::WantMembersRequest>,
) -> RpcResult<proto::WantMembersResponse> {
    let deadline = deadline(request.metadata());
    let proto::WantMembersRequest { names, force, keep_others } = request.into_inner();
    let mut names = by_first_id(names)?;
    if keep_others {
        name_others(&list(context).await?, context, &mut names);
    }
    let want = MemberChange::Want { names: names.clone(), force };
    let warnings = change_by(context, &want, deadline).await?;
    let own = context.consensus.status().borrow().id;
    let list = list(context).await?;
    let mut to_remove = list.unwanted(&names);
    // A member may have been added meanwhile.
    to_remove.retain(|id| !keep_others || list.retired.contains(id));
    // Remove this replica last, so that it can finish the call.
    to_remove.sort_by_key(|id| *id == own);
    let mut removed = Vec::new();
    for id in to_remove {
        change_by(context, &MemberChange::Remove { id, force }, deadline).await?;
        removed.push(id);
    }
    Ok(Response::new(proto::WantMembersResponse { removed, warnings, awaited: awaited(&list, names) }))
}

/// Keys each name by the replica id derived from it. Rejects a replica that is listed twice, e.g. by id and by name.
fn by_first_id(names: Vec<String>) -> Result<NamesByMemberSlot, ApiError> {
    let mut by_id = NamesByMemberSlot::new();
    for name in names {
        let id = id_of_key(&name).map_err(|error| ApiError::Invalid(format!("{error:#}")))?;
        if let Some(other) = by_id.insert(id, name.clone()) {
            return Err(ApiError::Invalid(format!(
                "{other} and {name} are the same replica: list it only once"
            )));
        }
    }
    Ok(by_id)
}

/// Returns the Raft members, the ids of removed replicas, and which replica replaced which. The read barrier ensures
/// that the last two are at least as recent as the members.
async fn list(context: &Context) -> Result<MemberList, ApiError> {
    let members = context.consensus.members().await?;
    context.consensus.read_barrier().await?;
    Ok(context.read_cluster(|state| MemberList {
        members,
        retired: state.cluster.members.retired_replicas().clone(),
        seats: state.cluster.members.seats().clone(),
    }))
}

/// Adds the current members that are missing from `names`. Each is added under the name that the previous list of
/// desired members gave it, or else under its id.
fn name_others(list: &MemberList, context: &Context, names: &mut NamesByMemberSlot) {
    let known = context.read_cluster(|state| state.cluster.members.wanted().clone());
    for member in &list.members {
        let seat = list.seat_of(member.id);
        let called = || known.get(&seat).cloned().unwrap_or_else(|| seat.to_string());
        names.entry(seat).or_insert_with(called);
    }
}

fn awaited(list: &MemberList, mut names: NamesByMemberSlot) -> Vec<String> {
    names.retain(|seat, _| list.members.iter().all(|member| list.seat_of(member.id) != *seat));
    names.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn desired_members_with_a_duplicate_or_invalid_name_are_refused() {
        let named = |names: &[&str]| by_first_id(names.iter().map(ToString::to_string).collect());
        let both = NamesByMemberSlot::from([(1, "mux-0".to_owned()), (7, "7".to_owned())]);
        assert_eq!(named(&["7", "mux-0"]), Ok(both));
        for (wrong, expected) in [(&["1", "mux-0"], "the same replica"), (&["mux-0", "mux"], "as in mux-0")] {
            let refused = named(wrong).unwrap_err();
            assert!(refused.to_string().contains(expected), "{refused}");
        }
    }
}
