//! `muxcli front-node disable --wait`: waits until an LND can be restarted without affecting a payment.

use super::connect::Client;
use super::failure::Failure;
use super::output::note;
use mux_proto::mux::v1::{GetStatusRequest, GetStatusResponse, HtlcInfo, ListHtlcsRequest};
use mux_raft::types::NodePubkey;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// How long to wait for the HTLCs to resolve if `--timeout` is not set.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for one response, after which the next replica is tried.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of HTLCs to fetch. An exact count above this number is not needed.
const COUNTED_MAX: u32 = 1_000;

/// The numbers of the cluster's HTLCs that are still pending at a front node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PendingHtlcs {
    /// HTLCs that are held because their set is incomplete or undecided.
    undecided: usize,
    /// HTLCs that are decided, but whose final resolution LND has not reported.
    not_final: usize,
}

impl PendingHtlcs {
    fn of(htlcs: &[HtlcInfo]) -> Self {
        let here = htlcs.iter().filter(|htlc| !is_unaffected_by_restart(htlc));
        let (undecided, decided): (Vec<_>, Vec<_>) = here.partition(|htlc| htlc.verdict == "held");
        Self { undecided: undecided.len(), not_final: decided.len() }
    }
}

/// Returns whether a restart of LND cannot affect `htlc`. That is the case if LND has no record of the HTLC, or is
/// claiming it on chain. An on-chain claim can take weeks, and continues after a restart.
fn is_unaffected_by_restart(htlc: &HtlcInfo) -> bool {
    htlc.r#final == "unconfirmed" || (htlc.on_chain && htlc.verdict == "settle")
}

impl fmt::Display for PendingHtlcs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { undecided, not_final } = self;
        write!(f, "pending HTLCs: {undecided} not decided, {not_final} decided and not final yet")
    }
}

/// Waits until a disabled front node holds no HTLCs. Returns the number of open invoices, which may still have a route
/// hint for the node.
pub(super) async fn wait(client: &mut Client, node: &NodePubkey, alias: &str) -> Result<u64, Failure> {
    let deadline = Instant::now() + client.timeout_or(WAIT_TIMEOUT);
    let mut last_progress = String::new();
    loop {
        let progress = match poll(client, node).await {
            Ok((PendingHtlcs { undecided: 0, not_final: 0 }, status)) => return Ok(open_invoices(&status)),
            Ok((left, _)) => left.to_string(),
            Err(status) if is_transient(&status) => {
                // Try another replica. If none is reachable, the next iteration tries again.
                let _ = client.reconnect().await;
                format!("cannot query its pending HTLCs: {}", status.message())
            }
            Err(status) => return Err(Failure::of_read(status)),
        };
        if progress != last_progress {
            note(&format!("front node {alias}: {progress}"));
            last_progress = progress;
        }
        if Instant::now() + POLL_INTERVAL >= deadline {
            return Err(Failure::Unavailable(format!(
                "front node {alias} is disabled, but the wait timed out ({last_progress}): repeat the command to keep waiting (`muxcli htlc list --node \
                 {alias} --unresolved` lists the HTLCs)"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll(client: &Client, node: &NodePubkey) -> Result<(PendingHtlcs, GetStatusResponse), Status> {
    let front_node = node.0.to_vec().into();
    let wanted =
        ListHtlcsRequest { front_node, only_unresolved: true, limit: COUNTED_MAX, ..Default::default() };
    let request = client.request_within(wanted, ANSWER_TIMEOUT);
    let htlcs = client.cluster().list_htlcs(request).await?.into_inner().htlcs;
    let request = client.request_within(GetStatusRequest {}, ANSWER_TIMEOUT);
    let status = client.cluster().get_status(request).await?.into_inner();
    Ok((PendingHtlcs::of(&htlcs), status))
}

fn is_transient(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::Aborted, Code::Cancelled, Code::Unknown];
    codes.contains(&status.code())
}

fn open_invoices(status: &GetStatusResponse) -> u64 {
    status.invoices_by_state.get("open").copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unresolved_off_chain_htlcs_are_counted_as_pending() {
        let htlc = |verdict: &str, end: &str, on_chain: bool| HtlcInfo {
            verdict: verdict.into(),
            r#final: end.into(),
            on_chain,
            ..Default::default()
        };
        let htlcs = [
            htlc("held", "open", false),
            htlc("settle", "open", false),
            htlc("fail: mpp timeout", "open", false),
            htlc("settle", "unconfirmed", false),
            htlc("settle", "open", true),
        ];
        assert_eq!(PendingHtlcs::of(&htlcs), PendingHtlcs { undecided: 1, not_final: 2 });
    }
}
