//! The calls that return an application's macaroon. Their steps are idempotent, so a repeated call completes them.

use super::{commit, registry, view};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1;
use mux_raft::consensus::ProposeError;
use mux_raft::machine::State;
use mux_raft::machine::applications::{ApplicationCommand, ApplicationSettings, NewRootKey};
use mux_raft::types::ApplicationId;
use muxd_access::macaroon::REVOCATION_LEASE;
use muxd_replica::macaroon::{Permission, Standard};
use tokio::time::Instant;

/// Whether a macaroon pays from its application's budget.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MacaroonKind {
    Receiving,
    Paying,
}

pub(super) async fn add(
    context: &Context,
    request: v1::AddApplicationRequest,
    budget: Option<v1::BudgetLimits>,
    deadline: Instant,
) -> Result<v1::ApplicationCredential, ApiError> {
    let id = match request.id.as_str() {
        "" => ApplicationId(rand::random()),
        text => text.parse().map_err(|_| {
            ApiError::Invalid("an application's id has 8 hexadecimal digits, and is not 0".into())
        })?,
    };
    if request.name.parse::<ApplicationId>().is_ok() {
        return Err(ApiError::Invalid(
            "a name of 8 hexadecimal digits looks like an id: choose another".into(),
        ));
    }
    let settings = ApplicationSettings {
        calls_per_second_max: view::limit(request.calls_per_second_max),
        open_invoices_max: view::limit(request.open_invoices_max),
        privileges: view::privileges(&request.privileges)?,
    };
    if context
        .read_cluster(|state| state.applications.application(id).is_some_and(|old| old.settings != settings))
    {
        return Err(ApiError::Exists(format!(
            "application {id} exists with other settings: change them with `muxcli app set`"
        )));
    }
    if budget.is_some() {
        context.read_cluster(|state| check_paying(state, &request.name, &settings))?;
    }
    let root_key = context.read_cluster(|state| choose_root_key(state, id, request.root_key_id))?;

    commit(context, ApplicationCommand::Add { id, name: request.name, settings }, deadline).await?;
    let kind = if budget.is_some() {
        registry::set_budget(context, id, budget, deadline).await.map_err(after_first_step)?;
        MacaroonKind::Paying
    } else {
        MacaroonKind::Receiving
    };
    issue(context, id, root_key, kind, false, deadline).await.map_err(after_first_step)
}

/// Checks, before the application exists, that the budget administrator can create it.
fn check_paying(state: &State, name: &str, settings: &ApplicationSettings) -> Result<(), ApiError> {
    if !settings.privileges.is_empty() {
        let why = "the budget admin macaroon cannot grant privileges: an administrator can grant them afterwards, with `muxcli app set`";
        return Err(ApiError::Invalid(why.into()));
    }
    let mut keys = state.sending.budgets().keys().filter(|key| ApplicationId::of_budget_key(**key).is_none());
    if keys.any(|key| state.active_budget(*key).is_some_and(|budget| budget.name == name)) {
        return Err(ApiError::Exists(format!(
            "another budget is called {name:?}: rename it with `muxcli budget set`, or choose another name"
        )));
    }
    Ok(())
}

/// UNAVAILABLE promises that a call had no effect, which is untrue once its first command is committed.
fn after_first_step(error: ApiError) -> ApiError {
    match error {
        ApiError::Propose(ProposeError::Unavailable(why) | ProposeError::Fatal(why)) => {
            ProposeError::Unknown(why).into()
        }
        other => other,
    }
}

pub(super) async fn rotate(
    context: &Context,
    request: v1::RotateApplicationRequest,
    kind: MacaroonKind,
    deadline: Instant,
) -> Result<v1::ApplicationCredential, ApiError> {
    let id = context.application_named(&request.application)?;
    if kind == MacaroonKind::Paying && view::current(context, id)?.budget.is_none() {
        return Err(ApiError::Precondition(
            "the application has no budget: grant one with `muxcli app set`".into(),
        ));
    }
    let root_key = context.read_cluster(|state| choose_root_key(state, id, request.root_key_id))?;
    let credential = issue(context, id, root_key, kind, !request.keep_old, deadline).await?;
    if !request.keep_old {
        // After the lease, no replica accepts the old macaroons.
        tokio::time::sleep(REVOCATION_LEASE).await;
    }
    Ok(credential)
}

/// Returns the requested root key if the application can have it, or a random one for 0.
fn choose_root_key(state: &State, id: ApplicationId, requested: u64) -> Result<u64, ApiError> {
    // The standard keys are in use without being registered.
    let is_free = |key: u64| {
        key != 0
            && !state.applications.root_keys().contains_key(&key)
            && ApplicationId::of_budget_key(key).is_none()
            && Standard::ALL.iter().all(|standard| standard.root_key_id() != key)
    };
    let mut key = requested;
    while requested == 0 && !is_free(key) {
        key = u64::from(rand::random::<u32>());
    }
    if is_free(key) || state.applications.is_application_key(id, key) {
        return Ok(key);
    }
    Err(ApiError::Exists(format!("root key {key} is in use or revoked: use another id")))
}

async fn issue(
    context: &Context,
    id: ApplicationId,
    root_key_id: u64,
    kind: MacaroonKind,
    revoke_others: bool,
    deadline: Instant,
) -> Result<v1::ApplicationCredential, ApiError> {
    let permissions = Permission::of_application();
    let key = NewRootKey {
        id: root_key_id,
        application: Some(id),
        // The permissions do not show whether a macaroon pays.
        name: if kind == MacaroonKind::Paying { "paying".to_owned() } else { String::new() },
        permissions: permissions.iter().map(ToString::to_string).collect(),
        revoke_others,
    };
    commit(context, ApplicationCommand::PutRootKey(key), deadline).await?;
    let (bakery, nonce) = (context.bakery()?, rand::random());
    let macaroon = match kind {
        MacaroonKind::Receiving => bakery.bake_application(id, root_key_id, &permissions, &nonce),
        MacaroonKind::Paying => bakery.bake_paying_application(id, root_key_id, &permissions, &nonce),
    };
    let application = Some(view::current(context, id)?);
    Ok(v1::ApplicationCredential { application, root_key_id, macaroon: macaroon.to_bytes().to_vec().into() })
}
