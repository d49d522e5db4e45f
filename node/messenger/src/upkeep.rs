//! Keeps a transport connected to its node, and tests that the node relays messages in both directions.

use crate::node::{MessageConnection, MessageNode, NodeProblem};
use crate::transport::{Transport, report_queue_size};
use futures::future::BoxFuture;
use metrics::gauge;
use mux_proto::mux::proxy::v1::MessageTransportStatus;
use muxd_offers::message::{OnionMessage, probe};
use secp256k1::SECP256K1;
use std::convert::Infallible;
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

/// The interval between self-tests, and the time for the tries of one probe. They bound the age of a reported success.
const TEST_INTERVAL: Duration = Duration::from_secs(15);
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// While the node is healthy, only one in this many self-tests also connects as a stranger and asks for warnings.
const TESTS_PER_FULL_TEST: usize = 20;

/// A self-test has several tries, because a busy node may drop any message.
const PROBES: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const WARNINGS_TIMEOUT: Duration = Duration::from_secs(3);

const TOO_SLOW: &str = "the node was too slow to relay the proxy's test message: check its load";
const LOST: &str = "the node took the proxy's test message, but did not relay it: check its load and its log";

/// How a probe reaches the node.
#[derive(Clone, Copy)]
enum Origin {
    /// On a new connection, as a payer's request does.
    Stranger,
    /// As a reply does. The node then delivers it as it delivers a request.
    Cluster,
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
            never = self.stay_connected(inbox) => match never {},
            () = self.transport.serve(messages) => tracing::info!("no replica needs onion messages any more"),
        }
        self.transport.set_connection(None);
        gauge!("mux_proxy_onion_transport_up").set(0.0);
        report_queue_size(0);
    }

    async fn stay_connected(&self, inbox: mpsc::Sender<OnionMessage>) -> Infallible {
        let mut delay = RETRY_MIN;
        loop {
            let started_at = Instant::now();
            let problem = match self.node.connect(self.transport.keys.transport, inbox.clone()).await {
                Ok(connection) => self.use_until_closed(connection.into()).await,
                Err(problem) => problem,
            };
            self.report(problem.0, Vec::new());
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
            never = self.keep_checking(&*connection) => match never {},
        };
        self.transport.set_connection(None);
        problem
    }

    async fn keep_checking(&self, connection: &dyn MessageConnection) -> Infallible {
        loop {
            let (for_stranger, warnings) = tokio::join!(
                self.relays(connection, Origin::Stranger),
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
                let problem = match for_stranger {
                    Ok(false) => connection.silence_advice(),
                    _ => self.round_trip_problem(connection).await,
                };
                let works = problem.is_empty();
                // A node that refuses new peers still relays for those that it has.
                if works && let Err(refusal) = &for_stranger {
                    warnings.push(refusal.0.clone());
                }
                self.report(problem, warnings.clone());
                sleep(TEST_INTERVAL).await;
                if !works {
                    break;
                }
            }
        }
    }

    /// Returns why a message does not travel through the node and back, or an empty text if it does.
    async fn round_trip_problem(&self, connection: &dyn MessageConnection) -> String {
        let origin = if connection.returns_probe() { Origin::Cluster } else { Origin::Stranger };
        match self.relays(connection, origin).await {
            Ok(true) => String::new(),
            Ok(false) => LOST.to_owned(),
            Err(problem) => problem.0,
        }
    }

    /// Returns whether a probe arrives, or why the last one could not be sent.
    async fn relays(&self, connection: &dyn MessageConnection, origin: Origin) -> Result<bool, NodeProblem> {
        let tries = Box::pin(async {
            let mut result = Ok(false);
            for _ in 0..PROBES {
                result = self.send_probe(connection, origin).await;
                if result == Ok(true) {
                    break;
                }
            }
            result
        });
        timeout(TEST_TIMEOUT, tries).await.unwrap_or_else(|_| Err(NodeProblem(TOO_SLOW.to_owned())))
    }

    async fn send_probe(
        &self,
        connection: &dyn MessageConnection,
        origin: Origin,
    ) -> Result<bool, NodeProblem> {
        let transport_id = self.transport.keys.transport.public_key(SECP256K1);
        let (message, path_key) = probe(&connection.node_id(), &transport_id, &mut rand::rng());
        let arrived = self.transport.expect_probe(path_key);
        match origin {
            Origin::Stranger => connection.send_as_stranger(message).await?,
            Origin::Cluster => connection.send(message).await?,
        }
        Ok(!connection.returns_probe() || matches!(timeout(PROBE_TIMEOUT, arrived).await, Ok(Ok(()))))
    }

    fn report(&self, problem: String, warnings: Vec<String>) {
        gauge!("mux_proxy_onion_transport_up").set(if problem.is_empty() { 1.0 } else { 0.0 });
        let status = MessageTransportStatus { problem, warnings, exchange_id: 0 };
        if self.transport.status.borrow().as_ref() == Some(&status) {
            return;
        }
        match status.problem.as_str() {
            "" => tracing::info!("the node relays onion messages for offers"),
            problem => tracing::warn!(problem, "offers do not work through this node"),
        }
        for warning in &status.warnings {
            tracing::warn!(%warning, "some payers cannot use offers through this node");
        }
        self.transport.status.send_replace(Some(status));
    }
}
