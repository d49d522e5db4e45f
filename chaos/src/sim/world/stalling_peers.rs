//! Peers that receive preimages but stop signing. The cluster must force-close the channel in time, so that LND claims
//! the funds on chain.
//!
//! Blocks are mined until the force-close is due, as fast as is safe for the unaffected HTLCs.

use super::blocks::{self, STORM_EVERY};
use super::{backends::BackendFaults, environment::Environment, faults::ActiveFaults};
use super::{lnd_faults::LndFaultStep, replica_host::ReplicaHost};
use crate::lndsim::core::Command;
use crate::sim::{coverage::Condition, lnd::RunningLnd};
use mux_proto::lndsim::v1::{ChannelEntry, HtlcEntry, OpenChannelRequest, Stage, channel_entry::Status};
use rand::RngExt as _;
use std::collections::BTreeSet;

/// Blocks are mined all at once until this many remain before the earliest HTLC expiry. At that height, the cluster
/// does not fail any HTLC yet.
const SAFE: u32 = 45;
/// Blocks are mined one at a time from [`SAFE`] blocks before the expiry until this many remain. LND force-closes when
/// 16 remain, and the cluster must force-close [`MARGIN`] blocks earlier.
const LEFT: u32 = 27;
/// `links.rescue_margin_blocks` in runs with this fault.
pub(super) const MARGIN: u32 = 12;

/// The state of the fault in which a node's peers stop signing.
#[derive(Debug, Default)]
pub(super) struct StallingPeers {
    at: Option<usize>,
    /// The channels with settled HTLCs that do not become final.
    channels: BTreeSet<u64>,
    /// The channels already known to be closed, including those that the simulation closed.
    closed: BTreeSet<u64>,
}

impl StallingPeers {
    /// Records that the simulation itself closes a channel.
    pub(super) fn record_close(&mut self, chan_id: u64) {
        self.closed.insert(chan_id);
    }

    pub(super) fn end(&mut self) {
        self.at = None;
        self.channels.clear();
    }

    /// Makes the peers of this node stop signing.
    pub(super) fn begin(&mut self, env: &Environment, faults: &mut ActiveFaults, at: usize) -> bool {
        if self.at.is_some() {
            return false;
        }
        self.at = Some(at);
        let limit = if faults.rng.random_bool(0.5) { Stage::Sent } else { Stage::Signed };
        env.limit_stage(at, limit);
        faults.lnd_ends_within(env.now, 10_000..=25_000, LndFaultStep::Sign(at));
        true
    }

    /// Mines blocks toward the height at which the cluster must force-close.
    pub(super) fn advance(&mut self, env: &Environment, backends: &BackendFaults) {
        let Some(at) = self.at.filter(|_| env.now.is_multiple_of(STORM_EVERY)) else { return };
        let Some(node) = env.lnds[at].running() else { return };
        // Do not mine while a node is down, because its HTLCs could expire before it restarts.
        if env.lnds.iter().any(|lnd| !lnd.is_up()) {
            return;
        }
        let stranded: Vec<HtlcEntry> = open(&node).filter(is_stranded).collect();
        self.channels.extend(stranded.iter().map(|htlc| htlc.chan_id));
        self.replace_closed_channels(env, at, &node);
        // End the fault if a dust HTLC is affected. It would be lost on chain, which the cluster cannot prevent.
        if stranded.iter().any(|htlc| htlc.dust) {
            self.end();
            return env.limit_stage(at, Stage::Final);
        }
        if stranded.is_empty() {
            return;
        }
        let expiries = env.nodes().flat_map(|node| open(&node).collect::<Vec<_>>());
        let Some(first) = expiries.map(|htlc| htlc.incoming_expiry).min() else { return };
        match first.saturating_sub(env.chain.height()) {
            left if left > SAFE => blocks::mine(env, backends, left - SAFE),
            left if left > LEFT => blocks::mine(env, backends, 1),
            _ => {}
        }
    }

    /// Detects the channels that the cluster has force-closed, and opens replacements.
    fn replace_closed_channels(&mut self, env: &Environment, at: usize, node: &RunningLnd) {
        let gone = |channel: &&ChannelEntry| {
            channel.status() != Status::Open && self.channels.contains(&channel.chan_id)
        };
        let gone: Vec<u64> =
            node.state().channels.iter().filter(gone).map(|channel| channel.chan_id).collect();
        for chan_id in gone {
            self.channels.remove(&chan_id);
            if self.closed.insert(chan_id) {
                env.log_lnd(at, format_args!("protective force-close of channel {chan_id}"));
                env.coverage.met(Condition::Rescued);
                env.lnds[at].command(Command::OpenChannel(OpenChannelRequest::default()));
            }
        }
    }
}

/// Checks that only a current or former link owner force-closes a node's channels.
pub(super) fn check_force_closes(env: &Environment) {
    for (by, lnd) in env.network.take_closes_by_non_owners() {
        let replica = env.replica_at(by).map(ReplicaHost::id);
        let (Some(id), Some(lnd)) = (replica, env.lnd_at(lnd)) else { continue };
        let alias = lnd.alias();
        let text = format!("replica {id} force-closed a channel of {alias} without ever owning its link");
        env.violated(text);
    }
}

fn open(node: &RunningLnd) -> impl Iterator<Item = HtlcEntry> + use<> {
    node.ledger().htlcs.into_iter().filter(|htlc| htlc.r#final.is_none() && htlc.stage() != Stage::Vanished)
}

/// Returns whether the payer has the preimage, or is about to get it, while the settlement is not irrevocably
/// committed.
fn is_stranded(htlc: &HtlcEntry) -> bool {
    matches!(htlc.stage(), Stage::Sent | Stage::Signed)
        && htlc.answers.iter().any(|answer| answer.action == "SETTLE" && answer.error.is_empty())
}
