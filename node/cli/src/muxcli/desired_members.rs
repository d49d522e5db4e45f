//! `muxcli member want`.

use super::args::{ConnectionArgs, WantArgs};
use super::connect::Client;
use super::failure::Failure;
use super::member;
use super::output::{self, json, note};
use super::rollout::{Rollout, RolloutArgs, check_feature_level, check_front_nodes};
use mux_proto::mux::v1::{
    GetOverviewRequest, GetStatusRequest, GetStatusResponse, WantMembersRequest, WantMembersResponse,
};
use mux_raft::types::ReplicaId;
use muxd_common::input::mask;
use muxd_setup::config::{Config, id_of_key};
use muxd_setup::kubernetes::ready_pods;
use serde_json::json as value;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Default timeout for the call, which may remove several replicas in sequence.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Default time for which `muxcli member want --former` keeps retrying while the cluster is unreachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(1);

/// Runs `member want --former FILE`, which deployment tools use. It tolerates a cluster that does not exist yet or is
/// unavailable, as far as [`check_outage`] allows.
pub(super) async fn run_in_place_of(
    former: &Path,
    target: &ConnectionArgs,
    args: &WantArgs,
    as_json: bool,
) -> Result<String, Failure> {
    let nothing = || Ok(show(&WantMembersResponse::default(), as_json));
    if !former.exists() {
        note(&format!("{} does not exist, so there is no cluster yet", mask::path(former)));
        return nothing();
    }
    let (before, after) = (members_of(former)?, ids_of(&args.names)?);
    let (began, retry_for) = (Instant::now(), target.timeout.map_or(RETRY_TIMEOUT, Duration::from_secs));
    loop {
        let outcome = async {
            let client = connect(target, &args.rollout).await?;
            let scales_down = check_rollout(&client, former, args, before != after).await?;
            run(&client, args, before.is_subset(&after) && !scales_down, as_json).await
        };
        match outcome.await {
            Err(Failure::Unavailable(_) | Failure::Unknown(_)) if began.elapsed() < retry_for => {
                sleep(PAUSE).await
            }
            Err(Failure::Unavailable(why)) if before == after => {
                let reason = check_outage(former, target, &args.rollout, &why).await?;
                note(&format!("warning: the cluster is unavailable; continuing because {reason}: {why}"));
                return nothing();
            }
            outcome => return outcome,
        }
    }
}

/// Connects to `target`, or else to a replica with a quorum at `--unready-rpc`. The hook needs that if its upgrade renames
/// the Service, because the new one does not exist yet.
async fn connect(target: &ConnectionArgs, options: &RolloutArgs) -> Result<Client, Failure> {
    let outcome = Client::connect(target).await;
    if let (Err(Failure::Unavailable(_)), Some(unready)) = (&outcome, unready_target(target, options))
        && let Some((client, status)) = probe(&unready).await?
        && status.quorum
    {
        return Ok(client);
    }
    outcome
}

fn unready_target(target: &ConnectionArgs, options: &RolloutArgs) -> Option<ConnectionArgs> {
    options.unready_rpc.clone().map(|rpc| ConnectionArgs { rpc: vec![rpc], ..target.clone() })
}

/// Returns `None` if no replica responds.
async fn probe(target: &ConnectionArgs) -> Result<Option<(Client, GetStatusResponse)>, Failure> {
    let client = match Client::connect(target).await {
        Ok(client) => client,
        Err(outdated @ Failure::Refused(_)) => return Err(outdated),
        Err(_) => return Ok(None),
    };
    let status = client.cluster().get_status(client.request(GetStatusRequest {})).await;
    Ok(status.ok().map(|status| (client, status.into_inner())))
}

/// Returns why a deployment may continue although the cluster is unavailable: it may be what fixes the outage. The chart's
/// hook needs evidence of an outage, because a network policy can also cut it off from a working cluster.
async fn check_outage(
    former: &Path,
    target: &ConnectionArgs,
    options: &RolloutArgs,
    why: &str,
) -> Result<&'static str, Failure> {
    let Some(statefulset) = &options.statefulset else { return Ok("the desired members are unchanged") };
    let unready = unready_target(target, options);
    for target in [target].into_iter().chain(&unready) {
        let Some((_, status)) = probe(target).await? else { continue };
        check_feature_level(status.feature_level).map_err(Failure::refused)?;
        if !status.quorum {
            return Ok("a replica reports that it has no quorum");
        }
    }
    if options.allow_without_spare {
        return Ok("rollout.allowWithoutSpare is set");
    }
    // A release that restores a backup has no pods, which the hook must know even without the Kubernetes API.
    let is_restoring = former.with_file_name("restoring").exists();
    let pods = match if is_restoring { Ok(0) } else { ready_pods(statefulset).await } {
        Ok(0) => return Ok("no replica's pod is ready"),
        Ok(ready) => format!("Ready pods: {ready}"),
        Err(error) => format!(
            "To learn whether a pod is ready, this Job must reach the Kubernetes API, and its ServiceAccount must be \
             allowed to list EndpointSlices: {error:#}"
        ),
    };
    Err(Failure::Refused(format!(
        "cannot check that the cluster keeps its quorum: {why}. {pods}. Nothing was changed. Allow this Job's pod to reach DNS \
         and the replicas' port 10009, or skip the check with rollout.allowWithoutSpare=true (in a rollback: --no-hooks)"
    )))
}

/// Checks the change to the chart's StatefulSet, if there is one. Returns whether members lose their pods, which `former`
/// cannot tell if `kubectl apply` has already replaced it.
async fn check_rollout(
    client: &Client,
    former: &Path,
    args: &WantArgs,
    changes_members: bool,
) -> Result<bool, Failure> {
    let options = &args.rollout;
    let Some(statefulset) = &options.statefulset else { return Ok(false) };
    let status = client.cluster().get_status(client.request(GetStatusRequest {})).await;
    let status = status.map_err(Failure::of_read)?.into_inner();
    check_feature_level(status.feature_level).map_err(Failure::refused)?;
    // Later versions raise an alarm instead, and must accept the change that removes such a node.
    if status.version.starts_with("0.10.") && !options.allow_old_nodes {
        let overview = client.console().get_overview(client.request(GetOverviewRequest {})).await;
        let notes = overview.map_err(Failure::of_read)?.into_inner().notes;
        check_front_nodes(&status.front_nodes, &notes).map_err(Failure::refused)?;
    }
    let members = member::list(client).await.map_err(Failure::of_read)?.members;
    let former_revision = std::fs::read_to_string(former.with_file_name("revision"));
    let restarts = !former_revision.is_ok_and(|revision| revision.trim() == options.revision);
    let rollout = Rollout {
        statefulset,
        replicas: args.names.len(),
        restarts_from: restarts.then_some(options.partition),
    };
    if !options.allow_without_spare {
        rollout.check_spare(&members).map_err(Failure::refused)?;
    }
    if changes_members && !options.allow_zone_majority {
        rollout.check_zones(&members).map_err(Failure::refused)?;
    }
    Ok(rollout.scales_down(&members))
}

/// Declares the desired members. If `keep_members` is set, no member is removed.
pub(super) async fn run(
    client: &Client,
    args: &WantArgs,
    keep_members: bool,
    as_json: bool,
) -> Result<String, Failure> {
    ids_of(&args.names)?;
    let message =
        WantMembersRequest { names: args.names.clone(), force: args.force, keep_others: keep_members };
    let request = client.request_within(message, client.timeout_or(CALL_TIMEOUT));
    let answer = client.cluster().want_members(request).await.map_err(Failure::of_write)?;
    Ok(show(answer.get_ref(), as_json))
}

fn ids_of(names: &[String]) -> Result<BTreeSet<ReplicaId>, Failure> {
    names.iter().map(|name| id_of_key(name).map_err(Failure::usage)).collect()
}

/// Returns the initial members in a configuration file, even if the file has other errors.
fn members_of(config: &Path) -> Result<BTreeSet<ReplicaId>, Failure> {
    let examined = Config::examine(config, &[]).map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(examined.config.cluster.initial_members.into_keys().collect())
}

fn show(answer: &WantMembersResponse, as_json: bool) -> String {
    let WantMembersResponse { removed, warnings, awaited } = answer;
    if as_json {
        return json(&value!({ "removed": removed, "awaited": awaited, "warnings": warnings }));
    }
    output::warn(warnings);
    if !removed.is_empty() {
        note("removed replicas exit within seconds; their names can be reused, but not their ids or data");
    }
    if !awaited.is_empty() {
        note("missing replicas join automatically once they are running; check with: muxcli member list");
    }
    let removed = removed.iter().map(|id| format!("replica {id} was removed\n"));
    let awaited = awaited.iter().map(|name| format!("{name} has not joined yet\n"));
    match removed.chain(awaited).collect::<String>() {
        nothing if nothing.is_empty() => "no changes\n".to_owned(),
        changes => changes,
    }
}
