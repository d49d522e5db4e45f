//! `muxcli member` and `muxcli cluster`.

use super::args::MemberCommand;
use super::connect::{Client, DefinitionApi};
use super::desired_members;
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{self, json, note, render, table};
use mux_proto::mux::v1::{
    AddMemberRequest, FoundClusterRequest, ListMembersRequest, ListMembersResponse, MemberInfo,
    PromoteMemberRequest, RemoveMemberRequest, ReplicaZone, UpdateDefinitionRequest, WantedMember,
};
use muxd_common::input::address::Address;
use serde_json::{Value, json as value};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// Default time that a new replica has to catch up with the Raft log.
const CATCH_UP_MAX: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for one membership change. It is longer than the cluster's own timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);

pub(super) async fn run(
    client: &mut Client,
    command: MemberCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        MemberCommand::List => {
            let list = list(client).await.map_err(Failure::of_read)?;
            Ok(if as_json { json(&to_json(&list)) } else { to_text(&list) })
        }
        MemberCommand::Want(args) => desired_members::run(client, &args, false, as_json).await,
        MemberCommand::Add { id, address, learner, replace } => {
            let former = if replace { remove_former(client, id, &address).await? } else { None };
            let message = AddMemberRequest { id, address, wait_and_promote: false };
            let request = client.request_within(message, CHANGE_TIMEOUT);
            let added = client.cluster().add_member(request).await.map_err(Failure::of_write)?.into_inner();
            let warnings = if learner { Ok(added.warnings) } else { promote_when_ready(client, id).await };
            if let Some(former) = former {
                keep_zone(client, id, former.zone).await;
            }
            let (result, text) =
                if learner { ("learns", "was added as a learner") } else { ("votes", "is now a voter") };
            Ok(changed(id, result, text, &warnings?, as_json))
        }
        MemberCommand::Promote { id } => {
            let warnings = promote(client, id).await.map_err(Failure::of_write)?;
            Ok(changed(id, "votes", "is now a voter", &warnings, as_json))
        }
        MemberCommand::Remove { id, force } => {
            // The member list only selects the wording of the exit note below, so an error here is ignored.
            let members = list(client).await.unwrap_or_default().members;
            let is_up = members.iter().find(|member| member.id == id).map(|member| member.reachable);
            let timeout = client.timeout_or(CHANGE_TIMEOUT);
            let request = client.request_within(RemoveMemberRequest { id, force }, timeout);
            let answer =
                client.cluster().remove_member(request).await.map_err(Failure::of_write)?.into_inner();
            if !as_json {
                note(&format!("replica {id} {}; never reuse its id or its data", exit_note(is_up)));
            }
            Ok(changed(id, "is removed", "was removed", &answer.warnings, as_json))
        }
    }
}

pub(super) async fn found_cluster(client: &Client, as_json: bool) -> Result<String, Failure> {
    let request = client.request_within(FoundClusterRequest {}, client.timeout_or(CHANGE_TIMEOUT));
    client.cluster().found_cluster(request).await.map_err(Failure::of_write)?;
    Ok(render(as_json, &value!({ "result": "is founded" }), "the cluster was bootstrapped\n"))
}

/// Removes the member that has the address of the new replica `id`, if there is one, and returns it.
async fn remove_former(client: &Client, id: u64, address: &str) -> Result<Option<MemberInfo>, Failure> {
    let address =
        Address::parse(address, None).map_or_else(|_| address.to_owned(), |parsed| parsed.to_string());
    let members = list(client).await.map_err(Failure::of_read)?.members;
    let is_known = members.iter().any(|member| member.id == id);
    let Some(former) = members.into_iter().find(|member| member.address == address && member.id != id) else {
        return Ok(None);
    };
    if is_known {
        return Err(Failure::Refused(format!(
            "replica {id} is already a member: give the new replica an unused id"
        )));
    }
    if former.reachable {
        return Err(Failure::Unavailable(format!(
            "replica {} still answers at {address}: check the address, or stop that replica and repeat the command",
            former.id
        )));
    }
    let request = client.request_within(RemoveMemberRequest { id: former.id, force: false }, CHANGE_TIMEOUT);
    client.cluster().remove_member(request).await.map_err(Failure::of_write)?;
    note(&format!("replica {} was removed", former.id));
    Ok(Some(former))
}

/// Gives a replica the zone of the member that it replaces, which may have changed since its files were written.
async fn keep_zone(client: &mut Client, id: u64, zone: String) {
    let members = list(client).await.unwrap_or_default().members;
    if zone.is_empty() || members.iter().any(|member| member.id == id && member.zone == zone) {
        return;
    }
    let remedy = format!("run `muxcli settings --zone {id}={zone}`");
    let request =
        UpdateDefinitionRequest { lnurl_domain: None, zones: vec![ReplicaZone { replica_id: id, zone }] };
    if let Err(why) = client.call(CallEffect::Idempotent, request, DefinitionApi::update_definition).await {
        output::warn(&[format!("replica {id} did not get its predecessor's zone ({why}): {remedy}")]);
    }
}

/// Describes when the process of a removed replica exits.
fn exit_note(is_up: Option<bool>) -> &'static str {
    match is_up {
        Some(true) => "will exit within seconds",
        Some(false) => "is unreachable: if it comes back, it will exit as soon as it reaches another replica",
        None => "will exit if it is running and can reach another replica",
    }
}

pub(super) async fn list(client: &Client) -> Result<ListMembersResponse, Status> {
    let request = client.request(ListMembersRequest {});
    Ok(client.cluster().list_members(request).await?.into_inner())
}

async fn promote(client: &Client, id: u64) -> Result<Vec<String>, Status> {
    let timeout = client.timeout_or(CHANGE_TIMEOUT);
    let request = client.request_within(PromoteMemberRequest { id }, timeout);
    Ok(client.cluster().promote_member(request).await?.into_inner().warnings)
}

/// Reports a learner's progress, and promotes it once the leader confirms that it has caught up.
async fn promote_when_ready(client: &Client, id: u64) -> Result<Vec<String>, Failure> {
    let deadline = Instant::now() + client.timeout_or(CATCH_UP_MAX);
    let mut last_progress = String::new();
    loop {
        let progress = match list(client).await {
            Ok(list) => list.members.iter().find(|member| member.id == id).map_or_else(
                || "is no longer a member".to_owned(),
                |member| match member.lag_entries {
                    Some(lag) => format!("is {lag} entries behind"),
                    None => "has not started to replicate the Raft log".to_owned(),
                },
            ),
            Err(status) => format!("has an unknown status: {}", status.message()),
        };
        if progress != last_progress {
            note(&format!("replica {id} {progress}"));
            last_progress = progress;
        }
        match promote(client, id).await {
            Ok(warnings) => return Ok(warnings),
            Err(status)
                if status.code() == Code::Unavailable && Instant::now() + POLL_INTERVAL < deadline =>
            {
                sleep(POLL_INTERVAL).await;
            }
            Err(status) if status.code() == Code::Unavailable => {
                return Err(Failure::Unavailable(format!(
                    "replica {id} is still a learner ({}); to finish, run: muxcli member promote {id}",
                    status.message()
                )));
            }
            Err(status) => return Err(Failure::of_write(status)),
        }
    }
}

/// Formats the result of a membership change. `result` is the stable JSON value, and `text` is the wording for people.
fn changed(id: u64, result: &str, text: &str, warnings: &[String], as_json: bool) -> String {
    if as_json {
        return json(&value!({ "id": id, "result": result, "warnings": warnings }));
    }
    output::warn(warnings);
    format!("replica {id} {text}\n")
}

fn to_text(list: &ListMembersResponse) -> String {
    let awaited = |wanted: &&WantedMember| !is_member(list, wanted);
    let awaited = list.wanted.iter().filter(awaited).map(|wanted| {
        let (name, nothing) = (wanted.name.clone(), || "-".to_owned());
        let row = [name, nothing(), "wanted".to_owned(), "AWAITED".to_owned()];
        row.into_iter().chain(std::iter::repeat_with(nothing).take(3)).collect()
    });
    let head = ["REPLICA", "ADDRESS", "ROLE", "STATE", "LAG", "LAST CONTACT", "ZONE"];
    table(&head, list.members.iter().map(row).chain(awaited))
}

fn is_member(list: &ListMembersResponse, wanted: &WantedMember) -> bool {
    list.members.iter().any(|member| member.id == wanted.id)
}

fn row(member: &MemberInfo) -> Vec<String> {
    let role = match (member.leader, member.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    let state = match (member.reachable, member.leaving) {
        (true, true) => "leaving",
        (true, false) => "up",
        (false, _) => "UNREACHABLE",
    };
    let heard = match member.heard_ms {
        _ if member.leader => "-".to_owned(),
        Some(ms) => format!("{}.{} s ago", ms / 1_000, ms % 1_000 / 100),
        None => "never".to_owned(),
    };
    vec![
        member.id.to_string(),
        member.address.clone(),
        role.to_owned(),
        state.to_owned(),
        member.lag_entries.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
        heard,
        if member.zone.is_empty() { "-".to_owned() } else { member.zone.clone() },
    ]
}

fn to_json(list: &ListMembersResponse) -> Value {
    let member = |member: &MemberInfo| {
        value!({
            "id": member.id,
            "address": member.address,
            "voter": member.voter,
            "leader": member.leader,
            "reachable": member.reachable,
            "leaving": member.leaving,
            "matched_index": member.matched_index,
            "lag_entries": member.lag_entries,
            "heard_ms": member.heard_ms,
            "zone": member.zone,
        })
    };
    let wanted = |wanted: &WantedMember| {
        let id = Some(wanted.id).filter(|id| *id != 0);
        value!({ "name": wanted.name, "id": id, "member": is_member(list, wanted) })
    };
    value!({
        "members": list.members.iter().map(member).collect::<Vec<_>>(),
        "wanted": list.wanted.iter().map(wanted).collect::<Vec<_>>(),
    })
}
