//! `muxcli drain`.

use super::connect::Client;
use super::failure::Failure;
use super::output::{self, json, note};
use mux_proto::mux::v1::DrainRequest;
use serde_json::json as value;
use std::time::Duration;

/// How long the replica may take to drain if `--timeout` is not set. It covers the longest attempt of a payment.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(75);

/// Extra time for the RPC, so that the response to a drain that times out still arrives.
const RESERVE: Duration = Duration::from_secs(3);

pub(super) async fn run(client: &Client, force: bool, as_json: bool) -> Result<String, Failure> {
    if client.has_several_replicas() {
        let text = "drain shuts down one replica, but --rpc (or MUXCLI_RPC) lists several: pass only the replica to drain";
        return Err(Failure::Usage(text.into()));
    }
    let timeout = client.timeout_or(DRAIN_TIMEOUT);
    let timeout_secs = u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX);
    let message = DrainRequest { timeout_secs, force };
    let request = client.request_within(message, timeout.saturating_add(RESERVE));
    let drained = client.cluster().drain(request).await.map_err(Failure::of_write)?.into_inner();
    if as_json {
        return Ok(json(&value!({
            "replica_id": drained.replica_id,
            "leader": drained.leader,
            "not_done": drained.not_done,
            "warnings": drained.warnings,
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
    let id = drained.replica_id;
    Ok(if drained.not_done.is_empty() {
        format!("replica {id} is drained and is shutting down; {leader}\n")
    } else {
        format!("replica {id} timed out while draining and is shutting down; {leader}\n")
    })
}
