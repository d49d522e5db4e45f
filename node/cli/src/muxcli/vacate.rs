//! `muxcli front-node disable --wait`: until an LND can be restarted without hitting a payment.

use super::connect::Client;
use super::failure::Failure;
use super::output::note;
use mux_proto::mux::v1::{GetStatusRequest, GetStatusResponse, HtlcInfo, ListHtlcsRequest};
use mux_raft::types::NodePubkey;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// Unless --timeout says otherwise.
const VACATE_MAX: Duration = Duration::from_secs(600);

/// Between two looks.
const LOOK: Duration = Duration::from_millis(500);

/// For one answer; another replica is asked then.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// More need not be told apart from that many.
const COUNTED_MAX: u32 = 1_000;

/// What a front node has of ours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Left {
    /// Held for a set that is not complete or not decided.
    undecided: usize,
    /// Answered, and LND has not said how they ended.
    not_final: usize,
}

impl Left {
    /// An older replica answers with those of all front nodes.
    fn of(node: &NodePubkey, htlcs: &[HtlcInfo]) -> Self {
        let here = htlcs.iter().filter(|htlc| htlc.front_node[..] == node.0 && !is_out_of_its_hands(htlc));
        let (undecided, decided): (Vec<_>, Vec<_>) = here.partition(|htlc| htlc.verdict == "held");
        Self { undecided: undecided.len(), not_final: decided.len() }
    }
}

/// LND has forgotten it, or claims it on chain, which outlives a restart and may take weeks.
fn is_out_of_its_hands(htlc: &HtlcInfo) -> bool {
    htlc.r#final == "unconfirmed" || (htlc.on_chain && htlc.verdict == "settle")
}

impl fmt::Display for Left {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { undecided, not_final } = self;
        write!(f, "HTLCs there: {undecided} not decided, {not_final} decided and not final yet")
    }
}

/// Waits until nothing is held at a front node that is disabled. Returns how many invoices are open then: they may have
/// been made before, and name it.
pub(super) async fn wait(client: &mut Client, node: &NodePubkey, alias: &str) -> Result<u64, Failure> {
    let deadline = Instant::now() + client.timeout_or(VACATE_MAX);
    let mut said = String::new();
    loop {
        let progress = match look(client, node).await {
            Ok((Left { undecided: 0, not_final: 0 }, status)) => return Ok(open_invoices(&status)),
            Ok((left, _)) => left.to_string(),
            Err(status) if is_passing(&status) => {
                // Another replica may know; if none answers, they may do so in a moment.
                let _ = client.reconnect().await;
                format!("not known now: {}", status.message())
            }
            Err(status) => return Err(Failure::of_read(status)),
        };
        if progress != said {
            note(&format!("front node {alias}: {progress}"));
            said = progress;
        }
        if Instant::now() + LOOK >= deadline {
            return Err(Failure::Unavailable(format!(
                "front node {alias} is disabled, but not empty ({said}): repeat the command to go on waiting (`muxcli htlc list --node \
                 {alias} --unresolved` shows which)"
            )));
        }
        sleep(LOOK).await;
    }
}

async fn look(client: &Client, node: &NodePubkey) -> Result<(Left, GetStatusResponse), Status> {
    let front_node = node.0.to_vec().into();
    let wanted =
        ListHtlcsRequest { front_node, only_unresolved: true, limit: COUNTED_MAX, ..Default::default() };
    let request = client.request_within(wanted, ANSWER_TIMEOUT);
    let htlcs = client.cluster().list_htlcs(request).await?.into_inner().htlcs;
    let request = client.request_within(GetStatusRequest {}, ANSWER_TIMEOUT);
    let status = client.cluster().get_status(request).await?.into_inner();
    Ok((Left::of(node, &htlcs), status))
}

fn is_passing(status: &Status) -> bool {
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
    fn what_a_restart_would_hit_is_counted_and_nothing_else() {
        let node = NodePubkey([2; 33]);
        let htlc = |of: u8, verdict: &str, end: &str, on_chain: bool| HtlcInfo {
            front_node: vec![of; 33].into(),
            verdict: verdict.into(),
            r#final: end.into(),
            on_chain,
            ..Default::default()
        };
        let htlcs = [
            htlc(2, "held", "open", false),
            htlc(2, "settle", "open", false),
            htlc(2, "fail: mpp timeout", "open", false),
            htlc(3, "held", "open", false),
            htlc(2, "settle", "unconfirmed", false),
            htlc(2, "settle", "open", true),
        ];
        assert_eq!(Left::of(&node, &htlcs), Left { undecided: 1, not_final: 2 });
    }
}
