//! `muxcli drain`.

use super::args::ConnectionArgs;
use super::connect::Client;
use super::failure::Failure;
use super::one_replica;
use super::output::{self, json, note};
use mux_proto::mux::v1::DrainRequest;
use muxd_api::handlers::REPLICA_STOPPED;
use serde_json::json as value;
use std::time::Duration;

/// How long the replica may take to drain if `--timeout` is not set. It covers the longest attempt of a payment.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(75);

/// Extra time for the RPC, so that the response to a drain that times out still arrives.
const RESERVE: Duration = Duration::from_secs(3);

pub(super) async fn run(
    client: &Client,
    target: &ConnectionArgs,
    force: bool,
    as_json: bool,
) -> Result<String, Failure> {
    if client.has_several_replicas() {
        let text = "drain shuts down one replica, but --rpc (or MUXCLI_RPC) lists several: pass only the replica to drain";
        return Err(Failure::Usage(text.into()));
    }
    one_replica::confirm(client, target).await?;
    let timeout = client.timeout_or(DRAIN_TIMEOUT);
    let timeout_secs = u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX);
    let message = DrainRequest { timeout_secs, force };
    let request = client.request_within(message, timeout.saturating_add(RESERVE));
    let response = client.cluster().drain(request).await.map_err(Failure::of_write)?;
    let has_stopped = response.metadata().contains_key(REPLICA_STOPPED);
    let drained = response.into_inner();
    if as_json {
        return Ok(json(&value!({
            "replica_id": drained.replica_id,
            "leader": drained.leader,
            "not_done": drained.not_done,
            "warnings": drained.warnings,
            "stopped": has_stopped,
        })));
    }
    output::warn(&drained.warnings);
    for what in &drained.not_done {
        note(&format!("not completed: {what}"));
    }
    let leader = match drained.leader {
        0 => "there is no leader yet".to_owned(),
        leader => format!("replica {leader} is the leader"),
    };
    let result = if drained.not_done.is_empty() { "is drained" } else { "timed out while draining" };
    let state = if has_stopped { "has stopped" } else { "is shutting down" };
    Ok(format!("replica {} {result} and {state}; {leader}\n", drained.replica_id))
}
