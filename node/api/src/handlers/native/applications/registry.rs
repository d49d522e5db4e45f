//! Lists, changes and removes applications.

use super::{commit, view};
use crate::handlers::native::sending::budget_limits;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use futures::future::join_all;
use mux_proto::mux::v1;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::model::InvoiceState;
use mux_raft::machine::{Command, Rejection, State};
use mux_raft::types::{ApplicationId, Scope};
use muxd_access::macaroon::REVOCATION_LEASE;
use tokio::time::{Instant, sleep};

/// The number of a removed application's invoices that are read and canceled together.
const CANCELS_AT_ONCE: usize = 256;

pub(super) fn list(
    context: &Context,
    request: &v1::ListApplicationsRequest,
) -> Result<Vec<v1::Application>, ApiError> {
    if !request.application.is_empty() {
        return Ok(vec![view::current(context, context.application_named(&request.application)?)?]);
    }
    let ids: Vec<ApplicationId> = context.read_cluster(|state| {
        let all = state
            .applications
            .all_applications()
            .values()
            .filter(|one| request.include_removed || !one.is_removed);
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
        let mut settings =
            state.applications.application(id).ok_or(Rejection::UnknownApplication(id))?.settings.clone();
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
    // Below feature level 15, this is the only check.
    if let Some(why) = context.read_cluster(|state| state.removal_obstacle(id)) {
        return Err(ApiError::Precondition(why.to_string()));
    }
    commit(context, ApplicationCommand::Remove { id }, deadline).await?;
    cancel_open_invoices(context, id, deadline).await.map_err(|why| {
        ApiError::Unavailable(format!(
            "the application is removed, but not all of its open invoices are canceled ({why}): repeat the call with the id {id}"
        ))
    })?;
    // After the lease, no replica accepts the application's macaroons.
    sleep(REVOCATION_LEASE).await;
    view::current(context, id)
}

/// Cancels a removed application's open invoices, newest first.
async fn cancel_open_invoices(
    context: &Context,
    id: ApplicationId,
    deadline: Instant,
) -> Result<(), ApiError> {
    let (scope, order) = (Scope::Application(id), InvoiceOrder::Added);
    let mut page =
        InvoicePage { order, first: 1, last: u64::MAX, newest_first: true, limit: CANCELS_AT_ONCE };
    let has_open = |state: &State| {
        state.applications.application(id).is_none()
            && state.scoped(scope).invoice_counts().contains_key(&InvoiceState::Open)
    };
    while context.read_cluster(has_open) {
        let found = context.look_up_cluster(move |cell| cell.scoped(scope).list_invoices(page)).await?;
        let Some(oldest) = found.last() else { break };
        page.last = oldest.invoice.add_index.saturating_sub(1);
        let open = found.iter().filter(|one| one.invoice.state == InvoiceState::Open);
        let cancels = open.map(|one| {
            context.submit(
                Command::CancelInvoice { hash: one.invoice.hash, scope: CancelScope::Invoice },
                None,
                deadline,
            )
        });
        // An invoice that has expired meanwhile refuses.
        let mut errors = join_all(cancels).await.into_iter().filter_map(Result::err);
        errors.find(|error| !matches!(error, ApiError::Rejected(_))).map_or(Ok(()), Err)?;
    }
    Ok(())
}
