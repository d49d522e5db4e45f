//! Publishes the node's channel list, and reports the channels' slots and verification to the Raft log.

use super::Supervisor;
use crate::link::reach::{ChannelList, ListedChannel};
use std::sync::Arc;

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

    pub(super) fn verify_channels(&mut self) {
        let (node, now, channels) = (self.parts.front.node, self.now(), &mut self.channels);
        // Skip the check without a quorum: the applied state may lack channels that other replicas have verified.
        let check = |state: &_| self.raft.quorum.then(|| channels.check(node, state, now)).flatten();
        let Some(check) = self.parts.consensus.state().read(check) else { return };
        if let Some(command) = check.command {
            self.jobs.try_propose(command);
        }
        self.metrics.unverified_channels(check.unverified);
        for chan_id in check.newly_unverified {
            tracing::warn!(
                front_node = %self.parts.front.alias, chan_id,
                "hold invoices cannot be paid through this channel, because LND may have restarted while it was \
                 opening; restart LND once to allow them"
            );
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
