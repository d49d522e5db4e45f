use crate::webhook;
use mux_raft::blocking::BlockingRunner;
use mux_raft::clock::{Clock, SystemClock};
use muxd_front_node::{LndNet, TlsNet, VerifiedNodes};
use std::sync::Arc;

/// A replica's external dependencies other than consensus: front nodes, time and threads. Simulations supply their own.
#[derive(Clone)]
pub struct NodeWiring {
    /// The transport to the front nodes.
    pub lnd: Arc<dyn LndNet>,
    /// The front nodes whose identity has already been verified.
    pub met: VerifiedNodes,
    /// The executor for blocking work, which must never wait for the network.
    pub blocking: BlockingRunner,
    /// The wall clock for invoice timestamps.
    pub clock: Arc<dyn Clock>,
    /// The setup for delivering webhooks.
    pub webhooks: webhook::WebhookConfig,
}

impl Default for NodeWiring {
    fn default() -> Self {
        Self {
            lnd: Arc::new(TlsNet),
            met: VerifiedNodes::default(),
            blocking: BlockingRunner::on_threads(),
            clock: Arc::new(SystemClock::new()),
            webhooks: webhook::WebhookConfig::default(),
        }
    }
}
