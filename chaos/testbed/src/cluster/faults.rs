//! Injects random faults that the cluster must tolerate: they affect at most a minority of replicas at a time, and any
//! number of LND nodes.

use super::{Cluster, ClusterError, RelayState};
use crate::payer::PeerError;
use mux_proto::lndsim::v1::{
    ChannelRef, CutStreamsRequest, Power, RestartRequest, SetHeightRequest, SetStageLimitRequest, Stage,
    cut_streams_request::Mode, restart_request::Phase,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;
use tonic::{Code, Status};

/// Number of injected faults, by name.
pub type FaultCounts = BTreeMap<&'static str, u64>;

/// A fault injector. The seed determines the kind, target and timing of each fault.
pub struct RandomFaultInjector {
    rng: StdRng,
    counts: FaultCounts,
    /// The faulty replica's index, its recovery time, and whether it is paused rather than killed.
    victim: Option<(usize, Instant, bool)>,
    /// The replica and LND whose connection is cut or stalled, and its recovery time.
    relay_fault: Option<(usize, usize, Instant)>,
}

impl RandomFaultInjector {
    /// Creates an injector with no active faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), counts: FaultCounts::new(), victim: None, relay_fault: None }
    }

    /// Injects faults for `duration`, then repairs all of them.
    ///
    /// # Errors
    /// [`ClusterError`] if a process cannot be signalled or started, or an LND does not respond.
    pub async fn run(
        mut self,
        cluster: &mut Cluster,
        duration: Duration,
    ) -> Result<FaultCounts, ClusterError> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            let pause = self.rng.random_range(100..900);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.repair_replica(cluster, false)?;
            self.repair_relay(cluster, false);
            if self.victim.is_none() && self.rng.random_bool(0.6) {
                self.break_replica(cluster).await?;
            } else {
                self.break_lnd(cluster).await?;
            }
        }
        self.repair_replica(cluster, true)?;
        self.repair_relay(cluster, true);
        Ok(self.counts)
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    async fn break_replica(&mut self, cluster: &mut Cluster) -> Result<(), ClusterError> {
        let at = match self.rng.random_range(0..3) {
            // Losing the leader is the most important case.
            0 => cluster.leader().await.unwrap_or(0),
            _ => self.rng.random_range(0..cluster.replicas.len()),
        };
        let down = Duration::from_millis(self.rng.random_range(200..4_000));
        let paused = self.rng.random_bool(0.5);
        let process = &mut cluster.replicas[at].process;
        if paused {
            process.pause()?;
            self.count("replica paused");
        } else {
            process.kill().await?;
            self.count("replica killed");
        }
        self.victim = Some((at, Instant::now() + down, paused));
        Ok(())
    }

    fn repair_replica(&mut self, cluster: &mut Cluster, at_once: bool) -> Result<(), ClusterError> {
        let Some((at, until, paused)) = self.victim else { return Ok(()) };
        if !at_once && Instant::now() < until {
            return Ok(());
        }
        self.victim = None;
        if paused {
            cluster.replicas[at].process.resume()?;
        } else {
            cluster.restart_replica(at)?;
        }
        Ok(())
    }

    /// Cuts or stalls one connection between a replica and an LND. Does nothing in a cluster without TCP relays.
    fn break_relay(&mut self, cluster: &Cluster) {
        if self.relay_fault.is_some() || cluster.ways.is_empty() {
            return;
        }
        let replica = self.rng.random_range(0..cluster.ways.len());
        let lnd = self.rng.random_range(0..cluster.ways[replica].len());
        let (relay_fault, what) = if self.rng.random_bool(0.5) {
            (RelayState::Cut, "connection cut")
        } else {
            (RelayState::Stalled, "connection stalled")
        };
        cluster.ways[replica][lnd].set(relay_fault);
        self.count(what);
        let down = Duration::from_millis(self.rng.random_range(200..6_000));
        self.relay_fault = Some((replica, lnd, Instant::now() + down));
    }

    fn repair_relay(&mut self, cluster: &Cluster, at_once: bool) {
        if let Some((replica, lnd, until)) = self.relay_fault
            && (at_once || Instant::now() >= until)
        {
            cluster.ways[replica][lnd].set(RelayState::Open);
            self.relay_fault = None;
        }
    }

    async fn break_lnd(&mut self, cluster: &mut Cluster) -> Result<(), ClusterError> {
        let at = self.rng.random_range(0..cluster.lnds.len());
        let mut control = cluster.lnds[at].control();
        match self.rng.random_range(0..12) {
            10 | 11 => {
                self.break_relay(cluster);
                Ok(())
            }
            0 | 1 => {
                self.count("lnd restarted");
                let down = Phase { power: Power::Down.into(), duration_ms: self.rng.random_range(10..1_500) };
                let starting =
                    Phase { power: Power::RpcActive.into(), duration_ms: self.rng.random_range(0..300) };
                let graceful = self.rng.random_bool(0.5);
                let request =
                    RestartRequest { phases: vec![down, starting], graceful, peers_stay_offline: false };
                ignore_precondition(control.restart(request).await)
            }
            2 => {
                self.count("lnd process killed");
                cluster.restart_lnd(at).await
            }
            3 | 4 => {
                self.count("streams cut");
                let hold_slot_ms = self.rng.random_range(0..500);
                let request =
                    CutStreamsRequest { mode: Mode::Reset.into(), hold_slot_ms, all_connections: true };
                ignore_precondition(control.cut_streams(request).await)
            }
            5 | 6 => {
                self.count("peer flapped");
                let channels = cluster.lnds[at].state().await?.channels;
                let chan_id = channels[self.rng.random_range(0..channels.len())].chan_id;
                ignore_precondition(control.peer_flap(ChannelRef { chan_id }).await)
            }
            7 => {
                self.count("resolutions delayed");
                let limit = [Stage::Mailbox, Stage::Sent, Stage::Signed][self.rng.random_range(0..3)];
                let release_after_ms = self.rng.random_range(50..1_500);
                let request = SetStageLimitRequest { chan_id: 0, limit: limit.into(), release_after_ms };
                ignore_precondition(control.set_stage_limit(request).await)
            }
            _ => {
                self.count("block mined");
                self.mine(cluster).await
            }
        }
    }

    /// Mines a block on the shared chain. A node that is down sees the new tip when it restarts.
    async fn mine(&mut self, cluster: &Cluster) -> Result<(), ClusterError> {
        let mut height = 0;
        for lnd in &cluster.lnds {
            let chain = lnd.state().await?.chain.unwrap_or_default();
            height = height.max(chain.tip_height);
        }
        for lnd in &cluster.lnds {
            ignore_precondition(lnd.control().set_height(SetHeightRequest { height: height + 1 }).await)?;
        }
        Ok(())
    }
}

/// Ignores a fault that the node rejects in its current state, for example because it is down.
fn ignore_precondition<T>(result: Result<tonic::Response<T>, Status>) -> Result<(), ClusterError> {
    match result {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::FailedPrecondition => Ok(()),
        Err(status) => Err(PeerError::Unavailable(status.to_string()).into()),
    }
}
