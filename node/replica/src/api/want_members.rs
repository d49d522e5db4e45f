//! `mux.v1.ClusterService/WantMembers`: the members by name, all at once.
//!
//! First the log gets the names, which is refused if those that are not among them cannot go. Then they go, one after the other.
//! Interrupted in between, the same call goes on where it was.

use super::context::{Context, deadline};
use super::error::ApiError;
use super::members::change_by;
use crate::config::id_of_key;
use mux_proto::mux::v1 as proto;
use mux_raft::members::{MemberChange, MemberList};
use mux_raft::types::ReplicaId;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

type Names = BTreeMap<ReplicaId, String>;

pub(super) async fn want_members(
    context: &Context,
    request: Request<proto::WantMembersRequest>,
) -> Result<Response<proto::WantMembersResponse>, Status> {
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
    let mut go = list.unwanted(&names);
    // Last, so that somebody is left to answer.
    go.sort_by_key(|id| *id == own);
    let mut removed = Vec::new();
    for id in go {
        change_by(context, &MemberChange::Remove { id, force }, deadline).await?;
        removed.push(id);
    }
    Ok(Response::new(proto::WantMembersResponse { removed, warnings, awaited: awaited(&list, names) }))
}

/// The same replica may be called by its number and by its name: once is enough.
fn by_first_id(names: Vec<String>) -> Result<Names, ApiError> {
    let mut by_id = Names::new();
    for name in names {
        let id = id_of_key(&name).map_err(ApiError::Invalid)?;
        if let Some(other) = by_id.insert(id, name.clone()) {
            return Err(ApiError::Invalid(format!("{other} and {name} are one replica: name it once")));
        }
    }
    Ok(by_id)
}

/// The members, and what the log says about them: it is at least as new.
async fn list(context: &Context) -> Result<MemberList, ApiError> {
    let members = context.consensus.members().await?;
    context.consensus.read_barrier().await?;
    Ok(context.read(|state| MemberList {
        members,
        retired: state.retired_replicas().clone(),
        seats: state.seats().clone(),
    }))
}

/// Adds the members that are not named, as they were called before, or by their numbers.
fn name_others(list: &MemberList, context: &Context, names: &mut Names) {
    let known = context.read(|state| state.wanted().clone());
    for member in &list.members {
        let seat = list.seat_of(member.id);
        let called = || known.get(&seat).cloned().unwrap_or_else(|| seat.to_string());
        names.entry(seat).or_insert_with(called);
    }
}

fn awaited(list: &MemberList, mut names: Names) -> Vec<String> {
    names.retain(|seat, _| list.members.iter().all(|member| list.seat_of(member.id) != *seat));
    names.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_named_once() {
        let named = |names: &[&str]| by_first_id(names.iter().map(ToString::to_string).collect());
        let both = Names::from([(1, "mux-0".to_owned()), (7, "7".to_owned())]);
        assert_eq!(named(&["7", "mux-0"]), Ok(both));
        for (wrong, told) in [(&["1", "mux-0"], "one replica"), (&["mux-0", "mux"], "as in mux-0")] {
            let refused = named(wrong).unwrap_err();
            assert!(refused.to_string().contains(told), "{refused}");
        }
    }
}
