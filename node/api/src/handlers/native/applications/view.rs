//! Converts between applications and the messages of `mux.v1`.

use crate::handlers::native::sending;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{self, ApplicationPrivilege};
use mux_raft::machine::applications::Privilege;
use mux_raft::machine::{Rejection, State};
use mux_raft::types::{ApplicationId, Scope};
use std::collections::BTreeSet;

/// Returns an application as this replica has it now, even if it is removed.
pub(super) fn current(context: &Context, id: ApplicationId) -> Result<v1::Application, ApiError> {
    Ok(context.read_cluster(|state| application(state, id)).ok_or(Rejection::UnknownApplication(id))?)
}

fn application(state: &State, id: ApplicationId) -> Option<v1::Application> {
    let application = state.applications.all_applications().get(&id)?;
    let own = state.scoped(Scope::Application(id));
    let (settings, totals) = (&application.settings, own.sending_totals());
    let privileges = settings.privileges.iter().map(|privilege| match privilege {
        Privilege::Baking => ApplicationPrivilege::Baking,
        Privilege::SignMessage => ApplicationPrivilege::SignMessage,
        Privilege::Webhooks => ApplicationPrivilege::Webhooks,
        Privilege::Administration => ApplicationPrivilege::Administration,
    });
    Some(v1::Application {
        id: id.to_string(),
        name: application.name.clone(),
        created_at_ms: state.cluster.calendar().date(application.created_at_ms),
        removed: application.is_removed,
        calls_per_second_max: settings.calls_per_second_max.unwrap_or(0),
        open_invoices_max: settings.open_invoices_max.unwrap_or(0),
        privileges: privileges.map(i32::from).collect(),
        budget: sending::budget(state, id.budget_key()),
        root_key_ids: state.applications.application_keys(id).collect(),
        open_invoices: state.open_stored_invoices(id),
        accepted_invoices: own.accepted_sets().count() as u64,
        payments_in_flight: own.payments_in_flight().count() as u64,
        received_msat: state.applications.received_by(id).0,
        sent_msat: totals.sent_msat,
        fees_msat: totals.fees_msat,
        takeover: takeover(state, id),
    })
}

fn takeover(state: &State, id: ApplicationId) -> Option<v1::InvoiceTakeover> {
    let takeover = state.applications.takeovers.of(id)?;
    let node = takeover.scan.node;
    Some(v1::InvoiceTakeover {
        front_node: state.cluster.front_node(&node).map_or_else(|| node.to_string(), |one| one.alias.clone()),
        last_add_index: takeover.scan.add_index,
        open_invoices: takeover.open.len() as u64,
        settled_invoices: takeover.settled.len() as u64,
        ended_at_ms: if takeover.is_running() {
            0
        } else {
            state.cluster.calendar().date(takeover.changed_at_ms)
        },
    })
}

pub(super) fn privileges(numbers: &[i32]) -> Result<BTreeSet<Privilege>, ApiError> {
    let parse = |number: &i32| match ApplicationPrivilege::try_from(*number) {
        Ok(ApplicationPrivilege::Baking) => Ok(Privilege::Baking),
        Ok(ApplicationPrivilege::SignMessage) => Ok(Privilege::SignMessage),
        Ok(ApplicationPrivilege::Webhooks) => Ok(Privilege::Webhooks),
        Ok(ApplicationPrivilege::Administration) => Ok(Privilege::Administration),
        Ok(ApplicationPrivilege::Unspecified) | Err(_) => {
            Err(ApiError::Invalid(format!("unknown privilege {number}")))
        }
    };
    numbers.iter().map(parse).collect()
}

/// Reads a limit in which 0 means none.
pub(super) fn limit<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}
