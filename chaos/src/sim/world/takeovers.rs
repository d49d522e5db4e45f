//! Checks that a front node's stream is taken over immediately when its owner crashes, and that a healthy stream is
//! never dropped. A node rejects all HTLCs while its stream has no client.

use super::{environment::Environment, health::ClusterHealth};
use crate::sim::{coverage::Condition, host::HostId, time::SimTime};
use mux_raft::types::NodePubkey;
use muxd_replica::link::LinkPhase;
use std::collections::BTreeMap;
use std::time::Duration;

/// The cluster must have been healthy for this long before the check assumes that a standby replica is connected and
/// waiting.
const CALM: Duration = Duration::from_secs(4);

/// The time limit for a stream to be without a client during a planned move.
const MOVED_WITHIN: Duration = Duration::from_secs(1);

/// The time limit for a standby replica to take over a crashed owner's stream, excluding network delay.
const TAKEN_WITHIN: Duration = Duration::from_millis(100);

/// The number of sequential messages in a takeover: the crash notification, one attempt to open the stream that comes
/// too early, and one that succeeds.
const MESSAGES: u32 = 7;

/// The longest network delay at which the takeover time is still checked.
const DELAY_MAX: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(super) struct TakeoverChecker {
    calm_since: SimTime,
    orphans: Vec<OrphanedStream>,
    /// The streams that no fault affects, by LND node.
    kept: BTreeMap<usize, StableStream>,
}

/// A stream that has no reason to close.
#[derive(Clone, Copy, Debug)]
struct StableStream {
    /// The time since which the stream has had a client without any fault.
    since: SimTime,
    /// The last time at which the stream was seen with a client.
    held_at: SimTime,
}

#[derive(Debug)]
struct OrphanedStream {
    /// The index of the LND node. `streams` is the number of streams that it had accepted when the owner crashed.
    lnd: usize,
    streams: u64,
    /// The host of the owner, which crashed at `since`.
    owner: HostId,
    since: SimTime,
}

impl TakeoverChecker {
    /// Records the streams of a replica that is about to be killed, so that their takeover time can be checked.
    pub(super) fn record_orphans(&mut self, env: &Environment, at: usize) {
        let calm = env.now.since(self.calm_since) > CALM;
        let host = &env.hosts[at];
        let (Some(seen), owner, since) = (host.replica().filter(|_| calm), host.host_id(), env.now) else {
            return;
        };
        for link in seen.links.status().into_iter().filter(|link| link.phase == LinkPhase::Up) {
            let Some(lnd) = env.lnds.iter().position(|lnd| lnd.node() == link.node) else { continue };
            let Some(streams) = env.lnds[lnd].running().map(|node| node.state().streams_accepted) else {
                continue;
            };
            self.orphans.push(OrphanedStream { lnd, streams, owner, since });
        }
    }

    /// Cancels the takeover checks when several replicas go down at once, because no standby may be left.
    pub(super) fn clear_orphans(&mut self) {
        self.orphans.clear();
    }

    /// Resets the dropped-stream check when a replica exits, because the next check could miss a quick restart.
    pub(super) fn clear_stable_streams(&mut self) {
        self.kept.clear();
    }

    /// Checks whether the streams of crashed owners were taken over in time.
    pub(super) fn check(&mut self, health: &ClusterHealth<'_>) {
        let network = &health.env.swarm.network;
        let delay = Duration::from_millis(*network.delay_ms.end());
        let by_chance = network.slow > 0.0 || network.lose > 0.0 || network.stray > 0.0;
        let moved_within = MOVED_WITHIN + delay * MESSAGES;
        self.check_stable_streams(health, moved_within);
        if by_chance || delay > DELAY_MAX {
            return;
        }
        let dead = self.orphans.first().map(|orphan| orphan.owner);
        if !health.is_healthy(dead) {
            self.orphans.clear();
            self.calm_since = health.env.now;
            return;
        }
        let within = TAKEN_WITHIN + delay * MESSAGES;
        for orphan in std::mem::take(&mut self.orphans) {
            let lnd = &health.env.lnds[orphan.lnd];
            let taken = if health.env.swarm.lnds.proxies {
                // With a proxy, LND's own stream does not change.
                is_served(health.env, lnd.node())
            } else {
                lnd.running().is_some_and(|node| node.state().streams_accepted > orphan.streams)
            };
            if taken {
                health.env.coverage.met(Condition::TakenAtOnce);
            } else if health.env.now.since(orphan.since) > within {
                health.env.violated(format!(
                    "no replica took over the stream of {} after its owner crashed at {}",
                    lnd.alias(),
                    orphan.since
                ));
            } else {
                self.orphans.push(orphan);
            }
        }
    }

    /// Checks that every stream keeps a client while the cluster is healthy and no delay can make a replica appear
    /// down. A stalled chain backend is no reason to drop a stream.
    fn check_stable_streams(&mut self, health: &ClusterHealth<'_>, moved_within: Duration) {
        if health.env.leader().is_none() || !health.all_seem_up() {
            self.kept.clear();
            return;
        }
        let now = health.env.now;
        for (at, lnd) in health.env.lnds.iter().enumerate() {
            if lnd.running().is_some_and(|node| node.state().interceptor_connected) {
                self.kept.entry(at).or_insert(StableStream { since: now, held_at: now }).held_at = now;
                continue;
            }
            let Some(kept) = self.kept.get(&at).copied() else { continue };
            if now.since(kept.held_at) < moved_within {
                continue;
            }
            self.kept.remove(&at);
            if kept.held_at.since(kept.since) > CALM {
                health.env.violated(format!(
                    "the stream of {} was dropped at {} in a healthy cluster",
                    lnd.alias(),
                    kept.held_at
                ));
            }
        }
    }
}

/// Returns whether the node's proxy is serving a running replica.
fn is_served(env: &Environment, node: NodePubkey) -> bool {
    let links = env.replicas().flat_map(|seen| seen.links.status());
    let mut of_node = links.filter(|link| link.node == node);
    of_node.any(|link| matches!(link.phase, LinkPhase::Up | LinkPhase::Joining | LinkPhase::Degraded))
}
