//! Owns the tasks that find the final resolutions of a front node's HTLCs.
//!
//! The lookups (`finals`) run only while this replica holds the interceptor stream. The verification (`claims`) lasts as
//! long as the connection, because it can read blocks for longer than one replica owns the link. A former owner
//! therefore finishes the verifications that it has begun. Its results need no link session to enter the Raft log.

use super::claims::{self, OnChainClaim};
use super::finals::{self, HtlcUpdate};
use mux_raft::blocking::BlockingRunner;
use mux_raft::consensus::Consensus;
use mux_raft::types::NodePubkey;
use muxd_common::task;
use muxd_front_node::LndClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

/// The tasks of one connection to a front node. Dropping this stops them.
pub(crate) struct ResolutionTasks {
    /// The results of both tasks, in the order in which they were found.
    pub(crate) updates: mpsc::Receiver<HtlcUpdate>,
    client: LndClient,
    findings: mpsc::Sender<HtlcUpdate>,
    claims: watch::Sender<Vec<OnChainClaim>>,
    lookups: Option<AbortOnDropHandle<()>>,
    _verification: AbortOnDropHandle<()>,
}

impl ResolutionTasks {
    /// Starts the verification, which is idle until the lookups find an HTLC on chain.
    pub(crate) fn new(client: LndClient, blocking: BlockingRunner, updates_max: usize) -> Self {
        let (findings, updates) = mpsc::channel(updates_max);
        let (claims, published) = watch::channel(Vec::new());
        let verification = claims::verify(client.clone(), blocking, published, findings.clone());
        let _verification = AbortOnDropHandle::new(task::spawn(verification));
        Self { updates, client, findings, claims, lookups: None, _verification }
    }

    pub(crate) fn start_lookups(
        &mut self,
        consensus: Arc<dyn Consensus>,
        node: NodePubkey,
        interval: Duration,
    ) {
        let (client, claims, findings) = (self.client.clone(), self.claims.clone(), self.findings.clone());
        let lookups = finals::follow(client, consensus, node, interval, claims, findings);
        self.lookups = Some(AbortOnDropHandle::new(task::spawn(lookups)));
    }

    pub(crate) fn stop_lookups(&mut self) {
        self.lookups = None;
    }
}
