//! Asks the paying nodes what is needed to choose one: their record of the hash, their health and their fee.

use super::choice::{Answer, Candidate, choose, interruptions};
use super::nodes::{NodeRecord, NodeState, PayingNodeError, PayingNodes};
use super::quotes::Destination;
use super::timers::{LOOKUP_TIMEOUT, QUOTE_WAIT, RETRY_PAUSE, SURVEY_LIMIT};
use super::{Quota, Sender};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::routerrpc::RouteFeeRequest;
use mux_raft::machine::sending::Attempt;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::{PaymentClient, is_no_route};
use std::pin::pin;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// The answers of the nodes that were asked.
#[derive(Default)]
pub(super) struct NodeSurvey {
    pub(super) records: Vec<(NodePubkey, NodeRecord)>,
    pub(super) candidates: Vec<Candidate>,
}

impl Sender {
    /// Reads the record of a hash from the nodes at which another client may have paid it.
    pub async fn look_up_foreign(&self, hash: &PaymentHash, quota: &Quota) -> Vec<(NodePubkey, NodeRecord)> {
        let Some(nodes) = self.nodes() else { return Vec::new() };
        let mut shared = self.read(|state| nodes.members(state));
        shared.retain(|node| !self.read(|state| state.sending.is_exclusive(node)));
        if !shared.is_empty() {
            quota.pace_lookup().await;
        }
        let end = Instant::now() + LOOKUP_TIMEOUT;
        join_all(shared.into_iter().map(|node| nodes.record(node, hash, end))).await
    }

    /// Surveys the nodes for the attempt after `failed`. Ends when all have answered, or after [`SURVEY_LIMIT`].
    pub(super) async fn survey(
        &self,
        hash: &PaymentHash,
        to: &Destination,
        failed: &[Attempt],
    ) -> NodeSurvey {
        let Some(nodes) = self.nodes() else { return NodeSurvey::default() };
        let (end, before) = (Instant::now() + SURVEY_LIMIT, nodes.states(self.consensus.state()));
        let mut asked = self.read(|state| nodes.members(state));
        asked.retain(|node| {
            !before.iter().any(|one| one.node == *node && one.is_exclusive && !one.is_enabled)
        });
        let may_take = |one: &&NodeState| {
            one.is_enabled && one.is_connected && interruptions(one.node, &to.paths, failed).is_some()
        };
        let mut checks = pin!(check_backends(nodes, before.iter().filter(may_take).collect(), to, end));
        let mut lookups: FuturesUnordered<_> =
            asked.into_iter().map(|node| nodes.record(node, hash, end)).collect();
        let (mut records, mut confirmed, mut retry_at) =
            (Vec::new(), None::<Vec<_>>, Instant::now() + RETRY_PAUSE);
        loop {
            if let Some(confirmed) = confirmed.as_deref().filter(|_| lookups.is_empty()) {
                // The balances are read last, because concurrent payments may have started meanwhile.
                let now = nodes.states(self.consensus.state());
                let describe = |answer| candidate(nodes, answer, &before, &now, confirmed, to);
                let candidates: Vec<_> = records.iter().map(describe).collect();
                let may_improve = retry_at < end && records.iter().any(|(_, record)| record.is_err());
                if !may_improve || choose(&candidates, &to.paths, failed).is_some() {
                    return NodeSurvey { records, candidates };
                }
            }
            tokio::select! {
                biased;
                Some(answer) = lookups.next() => records.push(answer),
                checked = &mut checks, if confirmed.is_none() => confirmed = Some(checked),
                // An unreachable node is asked again for as long as the survey lasts, as during a reload of its proxy.
                () = sleep_until(retry_at), if retry_at < end => {
                    let failing = records.extract_if(.., |(_, record)| record.is_err());
                    lookups.extend(failing.map(|(node, _)| nodes.record(node, hash, end)));
                    retry_at = Instant::now() + RETRY_PAUSE;
                }
                else => {}
            }
        }
    }
}

fn candidate(
    nodes: &PayingNodes,
    (node, record): &(NodePubkey, NodeRecord),
    before: &[NodeState],
    now: &[NodeState],
    confirmed: &[NodePubkey],
    to: &Destination,
) -> Candidate {
    let state = now.iter().find(|one| one.node == *node);
    let answer = match record {
        Ok(Some((payment, _))) if payment.status() == PaymentStatus::Succeeded => Answer::Paid,
        Ok(Some((payment, _))) if payment.status() != PaymentStatus::Failed => Answer::Paying,
        _ if !state.is_some_and(|one| one.is_enabled) => Answer::Unusable,
        Ok(_) if confirmed.contains(node) => Answer::Confirmed,
        // While a node answers slowly, it can come to seem stalled.
        Ok(_) if !before.iter().any(|one| one.node == *node && one.is_stalled) => Answer::Unconfirmed,
        Err(PayingNodeError::Silent) => Answer::Slow,
        Ok(_) | Err(_) => Answer::Unusable,
    };
    let sendable_msat = state.map_or(0, |one| one.sendable_msat);
    let is_direct = state.is_some_and(|one| one.can_pay_directly(to));
    let fee_msat = if is_direct { Some(0) } else { nodes.quotes.fee_msat(*node, to) };
    Candidate { node: *node, answer, sendable_msat, has_balance: sendable_msat >= to.amount_msat, fee_msat }
}

/// Returns those of the nodes that could take an attempt whose chain backend responds, and refreshes their fee estimates.
async fn check_backends(
    nodes: &PayingNodes,
    mut takers: Vec<&NodeState>,
    to: &Destination,
    end: Instant,
) -> Vec<NodePubkey> {
    // A node that seems stalled gets a chance only if there is no other. With one healthy node, there is no choice.
    match takers.iter().filter(|one| !one.is_stalled).count() {
        0 => {}
        1 => takers.clear(),
        _ => takers.retain(|one| !one.is_stalled),
    }
    let needs_quotes = takers.len() > 1 && !takers.iter().any(|one| one.can_pay_directly(to));
    let check = |node: NodePubkey| async move {
        let client = nodes.client(&node).await.ok()?;
        let quotes = needs_quotes.then(|| nodes.quotes.refresh(node, &client, to));
        timeout_at(end, has_chain_backend(&client)).await.ok()?.then_some((node, quotes))
    };
    let takers: Vec<_> = takers.into_iter().map(|one| one.node).collect();
    let (confirmed, quotes): (Vec<_>, Vec<_>) =
        join_all(takers.into_iter().map(check)).await.into_iter().flatten().unzip();
    let _ = timeout(QUOTE_WAIT, join_all(quotes.into_iter().flatten())).await;
    confirmed
}

/// Returns whether LND can get the best block, which a payment waits for first. So does a search for a route, and one
/// to an unknown node then ends at once.
async fn has_chain_backend(client: &PaymentClient) -> bool {
    let request = RouteFeeRequest { dest: vec![2; 33].into(), amt_sat: 1, ..Default::default() };
    client.estimate(request).await.err().is_none_or(|status| is_no_route(&status))
}
