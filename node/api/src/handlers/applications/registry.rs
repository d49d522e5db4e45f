//! Lists, changes and removes applications.

use super::{commit, view};
use crate::handlers::context::Context;
use crate::handlers::error::ApiError;
use crate::handlers::sending::budget_limits;
use mux_proto::mux::v1;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::{Command, Rejection, State};
use mux_raft::types::ApplicationId;
use muxd_replica::macaroon::REVOCATION_LEASE;
use tokio::time::{Instant, sleep};

pub(super) fn list(
    context: &Context,
    request: &v1::ListApplicationsRequest,
) -> Result<Vec<v1::Application>, ApiError> {
    if !request.application.is_empty() {
        return Ok(vec![view::current(context, context.application_named(&request.application)?)?]);
    }
    let ids: Vec<ApplicationId> = context.read_cluster(|state| {
        let all = state.all_applications().values().filter(|one| request.include_removed || !one.is_removed);
        all.map(|one| one.id).filter(|id| context.scope().includes(Some(*id))).collect()
    });
    // Each view takes the state's lock separately, so that a long list does not delay payments.
    let mut all = ids.into_iter().map(|id| view::current(context, id)).collect::<Result<Vec<_>, _>>()?;
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(all)
}

pub(super) async fn update(
    context: &Context,
    request: v1::UpdateApplicationRequest,
    deadline: Instant,
) -> Result<v1::Application, ApiError> {
    let id = context.application_named(&request.application)?;
    let (grant, deny) = (view::privileges(&request.grant)?, view::privileges(&request.deny)?);
    if !grant.is_disjoint(&deny) {
        return Err(ApiError::Invalid("a privilege cannot be both granted and denied".into()));
    }
    let configure = |state: &State| {
        let mut settings = state.application(id).ok_or(Rejection::UnknownApplication(id))?.settings.clone();
        settings.calls_per_second_max =
            request.calls_per_second_max.map_or(settings.calls_per_second_max, view::limit);
        settings.open_invoices_max =
            request.open_invoices_max.map_or(settings.open_invoices_max, view::limit);
        settings.privileges.extend(grant.clone());
        settings.privileges.retain(|privilege| !deny.contains(privilege));
        Ok(Command::Application(Box::new(ApplicationCommand::Configure { id, settings })))
    };
    context.submit_derived(configure, deadline).await?;
    // After the lease, every replica admits calls by the new settings.
    sleep(REVOCATION_LEASE).await;
    view::current(context, id)
}

pub(super) async fn set_budget(
    context: &Context,
    id: ApplicationId,
    budget: Option<v1::BudgetLimits>,
    deadline: Instant,
) -> Result<v1::Application, ApiError> {
    commit(context, ApplicationCommand::SetBudget { id, limits: budget.map(budget_limits) }, deadline)
        .await?;
    view::current(context, id)
}

pub(super) async fn remove(
    context: &Context,
    name: &str,
    deadline: Instant,
) -> Result<v1::Application, ApiError> {
    let id = context.application_named(name)?;
    commit(context, ApplicationCommand::Remove { id }, deadline).await?;
    // After the lease, no replica accepts the application's macaroons.
    sleep(REVOCATION_LEASE).await;
    view::current(context, id)
}
