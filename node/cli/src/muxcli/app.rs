//! `muxcli app …`.

mod args;
mod credential;
mod lndconnect;
mod view;

pub(super) use args::{AppCommand, parse_name};

use super::connect::{ApplicationApi, Client};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{self, render};
use super::sending::{confirm, explain_denial};
use args::{AddAppArgs, RotateAppArgs, SetAppArgs, privilege_numbers};
use credential::CredentialOutput;
use mux_proto::mux::v1::{self as proto, Application};
use mux_raft::types::ApplicationId;
use serde_json::json as value;
use std::time::Duration;

/// The default timeout of a takeover, which reads all invoices of a node.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(1_800);

pub(super) async fn run(client: &mut Client, command: AppCommand, as_json: bool) -> Result<(), Failure> {
    let application = match command {
        AppCommand::Add(args) => return add(client, args, as_json).await,
        AppCommand::Rotate(args) => return rotate(client, args, as_json).await,
        AppCommand::List { removed } => return list(client, removed, as_json).await,
        AppCommand::Remove { name, yes } => return remove(client, &name, yes, as_json).await,
        AppCommand::Show { name } => find(client, &name).await?,
        AppCommand::Set(args) => set(client, args).await?,
        AppCommand::TakeOver { name, node } => take_over(client, name, node).await?,
    };
    output::print(&render(as_json, &view::to_json(&application), &view::to_text(&application)))
}

async fn add(client: &mut Client, args: AddAppArgs, as_json: bool) -> Result<(), Failure> {
    let budget = args.budget.applied_to(None)?;
    // The client chooses both ids, so that a retry at another replica completes the same application.
    let id = args.id.unwrap_or_else(|| ApplicationId(rand::random()));
    let root_key_id = args.credential.root_key();
    let repeat_flags = format!("--id {id} --root-key-id {root_key_id}");
    let is_new = args.id.is_none();
    let file_stem =
        if is_new { args.name.clone() } else { args.credential.next_file_stem(&args.name, root_key_id) };
    // The lookup serves only a warning, so its failure must not prevent the addition.
    let predecessor = if is_new { find(client, &args.name).await.ok() } else { None };
    let target = CredentialOutput::prepare(client, args.credential, &file_stem, repeat_flags)?;
    let request = proto::AddApplicationRequest {
        name: args.name,
        id: id.to_string(),
        root_key_id,
        calls_per_second_max: args.settings.calls_per_second.unwrap_or(0),
        open_invoices_max: args.settings.open_invoices.unwrap_or(0),
        privileges: privilege_numbers(&args.settings.grant),
    };
    let result = if budget.is_some() {
        client.become_budget_admin()?;
        let request = proto::AddPayingApplicationRequest { application: Some(request), budget };
        let add = async |api: &mut ApplicationApi, request| {
            api.add_paying_application(request).await.map_err(explain_denial)
        };
        client.call(CallEffect::Idempotent, request, add).await
    } else {
        client.call(CallEffect::Idempotent, request, ApplicationApi::add_application).await
    };
    target.deliver(result, as_json)?;
    if let Some(Application { name, id, removed: true, .. }) = predecessor {
        output::warn(&[format!(
            "this application does not see the invoices and payments of the removed application {name}. If it needs \
             them, run `muxcli app remove {name}` and `muxcli app add {name} --id {id}` before you start it"
        )]);
    }
    Ok(())
}

async fn rotate(client: &mut Client, args: RotateAppArgs, as_json: bool) -> Result<(), Failure> {
    let application = find(client, &args.name).await?;
    let root_key_id = args.credential.root_key();
    let name = parse_name(&application.name).map_err(Failure::refused)?;
    let file_stem = args.credential.next_file_stem(&name, root_key_id);
    let target = CredentialOutput::prepare(
        client,
        args.credential,
        &file_stem,
        format!("--root-key-id {root_key_id}"),
    )?;
    let request = proto::RotateApplicationRequest {
        application: application.id.clone(),
        root_key_id,
        keep_old: args.keep_old,
    };
    let result = if application.budget.is_some() && !args.receive_only {
        client.become_budget_admin()?;
        let rotate = async |api: &mut ApplicationApi, request| {
            api.rotate_paying_application(request).await.map_err(explain_denial)
        };
        client.call(CallEffect::Idempotent, request, rotate).await
    } else {
        client.call(CallEffect::Idempotent, request, ApplicationApi::rotate_application).await
    };
    target.deliver(result, as_json)?;
    if !args.keep_old {
        warn_of_open_work(&application, "give it the new macaroon");
    }
    Ok(())
}

/// Names what is at stake when an application loses a macaroon.
pub(super) fn warn_of_open_work(application: &Application, remedy: &str) {
    let Application { name, accepted_invoices, payments_in_flight, .. } = application;
    if (*accepted_invoices, *payments_in_flight) != (0, 0) {
        output::warn(&[format!(
            "application {name} has {accepted_invoices} accepted invoices and {payments_in_flight} payments in flight. \
             It loses an accepted payment that it does not settle before the deadline, so {remedy}"
        )]);
    }
}

/// Returns the application that has this root key, if the caller may list it.
pub(super) async fn with_root_key(client: &mut Client, id: u64) -> Option<Application> {
    let request = proto::ListApplicationsRequest::default();
    let all =
        client.call(CallEffect::Reads, request, ApplicationApi::list_applications).await.ok()?.applications;
    all.into_iter().find(|one| one.root_key_ids.contains(&id))
}

async fn set(client: &mut Client, args: SetAppArgs) -> Result<Application, Failure> {
    let mut request = proto::UpdateApplicationRequest {
        application: String::new(),
        calls_per_second_max: args.settings.calls_per_second,
        open_invoices_max: args.settings.open_invoices,
        grant: privilege_numbers(&args.settings.grant),
        deny: privilege_numbers(&args.deny),
    };
    let changes_settings = request != proto::UpdateApplicationRequest::default();
    match (changes_settings, args.no_budget || args.budget.is_given()) {
        (true, false) => {
            request.application = args.name;
            client.call(CallEffect::Idempotent, request, ApplicationApi::update_application).await
        }
        (false, true) => set_budget(client, &args).await,
        (true, true) => Err(Failure::Usage(
            "change the budget in a separate command, because it needs another macaroon".into(),
        )),
        (false, false) => Err(Failure::Usage(
            "nothing to change: pass a flag such as --open-invoices, --grant or --per-day".into(),
        )),
    }
}

async fn set_budget(client: &mut Client, args: &SetAppArgs) -> Result<Application, Failure> {
    let application = find(client, &args.name).await?;
    let old = application.budget.and_then(|budget| budget.limits);
    let budget = args.budget.applied_to(old)?;
    client.become_budget_admin()?;
    let request = proto::SetApplicationBudgetRequest { application: application.id, budget };
    let set = async |api: &mut ApplicationApi, request| {
        api.set_application_budget(request).await.map_err(explain_denial)
    };
    let changed = client.call(CallEffect::Idempotent, request, set).await?;
    if old.is_none() && budget.is_some() {
        output::note(&format!(
            "For a macaroon that pays from this budget, run `muxcli app rotate {} --keep-old` with --config or the budget admin macaroon.",
            application.name
        ));
    }
    Ok(changed)
}

async fn take_over(
    client: &mut Client,
    application: String,
    front_node: String,
) -> Result<Application, Failure> {
    client.become_budget_admin()?;
    let request = proto::TakeOverInvoicesRequest { application, front_node };
    let take_over = async |api: &mut ApplicationApi, request| {
        api.take_over_invoices(request).await.map_err(explain_denial)
    };
    client.call_within(client.timeout_or(TAKEOVER_TIMEOUT), CallEffect::Idempotent, request, take_over).await
}

async fn remove(client: &mut Client, name: &str, is_confirmed: bool, as_json: bool) -> Result<(), Failure> {
    let application = find(client, name).await?;
    if !is_confirmed {
        confirm(
            &view::to_text(&application),
            "Revoke its macaroons, cancel its open invoices, disable its offers, and delete its budget, webhooks and Lightning addresses?",
        )?;
    }
    let request = proto::RemoveApplicationRequest { application: application.id };
    let removed = client.call(CallEffect::Idempotent, request, ApplicationApi::remove_application).await?;
    let Application { name, id, .. } = &removed;
    let text = format!(
        "removed application {name}, and canceled its open invoices\n\
         to give it access to its data again, run: muxcli app add {name} --id {id}\n"
    );
    output::print(&render(as_json, &view::to_json(&removed), &text))
}

async fn list(client: &mut Client, include_removed: bool, as_json: bool) -> Result<(), Failure> {
    let request = proto::ListApplicationsRequest { application: String::new(), include_removed };
    let all = client.call(CallEffect::Reads, request, ApplicationApi::list_applications).await?.applications;
    let values: Vec<_> = all.iter().map(view::to_json).collect();
    output::print(&render(as_json, &value!({ "applications": values }), &view::to_table(&all)))
}

async fn find(client: &mut Client, name: &str) -> Result<Application, Failure> {
    let request = proto::ListApplicationsRequest { application: name.to_owned(), include_removed: false };
    let mut found = client.call(CallEffect::Reads, request, ApplicationApi::list_applications).await?;
    found.applications.pop().ok_or_else(|| Failure::Refused(format!("unknown application {name:?}")))
}
