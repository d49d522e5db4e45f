//! Asks the paying nodes what is needed to choose one: their record of the hash, their health and their fee.

use super::Sender;
use super::core::{self, Candidate};
use super::nodes::{NodeRecord, NodeState, PayingNodes};
use super::quotes::Destination;
use futures::future::{join, join_all};
use mux_proto::lndapi::lnrpc::payment::PaymentStatus;
use mux_proto::lndapi::routerrpc::RouteFeeRequest;
use mux_raft::machine::sending::Attempt;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::PaymentClient;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a probe waits for the other nodes once one has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a probe waits for the first answer. It leaves time for the commit.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long a survey is repeated while only a silent node could take the attempt, as right after a proxy's reload.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// How long a payment waits for a node's chain backend before it prefers another node.
const CHAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a payment waits for fee estimates after the other answers.
const QUOTE_TIMEOUT: Duration = Duration::from_millis(15);

#[derive(Default)]
pub(super) struct Survey {
    pub(super) records: Vec<(NodePubkey, NodeRecord)>,
    /// The nodes that may get an attempt.
    pub(super) candidates: Vec<Candidate>,
}

impl Sender {
    /// Reads the record of a hash from the nodes at which another client may have paid it.
    pub(crate) async fn look_up_foreign(&self, hash: &PaymentHash) -> Vec<(NodePubkey, NodeRecord)> {
        let Some(nodes) = self.nodes() else { return Vec::new() };
        let mut shared = self.read(|state| nodes.members(state));
        shared.retain(|node| !self.read(|state| state.is_exclusive(node)));
        nodes.records(shared, hash, (STRAGGLER_TIMEOUT, PROBE_TIMEOUT)).await
    }

    pub(super) async fn survey(
        &self,
        hash: &PaymentHash,
        destination: &Destination,
        failed: &[Attempt],
    ) -> Survey {
        let (Some(nodes), started) = (self.nodes(), Instant::now()) else { return Survey::default() };
        loop {
            let left = PROBE_TIMEOUT.saturating_sub(started.elapsed());
            let survey = Box::pin(self.survey_once(nodes, hash, destination, left)).await;
            let may_improve = core::choose(&survey.candidates, failed).is_none()
                && survey.records.iter().any(|(_, record)| record.is_err());
            if !may_improve || started.elapsed() >= RECONNECT_TIMEOUT {
                return survey;
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn survey_once(
        &self,
        nodes: &PayingNodes,
        hash: &PaymentHash,
        destination: &Destination,
        within: Duration,
    ) -> Survey {
        let states = nodes.states(self.consensus.state());
        let usable: Vec<_> = states.iter().filter(|one| one.is_enabled && one.is_connected).collect();
        let healthy: Vec<_> = usable.iter().copied().filter(|one| !one.is_stalled).collect();
        let is_direct = |one: &NodeState| one.can_pay_directly(destination);
        // A node that seems stalled gets a chance only if there is no other. With one healthy node, there is no choice.
        let (checked, wait) = match healthy.len() {
            0 => (usable, STRAGGLER_TIMEOUT),
            1 => (Vec::new(), Duration::ZERO),
            _ => (healthy, CHAIN_TIMEOUT),
        };
        let needs_quotes = checked.len() > 1 && !checked.iter().any(|one| is_direct(one));
        let check = |node: NodePubkey| async move {
            let client = nodes.client(&node).await.ok()?;
            let quotes = needs_quotes.then(|| nodes.quotes.refresh(node, &client, destination));
            timeout(wait, has_chain_backend(&client)).await.unwrap_or(false).then_some((node, quotes))
        };
        let mut asked = self.read(|state| nodes.members(state));
        asked.retain(|node| {
            !states.iter().any(|one| one.node == *node && one.is_exclusive && !one.is_enabled)
        });
        let (records, confirmed) = join(
            nodes.records(asked, hash, (STRAGGLER_TIMEOUT, within)),
            join_all(checked.iter().map(|one| check(one.node))),
        )
        .await;
        let (confirmed, quotes): (Vec<_>, Vec<_>) = confirmed.into_iter().flatten().unzip();
        let _ = timeout(QUOTE_TIMEOUT, join_all(quotes.into_iter().flatten())).await;

        // The balances are read last, because concurrent payments may have started meanwhile.
        let states = nodes.states(self.consensus.state());
        let candidate = |(node, record): &(NodePubkey, NodeRecord)| {
            let (record, state) =
                (record.as_ref().ok()?.as_ref(), states.iter().find(|one| one.node == *node)?);
            let candidate = Candidate {
                node: *node,
                has_payment: record.is_some_and(|(payment, _)| payment.status() != PaymentStatus::Failed),
                is_confirmed: confirmed.contains(node),
                has_balance: state.sendable_msat >= destination.amount_msat,
                fee_msat: if is_direct(state) { Some(0) } else { nodes.quotes.fee_msat(*node, destination) },
                sendable_msat: state.sendable_msat,
            };
            let is_healthy = candidate.is_confirmed || !state.is_stalled;
            (candidate.has_payment || (state.is_enabled && is_healthy)).then_some(candidate)
        };
        Survey { candidates: records.iter().filter_map(candidate).collect(), records }
    }
}

/// Returns whether LND can get the best block, which a payment waits for first. So does a search for a route, and one
/// to an unknown node then ends at once.
async fn has_chain_backend(client: &PaymentClient) -> bool {
    let request = RouteFeeRequest { dest: vec![2; 33].into(), amt_sat: 1, ..Default::default() };
    let ends = ["unable to find a path to destination", "insufficient local balance"];
    client
        .estimate(request)
        .await
        .err()
        .is_none_or(|status| ends.iter().any(|end| status.message().contains(end)))
}
