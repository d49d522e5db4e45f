//! Records in the Raft log whether the node's release carries hold invoices. The state machine then admits or fails their parts.

use super::LinkCore;
use mux_raft::machine::{CHANNELS_PER_ENTRY_MAX, Command, State};

impl LinkCore {
    /// Returns what the next link report must say, if the state differs.
    pub(super) fn hold_support_due(&self, state: &State) -> Option<bool> {
        let is_due =
            state.rules.hold_nodes && state.cluster.carries_holds(&self.config.node) != self.carries_holds;
        self.carries_holds.filter(|_| is_due)
    }

    /// Returns the command that admits the node's new channels, below the feature level that admits whole nodes.
    pub(crate) fn verification_due(&self, state: &State) -> Option<Command> {
        let node = self.config.node;
        let is_needed = self.carries_holds == Some(true) && !state.rules.hold_nodes;
        let active = self.active_channels.as_ref().filter(|_| is_needed)?.iter().copied();
        let chan_ids: Vec<_> = active
            .filter(|id| !state.cluster.admits_holds(&node, *id))
            .take(CHANNELS_PER_ENTRY_MAX)
            .collect();
        (!chan_ids.is_empty()).then_some(Command::VerifyChannels { node, chan_ids })
    }

    /// Returns whether the link itself must fail the parts of hold invoices. The state machine's rule for channels
    /// protects only LND.
    pub(crate) fn bars_holds(&self, state: &State) -> bool {
        self.backend.closes_for_settled
            && self.carries_holds.or_else(|| state.cluster.carries_holds(&self.config.node)) != Some(true)
    }
}
