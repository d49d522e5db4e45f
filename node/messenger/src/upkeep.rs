//! Keeps a transport connected to its node, and tests the path of its offers.
//!
//! A *probe request* enters the node from a peer, on the offers' path. It waits in the queue like any request, and a replica
//! answers it with `SendMessage`. The path works if the node passes that reply to the proxy's peer.

use crate::node::{MessageConnection, MessageNode, NodeProblem};
use crate::queue::TURN_WAIT_MAX;
use crate::transport::{Transport, report_is_up, report_queue_size};
use futures::future::BoxFuture;
use mux_proto::mux::proxy::v1::MessageTransportStatus;
use muxd_offers::message::{OnionMessage, probe};
use muxd_offers::transport::probe_request;
use secp256k1::SECP256K1;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// How many messages may wait for the queue to take them.
const INBOX_MAX: usize = 256;

/// The delay before a reconnection. It doubles until a connection lasts for [`STABLE_AFTER`].
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The interval between self-tests, and the time for the tries of a stranger's probe.
const TEST_INTERVAL: Duration = Duration::from_secs(15);
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// While the node is healthy, only one in this many self-tests also connects as a stranger and asks for warnings.
const TESTS_PER_FULL_TEST: usize = 20;

/// A self-test has several tries, because a busy node may drop any message.
const PROBES: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for sending a probe request, and again for its reply. It exceeds the longest wait for a turn in the queue, and
/// the tries together outlast an election.
const TRIP_TIMEOUT: Duration = TURN_WAIT_MAX.saturating_add(Duration::from_secs(1));

const WARNINGS_TIMEOUT: Duration = Duration::from_secs(3);

const TOO_SLOW: &str = "the node was too slow to relay the proxy's test message: check its load";
const UNANSWERED: &str = "the proxy's test request got no reply through the node: check that the cluster has a quorum, \
    the node's load and log, and mux_proxy_onion_messages_total for a flood of requests";
const NO_PATH: &str = "no replica has sent the offers' path";

/// What became of a probe request.
enum Trip {
    Completed,
    /// The proxy cannot send one, for a reason that does not affect payers.
    Unchecked(NodeProblem),
    /// The node does not take or relay messages.
    Blocked(NodeProblem),
    Unanswered,
}

/// Asks the node what keeps some payers from reaching it.
pub(crate) type Warnings = Arc<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>;

/// The one task of a transport.
pub(crate) struct Upkeep {
    pub(crate) transport: Arc<Transport>,
    pub(crate) node: Arc<dyn MessageNode>,
    pub(crate) warnings: Warnings,
}

impl Upkeep {
    /// Runs until the transport is stopped or no longer used.
    pub(crate) async fn run(self) {
        let (inbox, messages) = mpsc::channel(INBOX_MAX);
        let _stop = self.transport.stop.clone().drop_guard();
        tokio::select! {
            biased;
            () = self.transport.stop.cancelled() => {}
            never = self.stay_connected(inbox) => never,
            () = self.transport.serve(messages) => tracing::info!("no replica needs onion messages any more"),
        }
        self.transport.set_connection(None);
        report_is_up(false);
        report_queue_size(0);
    }

    async fn stay_connected(&self, inbox: mpsc::Sender<OnionMessage>) -> ! {
        let mut delay = RETRY_MIN;
        loop {
            let started_at = Instant::now();
            let problem = match self.node.connect(self.transport.keys.transport, inbox.clone()).await {
                Ok(connection) => self.use_until_closed(connection.into()).await,
                Err(problem) => problem,
            };
            self.report(Trip::Blocked(problem), Vec::new());
            if started_at.elapsed() >= STABLE_AFTER {
                delay = RETRY_MIN;
            }
            sleep(delay).await;
            delay = RETRY_MAX.min(delay * 2);
        }
    }

    async fn use_until_closed(&self, connection: Arc<dyn MessageConnection>) -> NodeProblem {
        self.transport.set_connection(Some(Arc::clone(&connection)));
        let problem = tokio::select! {
            problem = connection.closed() => problem,
            never = self.keep_checking(&*connection) => never,
        };
        self.transport.set_connection(None);
        problem
    }

    async fn keep_checking(&self, connection: &dyn MessageConnection) -> ! {
        loop {
            self.transport.wait_for_replica().await;
            let (for_stranger, warnings) = tokio::join!(
                self.relays_for_stranger(connection),
                timeout(WARNINGS_TIMEOUT, (self.warnings)())
            );
            let tests = if for_stranger == Ok(true) && warnings.is_ok() { TESTS_PER_FULL_TEST } else { 1 };
            let mut warnings = warnings.unwrap_or_else(|_| {
                vec![
                    "the node was too slow to report its addresses and permissions: check its load"
                        .to_owned(),
                ]
            });
            for _ in 0..tests {
                let trip = match &for_stranger {
                    Ok(false) => Trip::Blocked(NodeProblem(connection.silence_advice())),
                    Err(problem) if !connection.returns_probe() => Trip::Blocked(problem.clone()),
                    _ => Box::pin(self.test_trip(connection)).await,
                };
                if !self.transport.has_replicas() {
                    break;
                }
                let (is_blocked, is_unanswered) =
                    (matches!(trip, Trip::Blocked(_)), matches!(trip, Trip::Unanswered));
                // A node that refuses new peers still relays for those that it has.
                if !is_blocked && let Err(refusal) = &for_stranger {
                    warnings.push(refusal.0.clone());
                }
                self.report(trip, warnings.clone());
                // Without a pause, a probe request is waiting when a replica takes requests again.
                if !is_unanswered {
                    sleep(TEST_INTERVAL).await;
                }
                if is_blocked || is_unanswered {
                    break;
                }
            }
        }
    }

    async fn test_trip(&self, connection: &dyn MessageConnection) -> Trip {
        let mut trip = Trip::Unanswered;
        for _ in 0..PROBES {
            trip = self.send_probe_request(connection).await;
            if matches!(trip, Trip::Completed | Trip::Unchecked(_)) {
                break;
            }
        }
        trip
    }

    async fn send_probe_request(&self, connection: &dyn MessageConnection) -> Trip {
        let Some(path) = self.transport.path_to_probe() else {
            return Trip::Unchecked(NodeProblem(NO_PATH.to_owned()));
        };
        let peer = match connection.probe_peer().await {
            Ok(peer) => peer,
            Err(problem) => return Trip::Unchecked(problem),
        };
        let front = connection.node_id();
        let built = probe_request(&self.transport.keys.transport, &path, &front, &peer, &mut rand::rng());
        let Ok((request, path_key)) = built else {
            return Trip::Blocked(NodeProblem(format!(
                "the proxy serves the node {front}, at which the offers' path does not start: correct the front node's endpoint"
            )));
        };
        let replied = self.transport.expect_probe(path_key);
        match timeout(TRIP_TIMEOUT, connection.send_as_peer(request)).await {
            Ok(Ok(())) => {}
            Ok(Err(problem)) => return Trip::Blocked(problem),
            Err(_) => return Trip::Blocked(NodeProblem(TOO_SLOW.to_owned())),
        }
        match timeout(TRIP_TIMEOUT, replied).await {
            Ok(Ok(())) => Trip::Completed,
            _ => Trip::Unanswered,
        }
    }

    /// Returns whether a stranger's probe arrives, or why the last one could not be sent.
    async fn relays_for_stranger(&self, connection: &dyn MessageConnection) -> Result<bool, NodeProblem> {
        let tries = Box::pin(async {
            let mut result = Ok(false);
            for _ in 0..PROBES {
                result = self.send_probe(connection).await;
                if result == Ok(true) {
                    break;
                }
            }
            result
        });
        timeout(TEST_TIMEOUT, tries).await.unwrap_or_else(|_| Err(NodeProblem(TOO_SLOW.to_owned())))
    }

    async fn send_probe(&self, connection: &dyn MessageConnection) -> Result<bool, NodeProblem> {
        let transport_id = self.transport.keys.transport.public_key(SECP256K1);
        let (message, path_key) = probe(&connection.node_id(), &transport_id, &mut rand::rng());
        let arrived = self.transport.expect_probe(path_key);
        connection.send_as_stranger(message).await?;
        Ok(!connection.returns_probe() || matches!(timeout(PROBE_TIMEOUT, arrived).await, Ok(Ok(()))))
    }

    fn report(&self, trip: Trip, mut warnings: Vec<String>) {
        let (problem, trip_problem) = match trip {
            Trip::Completed => (String::new(), ""),
            Trip::Unchecked(why) => {
                warnings.push(format!("the trip of a request and its reply is unchecked, because {why}"));
                (String::new(), "")
            }
            Trip::Blocked(problem) => (problem.0, ""),
            Trip::Unanswered => (String::new(), UNANSWERED),
        };
        let failure = format!("{problem}{trip_problem}");
        report_is_up(failure.is_empty());
        let trip_problem = Some(trip_problem.to_owned());
        let status = MessageTransportStatus { problem, warnings, exchange_id: 0, trip_problem };
        if self.transport.status.borrow().as_ref() == Some(&status) {
            return;
        }
        match failure.as_str() {
            "" => tracing::info!("the node relays onion messages for offers"),
            problem => tracing::warn!(problem, "offers do not work through this node"),
        }
        for warning in &status.warnings {
            tracing::warn!(%warning, "some payers may be unable to use offers through this node");
        }
        self.transport.status.send_replace(Some(status));
    }
}
