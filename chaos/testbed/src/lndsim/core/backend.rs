//! Models a stalled chain backend (btcd or bitcoind): which calls block and which continue (rpcserver.go,
//! chainntnfs/btcdnotify/btcd.go, lnd.go, server.go).
//!
//! Links, the interceptor and the event streams do not need the backend. No blocks are announced during a stall; they
//! all arrive when the backend resumes.

use super::{Core, Rejected, Reply, memory::TimerEvent};
use mux_proto::lndsim::v1::{self as ctl, Power};

/// Milliseconds until LND shuts down because its backend is stalled. The health check runs within a minute and makes
/// three attempts of 30 s, two minutes apart (config.go, `defaultChain…`; healthcheck/healthcheck.go).
const HEALTH_CHECK_TIMEOUT_MS: u64 = (60 + 3 * 30 + 2 * 120) * 1_000;

/// A kind of query that can block, usually on the chain backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingQuery {
    /// `GetInfo`, `PendingChannels` and `CloseChannel`, which query the best block first.
    BestBlock,
    /// `RegisterBlockEpochNtfn` without a starting block.
    Blocks,
    /// `RegisterBlockEpochNtfn` with a starting block. LND fetches the missed blocks from the backend, and notifies no
    /// other client of blocks until it has them.
    BlocksSince,
    /// `ListChannels`, which needs only LND's database. The database may be busy.
    Channels,
    /// `LookupHtlcResolution`, which also needs only the database.
    Resolutions,
    /// `GetChanInfo`, which reads the graph from the database.
    Graph,
}

impl Core {
    /// Returns whether this kind of query completes without blocking. `ClosedChannels` never blocks.
    #[must_use]
    pub fn answers(&self, query: BlockingQuery) -> bool {
        let stopped = self.db.chain.backend_stopped;
        match query {
            BlockingQuery::BestBlock | BlockingQuery::BlocksSince => !stopped,
            BlockingQuery::Blocks => !stopped || !self.mem.notifier_waits,
            BlockingQuery::Channels => !self.db.settings.lists_wait,
            BlockingQuery::Resolutions => !self.mem.lookups_wait,
            BlockingQuery::Graph => !self.mem.graph_waits,
        }
    }

    /// Handles a block subscription with a starting block. If the backend is stalled, later subscriptions hang too.
    pub(super) fn missed_blocks_requested(&mut self) {
        self.mem.notifier_waits |= self.db.chain.backend_stopped;
    }

    pub(super) fn stop_backend(&mut self, request: &ctl::StopChainBackendRequest) -> Result<Reply, Rejected> {
        if request.stop == self.db.chain.backend_stopped {
            return Ok(Reply::Done);
        }
        self.db.chain.backend_stopped = request.stop;
        self.dirty.chain = true;
        self.mem.notifier_waits = request.stop && request.amid_block;
        if request.stop {
            self.mem.backend_stopped_ms = self.now_ms;
            self.mem.schedule(self.now_ms.saturating_add(HEALTH_CHECK_TIMEOUT_MS), TimerEvent::HealthCheck);
        } else {
            self.follow_chain();
        }
        Ok(Reply::Done)
    }

    /// Shuts LND down if the backend was stalled for the whole health check. After the restart, LND waits for the
    /// backend.
    pub(super) fn check_health(&mut self) {
        let long = self.now_ms.saturating_sub(self.mem.backend_stopped_ms) >= HEALTH_CHECK_TIMEOUT_MS;
        if self.db.chain.backend_stopped && long && self.mem.power == Power::ServerActive {
            let restart = ctl::RestartRequest { graceful: true, ..ctl::RestartRequest::default() };
            drop(self.restart(&restart));
        }
    }

    /// Returns whether startup must wait in RPC_ACTIVE. LND starts its links only once it has all blocks and the newest
    /// is recent (lnd.go, "Waiting for chain backend to finish sync").
    pub(super) fn waits_for_chain(&self) -> bool {
        self.db.chain.backend_stopped || !self.db.chain.is_synced(self.now_ms)
    }
}
