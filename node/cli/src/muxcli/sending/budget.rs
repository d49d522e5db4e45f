//! `muxcli budget …`.

use super::admin::explain_denial;
use super::args::{AddBudgetArgs, BudgetCommand, SetBudgetArgs};
use super::status;
use super::view::{budget_json, budget_table};
use crate::macaroon_file;
use crate::muxcli::connect::{Client, LightningApi, SendingApi};
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{self, render};
use mux_proto::lnrpc::ListMacaroonIDsRequest;
use mux_proto::mux::v1::{BakeSpendingMacaroonRequest, Budget, BudgetLimits, SetBudgetRequest};
use mux_raft::types::Msat;
use serde_json::json as value;
use std::path::Path;

pub(in crate::muxcli) async fn run(
    client: &mut Client,
    command: BudgetCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        BudgetCommand::Add(args) => add(client, args, as_json).await,
        BudgetCommand::Set(args) => set(client, args, as_json).await,
        BudgetCommand::List => {
            let budgets = status::get(client).await?.budgets;
            let all: Vec<_> = budgets.iter().map(budget_json).collect();
            Ok(render(as_json, &value!({ "budgets": all }), &budget_table(&budgets)))
        }
        BudgetCommand::Bake { budget, save_to } => {
            macaroon_file::check_new(&save_to).map_err(Failure::refused)?;
            let budget = find(client, &budget).await?;
            bake(client, &budget, &save_to, as_json).await
        }
    }
}

async fn add(client: &mut Client, args: AddBudgetArgs, as_json: bool) -> Result<String, Failure> {
    macaroon_file::check_new(&args.save_to).map_err(Failure::refused)?;
    let limits = BudgetLimits {
        payment_max_msat: args.per_payment.0,
        day_max_msat: args.per_day.0,
        fee_base_msat: args.fee_base.0,
        fee_ppm: args.fee_ppm,
    };
    let root_key_id = macaroon_file::new_root_key_id();
    let remedy = format!("run `muxcli budget bake {root_key_id} --save-to FILE`");
    let budget = match put(client, root_key_id, args.name, limits).await {
        Err(Failure::Unknown(why)) => {
            return Err(Failure::Unknown(format!(
                "{why}; if `muxcli budget list` shows the budget, {remedy}"
            )));
        }
        result => result?,
    };
    let baked = bake(client, &budget, &args.save_to, as_json).await;
    baked.map_err(|why| {
        Failure::Refused(format!("created the budget, but not its macaroon ({why}): {remedy}"))
    })
}

async fn set(client: &mut Client, args: SetBudgetArgs, as_json: bool) -> Result<String, Failure> {
    let budget = find(client, &args.budget).await?;
    let old = budget.limits.unwrap_or_default();
    let or_old = |new: Option<Msat>, old| new.map_or(old, |new| new.0);
    let limits = BudgetLimits {
        payment_max_msat: or_old(args.per_payment, old.payment_max_msat),
        day_max_msat: or_old(args.per_day, old.day_max_msat),
        fee_base_msat: or_old(args.fee_base, old.fee_base_msat),
        fee_ppm: args.fee_ppm.unwrap_or(old.fee_ppm),
    };
    let budget = put(client, budget.root_key_id, args.name.unwrap_or(budget.name), limits).await?;
    Ok(render(as_json, &budget_json(&budget), &budget_table(std::slice::from_ref(&budget))))
}

async fn put(
    client: &mut Client,
    root_key_id: u64,
    name: String,
    limits: BudgetLimits,
) -> Result<Budget, Failure> {
    let request = SetBudgetRequest { root_key_id, name: name.trim().to_owned(), limits: Some(limits) };
    let set = async |api: &mut SendingApi, request| api.set_budget(request).await.map_err(explain_denial);
    let budget = client.call(CallEffect::Idempotent, request, set).await?;
    if limits.payment_max_msat > limits.day_max_msat {
        output::warn(&["--per-payment is above --per-day, which also limits a single payment".to_owned()]);
    }
    Ok(budget)
}

/// Returns the budget with this name or root key id, unless it is revoked.
async fn find(client: &mut Client, wanted: &str) -> Result<Budget, Failure> {
    // The status can be stale. After a linearizable read, the connected replica has every earlier change.
    let list = async |api: &mut LightningApi, request| api.list_macaroon_i_ds(request).await;
    if let Err(failure @ Failure::Unavailable(_)) =
        client.call(CallEffect::Reads, ListMacaroonIDsRequest {}, list).await
    {
        return Err(failure);
    }
    let (mut budgets, wanted) = (status::get(client).await?.budgets, wanted.trim());
    budgets.retain(|budget| !budget.revoked);
    let by_id = budgets.iter().find(|budget| wanted.parse() == Ok(budget.root_key_id));
    by_id.or_else(|| budgets.iter().find(|budget| budget.name == wanted)).cloned().ok_or_else(|| {
        Failure::Refused(format!("there is no budget {wanted:?}, or it is revoked: see `muxcli budget list`"))
    })
}

async fn bake(client: &mut Client, budget: &Budget, file: &Path, as_json: bool) -> Result<String, Failure> {
    let request = BakeSpendingMacaroonRequest { root_key_id: budget.root_key_id };
    let bake = async |api: &mut SendingApi, request| {
        api.bake_spending_macaroon(request).await.map_err(explain_denial)
    };
    let baked = client.call(CallEffect::Reads, request, bake).await?;
    macaroon_file::save(file, &baked.macaroon).map_err(Failure::refused)?;
    let file = file.display().to_string();
    let text = format!(
        "{}\nsaved a macaroon that pays from this budget to {file}\n\
         to revoke the budget and all its macaroons, run: muxcli macaroon revoke {}\n",
        budget_table(std::slice::from_ref(budget)),
        budget.root_key_id
    );
    let mut result = budget_json(budget);
    result["file"] = file.into();
    Ok(render(as_json, &result, &text))
}
