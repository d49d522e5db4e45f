//! Keeps a transport connected to its node, and tests that the node relays a stranger's message to it.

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

/// The interval between self-tests, after a success and after a failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);

/// A self-test has several tries, because a busy node may drop any message.
const PROBES: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const WARNINGS_TIMEOUT: Duration = Duration::from_secs(3);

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
        let mut has_relayed = false;
        loop {
            let (relays, warnings) =
                tokio::join!(self.relays(connection), timeout(WARNINGS_TIMEOUT, (self.warnings)()));
            let interval =
                if relays == Ok(true) && warnings.is_ok() { CHECK_INTERVAL } else { RECHECK_INTERVAL };
            let mut warnings = warnings.unwrap_or_else(|_| {
                vec![
                    "the node was too slow to report its addresses and permissions: check its load"
                        .to_owned(),
                ]
            });
            has_relayed |= relays == Ok(true);
            let problem = match relays {
                Ok(true) => String::new(),
                Ok(false) => connection.silence_advice(),
                // The node has not restarted, so it still relays for the peers that it has.
                Err(problem) if has_relayed && connection.returns_probe() => {
                    warnings.push(problem.0);
                    String::new()
                }
                Err(problem) => problem.0,
            };
            self.report(problem, warnings);
            sleep(interval).await;
        }
    }

    /// Returns whether a probe arrives, or why none can be sent.
    async fn relays(&self, connection: &dyn MessageConnection) -> Result<bool, NodeProblem> {
        let transport_id = self.transport.keys.transport.public_key(SECP256K1);
        for _ in 0..PROBES {
            let (message, path_key) = probe(&connection.node_id(), &transport_id, &mut rand::rng());
            let arrived = self.transport.expect_probe(path_key);
            connection.send_as_stranger(message).await?;
            if !connection.returns_probe() || matches!(timeout(PROBE_TIMEOUT, arrived).await, Ok(Ok(()))) {
                return Ok(true);
            }
        }
        Ok(false)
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
