//! Lists and names root keys.

use super::commit;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{NameRootKeyRequest, RootKeyInfo};
use mux_raft::machine::State;
use mux_raft::machine::applications::{ApplicationCommand, NAME_BYTES_MAX, NewRootKey, RootKeyNote};
use muxd_access::macaroon::calls;
use muxd_replica::macaroon::Standard;
use tokio::time::Instant;

pub(super) fn list(context: &Context) -> Vec<RootKeyInfo> {
    let describe = |id| {
        let note = visible_note(context, id)?;
        Some(RootKeyInfo {
            id,
            name: note.name,
            application: context.application_name(note.application),
            created_at_ms: context.calendar().date(note.noted_at_ms),
            permissions: note.permissions.into_iter().collect(),
            permissions_truncated: note.is_truncated,
        })
    };
    context.read_cluster(valid_ids).into_iter().filter_map(describe).collect()
}

pub(super) async fn name(
    context: &Context,
    request: NameRootKeyRequest,
    deadline: Instant,
) -> Result<(), ApiError> {
    let NameRootKeyRequest { root_key_id: id, name } = request;
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.chars().any(char::is_control) {
        return Err(ApiError::Invalid(format!(
            "a root key's name must be one line of 1 to {NAME_BYTES_MAX} bytes"
        )));
    }
    let note = visible_note(context, id).filter(|_| context.read_cluster(valid_ids).contains(&id));
    let note = note.ok_or_else(|| ApiError::NotFound(format!("root key {id} is unknown or revoked")))?;
    let key = NewRootKey { id, application: note.application, name, ..NewRootKey::default() };
    commit(context, ApplicationCommand::PutRootKey(key), deadline).await
}

fn valid_ids(state: &State) -> Vec<u64> {
    let keys = state.applications.root_keys();
    let is_revoked = |id: u64| keys.get(&id).is_some_and(|key| key.revoked);
    calls::list_ids(keys.keys().copied(), &is_revoked).root_key_ids
}

/// Returns what is known about a key in the caller's scope: its note, its budget's name, or its standard macaroon.
fn visible_note(context: &Context, id: u64) -> Option<RootKeyNote> {
    let mut note = context.read_cluster(|state| {
        let mut note = state.applications.root_key_note(id).cloned().unwrap_or_default();
        if let Some(budget) = state.sending.budgets().get(&id) {
            note.name = format!("budget {}", budget.name);
        }
        note
    });
    if let Some(standard) = Standard::ALL.into_iter().find(|standard| standard.root_key_id() == id) {
        note.name = standard.file_name().to_owned();
        note.permissions.extend(standard.permissions().iter().map(ToString::to_string));
    }
    context.scope().includes(note.application).then_some(note)
}
