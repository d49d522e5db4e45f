//! Checks the handling of ghost HTLCs: HTLCs that LND replays although they were resolved long ago. LND can mistake the
//! response to a ghost for a response to another HTLC on the same channel, and may then never replay that one. A
//! replica must therefore not respond to a ghost while another HTLC is pending on the channel.

use super::{environment::Environment, invariants::InvariantChecker};
use crate::sim::host::{HostClock, HostId};
use crate::sim::net::{SentFail, SentHtlc};
use mux_proto::lndsim::v1::{ChannelEntry, HtlcEntry, Stage, channel_entry::Status};
use mux_raft::types::CircuitKey;
use std::collections::BTreeMap;

/// How long a replica must wait after receiving a ghost HTLC before it may fail it, in milliseconds. Replicas fail back
/// any HTLC that they could not verify within a minute.
const GIVEN_BACK_AFTER_MS: u64 = 55_000;

/// One delivery of an HTLC: the replica's host, the LND node's host, and the channel and HTLC IDs.
type HtlcDelivery = (HostId, HostId, (u64, u64));

/// The delivered ghost HTLCs that the Raft log does not consider open, each with its delivery time in Unix
/// milliseconds.
#[derive(Debug, Default)]
pub(super) struct GhostHtlcs(BTreeMap<HtlcDelivery, u64>);

impl GhostHtlcs {
    /// Records the ghosts among the HTLCs that LND nodes have just sent, before any replica receives them.
    pub(super) fn record(&mut self, env: &Environment, checker: &InvariantChecker) {
        for sent in env.network.take_deliveries() {
            let delivery = (sent.to, sent.by, sent.htlc);
            self.0.remove(&delivery);
            if is_ghost(env, checker, &sent) {
                self.0.insert(delivery, HostClock::wall_at(env.now));
            }
        }
    }

    /// Returns a violation if a replica failed a ghost HTLC too early.
    pub(super) fn ghost_failed_too_early(&mut self, env: &Environment, sent: &SentFail) -> Option<String> {
        let delivered_ms = self.0.remove(&(sent.by, sent.at, sent.htlc))?;
        let (chan_id, htlc_id) = sent.htlc;
        let lnd = env.lnd_at(sent.at)?;
        let node = lnd.running()?;
        let is_open = |channel: &ChannelEntry| channel.chan_id == chan_id && channel.status() == Status::Open;
        if !node.state().channels.iter().any(is_open) {
            return None;
        }
        let waits = |htlc: &&HtlcEntry| {
            htlc.chan_id == chan_id && htlc.added_unix_ms < delivered_ms && is_pending(htlc.stage())
        };
        let other = node.ledger().htlcs.iter().find(waits).map(|htlc| htlc.htlc_id)?;
        let is_late = HostClock::wall_at(env.now).saturating_sub(delivered_ms) >= GIVEN_BACK_AFTER_MS;
        (!is_late).then(|| {
            format!(
                "responded to the already resolved HTLC {htlc_id} on {}'s channel {chan_id} while HTLC {other} was pending there",
                lnd.alias()
            )
        })
    }
}

/// Returns whether the HTLC is a ghost. An HTLC does not count as one while the replica's state lacks its final
/// resolution, because the replica then repeats the recorded decision immediately.
fn is_ghost(env: &Environment, checker: &InvariantChecker, sent: &SentHtlc) -> bool {
    let (chan_id, htlc_id) = sent.htlc;
    let Some(lnd) = env.lnd_at(sent.by) else { return false };
    let entry = lnd.running().and_then(|node| node.htlc(chan_id, htlc_id));
    let replica = env.replica_at(sent.to);
    let Some(seen) = replica.and_then(|host| host.replica()).filter(|_| entry.is_some_and(|it| is_over(&it)))
    else {
        return false;
    };
    let key = CircuitKey { node: lnd.node(), chan_id, htlc_id };
    seen.read(|state| match state.receiving.htlc(&key) {
        Some(known) => known.final_state.is_final(),
        None => state.applied().index >= checker.entries(),
    })
}

/// Returns whether an HTLC is resolved, so that a response no longer affects it.
pub(super) fn is_over(htlc: &HtlcEntry) -> bool {
    htlc.r#final.is_some() || htlc.stage() == Stage::Vanished
}

/// Returns whether LND lists an HTLC as pending, because the peer has not revoked the commitment that contains it.
fn is_pending(stage: Stage) -> bool {
    matches!(stage, Stage::Locked | Stage::Mailbox | Stage::Sent | Stage::Signed)
}
