use crate::webhook;
use mux_raft::blocking::Blocking;
use mux_raft::clock::{Clock, SystemClock};
use muxd_front_node::{Acquaintances, LndNet, TlsNet};
use std::sync::Arc;

/// What a replica meets besides consensus: front nodes, time, threads. Simulations bring their own.
#[derive(Clone)]
pub struct NodeWiring {
    /// How front nodes are reached.
    pub lnd: Arc<dyn LndNet>,
    /// Which of them are known already.
    pub met: Acquaintances,
    /// How what blocks is run. Never waits for a network.
    pub blocking: Blocking,
    /// The wall clock that invoices are dated by.
    pub clock: Arc<dyn Clock>,
    /// How webhooks are delivered.
    pub webhooks: webhook::Setup,
}

impl Default for NodeWiring {
    fn default() -> Self {
        Self {
            lnd: Arc::new(TlsNet),
            met: Acquaintances::default(),
            blocking: Blocking::on_threads(),
            clock: Arc::new(SystemClock::new()),
            webhooks: webhook::Setup::default(),
        }
    }
}
