//! Asks the paying nodes what is needed to choose one: their record of the hash, their health and their fee.

use super::core::Candidate;
use super::nodes::{NodeRecord, NodeState, PayingNodeError, PayingNodes, STRAGGLER_TIMEOUT, has_payment};
use super::quotes::Destination;
use super::{Quota, Sender};
use futures::StreamExt as _;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use mux_proto::lndapi::routerrpc::RouteFeeRequest;
use mux_raft::machine::sending::Attempt;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::{PaymentClient, is_no_route};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long a probe waits for the first answer, and the age from which a survey repeats a lookup.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long a committed payment waits for a slow node, unless its own timeout is shorter.
const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(60);
const SLOW_NODE_PAUSE: Duration = Duration::from_secs(1);

/// How long a survey is repeated while only a silent node could take the attempt, as right after a proxy's reload.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// How long a payment waits for a node's chain backend before it prefers another node.
const CHAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a payment waits until any node's chain backend has responded. A slow node must not lose to a stalled one.
const FIRST_CHAIN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a payment waits for fee estimates after the other answers.
const QUOTE_TIMEOUT: Duration = Duration::from_millis(15);

#[derive(Default)]
pub(super) struct NodeSurvey {
    pub(super) records: Vec<(NodePubkey, NodeRecord)>,
    /// The nodes that may get an attempt.
    pub(super) candidates: Vec<Candidate>,
    /// The enabled nodes that are connected, but have not answered in time.
    pub(super) slow: Vec<Candidate>,
}

impl Sender {
    /// Reads the record of a hash from the nodes at which another client may have paid it.
    pub async fn look_up_foreign(&self, hash: &PaymentHash, quota: &Quota) -> Vec<(NodePubkey, NodeRecord)> {
        let Some(nodes) = self.nodes() else { return Vec::new() };
        let mut shared = self.read(|state| nodes.members(state));
        shared.retain(|node| !self.read(|state| state.is_exclusive(node)));
        if !shared.is_empty() {
            quota.pace_lookup().await;
        }
        let lookups =
            nodes.records(shared.clone(), &shared, hash, PROBE_TIMEOUT, &CancellationToken::new()).await;
        lookups.into_iter().map(|lookup| (lookup.node, lookup.record)).collect()
    }

    /// Surveys the nodes for a new payment. Ends by `until`, except that every node gets [`STRAGGLER_TIMEOUT`].
    pub(super) async fn first_survey(
        &self,
        hash: &PaymentHash,
        destination: &Destination,
        until: Instant,
    ) -> NodeSurvey {
        let within = until.saturating_duration_since(Instant::now());
        self.survey(hash, destination, &[], (within, FIRST_CHAIN_TIMEOUT)).await
    }

    /// Chooses the node for the attempt after `failed`. While only a slow node could take it, waits for up to `left`.
    pub(super) async fn next_node(
        &self,
        hash: &PaymentHash,
        destination: &Destination,
        failed: &[Attempt],
        left: Duration,
    ) -> Option<Candidate> {
        let within = left.min(SLOW_NODE_TIMEOUT);
        let survey = tokio::select! {
            biased;
            survey = self.survey(hash, destination, failed, (within, within)) => survey,
            // If the process ended first, a payment whose request was never sent would stay in flight until its cutoff.
            _ = join(self.permits.closed(), sleep(PROBE_TIMEOUT)) => return None,
        };
        let node = destination.paths.choose(&survey.candidates, failed)?;
        survey.candidates.into_iter().find(|one| one.node == node)
    }

    /// Waits `within` for the first node that could take the attempt, and `for_chain` for the first chain backend.
    async fn survey(
        &self,
        hash: &PaymentHash,
        destination: &Destination,
        failed: &[Attempt],
        (within, for_chain): (Duration, Duration),
    ) -> NodeSurvey {
        let Some(nodes) = self.nodes() else { return NodeSurvey::default() };
        let end = Instant::now() + within.max(STRAGGLER_TIMEOUT);
        let survey_once = || self.survey_once(nodes, hash, (destination, failed), (end, for_chain));
        let until_usable = || until_new_node(Vec::new(), || self.takers(nodes, destination, failed));
        repeat(end, || Box::pin(survey_once()), until_usable).await
    }

    /// Returns `None` if another node has become usable meanwhile, and the answers name no node for the attempt.
    async fn survey_once(
        &self,
        nodes: &PayingNodes,
        hash: &PaymentHash,
        (destination, failed): (&Destination, &[Attempt]),
        (end, for_chain): (Instant, Duration),
    ) -> Option<(NodeSurvey, Prospect)> {
        let states = nodes.states(self.consensus.state());
        let usable: Vec<_> = states.iter().filter(|one| one.is_enabled && one.is_connected).collect();
        let healthy: Vec<_> = usable.iter().copied().filter(|one| !one.is_stalled).collect();
        let may_take = |node: &NodePubkey| may_take(*node, destination, failed);
        // A node with a stalled chain backend reports its record at once, which must not end the wait for a healthy one.
        let preferred = if healthy.iter().any(|one| may_take(&one.node)) { &healthy } else { &usable };
        let awaited: Vec<_> = preferred.iter().map(|one| one.node).filter(may_take).collect();
        let within = end.saturating_duration_since(Instant::now());
        let for_chain = within.min(if awaited.is_empty() { CHAIN_TIMEOUT } else { for_chain });
        let unchecked = if let [only] = healthy[..] { Some(only.node) } else { None };
        let is_direct = |one: &NodeState| one.can_pay_directly(destination);
        // A node that seems stalled gets a chance only if there is no other. With one healthy node, there is no choice.
        let checked = match healthy.len() {
            0 => usable.clone(),
            1 => Vec::new(),
            _ => healthy,
        };
        let needs_quotes = checked.len() > 1 && !checked.iter().any(|one| is_direct(one));
        let check = |node: NodePubkey| async move {
            let client = nodes.client(&node).await.ok()?;
            let quotes = needs_quotes.then(|| nodes.quotes.refresh(node, &client, destination));
            has_chain_backend(&client).await.then_some((node, quotes))
        };
        let (interrupted, checks) = (CancellationToken::new(), checked.iter().map(|one| check(one.node)));
        let mut answers = pin!(join(
            nodes.records(self.asked(nodes, &states), &awaited, hash, within, &interrupted),
            interrupted.run_until_cancelled(confirmations(checks.collect(), for_chain)),
        ));
        let known = usable.iter().map(|one| one.node).collect();
        let (lookups, confirmed) = tokio::select! {
            biased;
            answers = &mut answers => answers,
            () = until_new_node(known, || self.takers(nodes, destination, failed)) => {
                // The lookups must finish, because a slow node may not report its payment in time again.
                interrupted.cancel();
                answers.await
            }
        };
        let (confirmed, quotes): (Vec<_>, Vec<_>) = confirmed.into_iter().flatten().unzip();
        let _ = timeout(QUOTE_TIMEOUT, join_all(quotes.into_iter().flatten())).await;
        let records = nodes.refresh(lookups, hash, PROBE_TIMEOUT).await;

        // The balances are read last, because concurrent payments may have started meanwhile.
        let states = nodes.states(self.consensus.state());
        // While the only healthy node answers slowly, it can come to seem stalled.
        let is_healthy = |one: &NodeState| !one.is_stalled || unchecked == Some(one.node);
        let mut survey = NodeSurvey { records, ..NodeSurvey::default() };
        for (node, record) in &survey.records {
            let Some(state) = states.iter().find(|one| one.node == *node) else { continue };
            let candidate = Candidate {
                node: *node,
                has_payment: has_payment(record),
                is_confirmed: confirmed.contains(node),
                has_balance: state.sendable_msat >= destination.amount_msat,
                fee_msat: if is_direct(state) { Some(0) } else { nodes.quotes.fee_msat(*node, destination) },
                sendable_msat: state.sendable_msat,
            };
            let may_pay = state.is_enabled && (candidate.is_confirmed || is_healthy(state));
            match record {
                Ok(_) if candidate.has_payment || may_pay => survey.candidates.push(candidate),
                // A slow node also seems stalled, so its health does not count until it answers.
                Err(PayingNodeError::Silent) if state.is_enabled => survey.slow.push(candidate),
                _ => {}
            }
        }
        let is_open = destination.paths.choose(&survey.candidates, failed).is_none();
        if is_open && interrupted.is_cancelled() {
            return None;
        }
        let prospect = Prospect {
            lacks_record: is_open && survey.records.iter().any(|(_, record)| record.is_err()),
            has_untried_node: is_open && states.iter().any(|one| one.is_enabled && may_take(&one.node)),
        };
        Some((survey, prospect))
    }

    /// Returns the nodes that a survey asks for their record: all but those that are exclusive and disabled.
    fn asked(&self, nodes: &PayingNodes, states: &[NodeState]) -> Vec<NodePubkey> {
        let mut asked = self.read(|state| nodes.members(state));
        asked.retain(|node| {
            !states.iter().any(|one| one.node == *node && one.is_exclusive && !one.is_enabled)
        });
        asked
    }

    /// Returns the enabled and connected nodes that may take the attempt after `failed`.
    fn takers(&self, nodes: &PayingNodes, destination: &Destination, failed: &[Attempt]) -> Vec<NodePubkey> {
        let mut usable = nodes.usable(self.consensus.state());
        usable.retain(|node| may_take(*node, destination, failed));
        usable
    }
}

/// Calls `list` after every [`SLOW_NODE_PAUSE`], until it has a node that it lacked the last time, or that `known` lacks.
async fn until_new_node<N: PartialEq>(mut known: Vec<N>, mut list: impl FnMut() -> Vec<N>) {
    loop {
        sleep(SLOW_NODE_PAUSE).await;
        let listed = list();
        if listed.iter().any(|node| !known.contains(node)) {
            return;
        }
        known = listed;
    }
}

fn may_take(node: NodePubkey, destination: &Destination, failed: &[Attempt]) -> bool {
    destination.paths.choose(&[Candidate::unknown(node)], failed).is_some()
}

/// Why repeating a survey may find a node for the attempt. Both are false if it has found one.
#[derive(Clone, Copy, Default)]
struct Prospect {
    lacks_record: bool,
    has_untried_node: bool,
}

/// Repeats a survey for [`RECONNECT_TIMEOUT`] while a record is missing. Once a node has been slow, repeats it until
/// `end` while any node could take the attempt: a node that hangs loses its connection, and may return.
async fn repeat<T, F: Future<Output = Option<(T, Prospect)>>, U: Future>(
    end: Instant,
    mut survey_once: impl FnMut() -> F,
    until_usable: impl Fn() -> U,
) -> T {
    let (reconnect_by, mut has_waited) = (end.min(Instant::now() + RECONNECT_TIMEOUT), false);
    loop {
        let started = Instant::now();
        let surveyed = survey_once().await;
        has_waited |= started.elapsed() >= RECONNECT_TIMEOUT;
        let Some((survey, prospect)) = surveyed else { continue };
        if has_waited {
            let has_time = Instant::now() + SLOW_NODE_PAUSE < end;
            if !prospect.has_untried_node || !has_time || timeout_at(end, until_usable()).await.is_err() {
                return survey;
            }
        } else if prospect.lacks_record && Instant::now() + RECONNECT_PAUSE < reconnect_by {
            sleep(RECONNECT_PAUSE).await;
        } else {
            return survey;
        }
    }
}

/// Returns the checks that succeed within [`CHAIN_TIMEOUT`], or else the first one that succeeds `within`.
async fn confirmations<T>(
    mut checks: FuturesUnordered<impl Future<Output = Option<T>>>,
    within: Duration,
) -> Vec<T> {
    let (started, mut confirmed) = (Instant::now(), Vec::new());
    loop {
        let wait = if confirmed.is_empty() { within } else { CHAIN_TIMEOUT };
        let Ok(Some(check)) = timeout_at(started + wait, checks.next()).await else { return confirmed };
        confirmed.extend(check);
    }
}

/// Returns whether LND can get the best block, which a payment waits for first. So does a search for a route, and one
/// to an unknown node then ends at once.
async fn has_chain_backend(client: &PaymentClient) -> bool {
    let request = RouteFeeRequest { dest: vec![2; 33].into(), amt_sat: 1, ..Default::default() };
    client.estimate(request).await.err().is_none_or(|status| is_no_route(&status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_survey_is_repeated_briefly_for_a_node_that_is_down_and_to_the_end_for_one_that_was_slow() {
        let found = Some(Prospect::default());
        let down = Some(Prospect { lacks_record: true, has_untried_node: true });
        let stalled = Some(Prospect { lacks_record: false, has_untried_node: true });
        let all_tried = Some(Prospect { lacks_record: true, has_untried_node: false });
        // The duration and result of each survey. The last one repeats.
        for (surveys, took_ms) in [
            (vec![(5, found)], 5),
            (vec![(5, stalled)], 5),
            (vec![(0, down)], 1_400),
            (vec![(3_000, all_tried)], 3_000),
            (vec![(3_000, None), (5, found)], 3_005),
            (vec![(4_000, stalled), (5, found)], 11_005),
            (vec![(15_000, down), (5, found)], 22_005),
            (vec![(15_000, down), (0, down)], 60_000),
        ] {
            let (started, mut script) = (Instant::now(), surveys.iter());
            let survey_once = || {
                let (delay_ms, prospect) = *script.next().or_else(|| surveys.last()).unwrap();
                async move {
                    sleep(Duration::from_millis(delay_ms)).await;
                    prospect.map(|prospect| ((), prospect))
                }
            };
            let until_usable = || sleep(Duration::from_secs(7));
            repeat(started + SLOW_NODE_TIMEOUT, survey_once, until_usable).await;
            assert_eq!(started.elapsed().as_millis(), took_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_reconnects_counts_as_new() {
        let (started, mut lists) = (Instant::now(), ["ab", "a", "a", "ab", "abc"].into_iter());
        until_new_node(vec!['a', 'b'], || lists.next().unwrap().chars().collect()).await;
        assert_eq!(started.elapsed(), 4 * SLOW_NODE_PAUSE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_is_awaited_only_while_no_other_has_responded() {
        const STALLED: u64 = 60_000;
        for (delays_ms, expected, took_ms) in [
            ([5, 100], vec![5, 100], 100),
            ([5, STALLED], vec![5], 250),
            ([STALLED, 600], vec![600], 600),
            ([STALLED, STALLED], vec![], 1_500),
        ] {
            let check = async |delay_ms| {
                sleep(Duration::from_millis(delay_ms)).await;
                Some(delay_ms)
            };
            let started = Instant::now();
            let confirmed =
                confirmations(delays_ms.into_iter().map(check).collect(), FIRST_CHAIN_TIMEOUT).await;
            assert_eq!((confirmed, started.elapsed().as_millis()), (expected, took_ms));
        }
    }
}
