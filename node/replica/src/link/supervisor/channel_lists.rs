//! Publishes the node's channel list, and reports the channels' slots and verification to the Raft log.

use super::Supervisor;
use crate::link::reach::{ChannelList, ListedChannel};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time for a proposal to commit.
const VERIFY_RETRY: Duration = Duration::from_secs(1);

impl Supervisor {
    pub(super) fn publish_channels(&mut self, channels: Arc<[ListedChannel]>) {
        self.slots.listed(channels.iter().map(|listed| (listed.channel.id, listed.channel.slots)));
        let height = self.parts.status.read().tip.map_or(0, |tip| tip.height);
        self.parts.connection.listed(ChannelList { channels, height, is_known: true });
    }

    /// Only the holder of the stream reports, so that replicas with lists of different ages do not alternate.
    pub(super) fn report_slots(&mut self) {
        let (node, now, slots) = (self.parts.front.node, self.now(), &mut self.slots);
        if self.held_since.is_some()
            && self.raft.quorum
            && let Some(command) = self.parts.consensus.state().read(|state| slots.check(node, state, now))
        {
            self.jobs.try_propose(command);
        }
    }

    /// Until the cluster records which nodes carry hold invoices, each new channel needs an entry of its own.
    pub(super) fn verify_channels(&mut self) {
        if self.held_since.is_some()
            && self.raft.quorum
            && Instant::now() >= self.verify_at
            && let Some(command) = self.with_core(|core, state, _| core.verification_due(state))
        {
            self.verify_at = Instant::now() + VERIFY_RETRY;
            self.jobs.try_propose(command);
        }
    }

    pub(super) fn channels_unknown(&mut self) {
        let mut status = self.parts.status.write();
        if status.receivable_msat.replace(0) != Some(0) {
            self.parts.connection.listed(ChannelList::default());
            tracing::warn!(
                front_node = %self.parts.front.alias,
                "LND has not listed its channels for five minutes; new invoices use other front nodes if possible"
            );
        }
    }
}
