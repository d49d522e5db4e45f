//! Keeps the Raft log's record of each channel's HTLC slots equal to LND's channel list.

use super::core::MonotonicMs;
use mux_raft::machine::{CHANNEL_SLOTS_MAX, Command, SLOTS_PER_ENTRY_MAX, State};
use mux_raft::types::NodePubkey;
use std::collections::BTreeMap;

/// The interval between comparisons with the state, which is also the time for a proposal to commit.
const CHECK_INTERVAL_MS: MonotonicMs = 1_000;

#[derive(Debug, Default)]
pub(super) struct SlotReporter {
    /// The slots by channel id in the last list, until the state has them.
    unreported: Option<BTreeMap<u64, u16>>,
    check_at: MonotonicMs,
}

impl SlotReporter {
    pub(super) fn listed(&mut self, slots: impl Iterator<Item = (u64, u16)>) {
        self.unreported = Some(slots.filter(|(_, slots)| *slots < CHANNEL_SLOTS_MAX).collect());
    }

    /// Returns the command to propose, if the state differs from the list.
    pub(super) fn check(&mut self, node: NodePubkey, state: &State, now: MonotonicMs) -> Option<Command> {
        let listed = self.unreported.as_ref().filter(|_| now >= self.check_at && state.takes_new_work())?;
        let recorded: BTreeMap<_, _> = state.cluster.channel_slots(&node).collect();
        let changed = listed
            .iter()
            .filter(|(id, slots)| recorded.get(id) != Some(slots))
            .map(|(id, slots)| (*id, *slots));
        let closed = recorded.keys().filter(|id| !listed.contains_key(id)).map(|id| (*id, CHANNEL_SLOTS_MAX));
        let slots: Vec<_> = changed.chain(closed).take(SLOTS_PER_ENTRY_MAX).collect();
        if slots.is_empty() {
            self.unreported = None;
            return None;
        }
        self.check_at = now.saturating_add(CHECK_INTERVAL_MS);
        Some(Command::SetChannelSlots { node, slots })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::Consensus as _;
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::model::FrontNodePolicy;

    #[test]
    fn channel_slot_limits_are_replicated_in_raft_entries_of_bounded_size() {
        let (consensus, node) = (LocalConsensus::new(1, 1_700_000_000_000), NodePubkey([2; 33]));
        let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        consensus.commit(Command::PutFrontNode { node, alias: "a".into(), policy }, None);
        consensus.commit(Command::raise_feature_level(), None);
        let (mut reporter, mut now) = (SlotReporter::default(), 0);
        let mut report = |slots: Vec<(u64, u16)>| {
            reporter.listed(slots.into_iter());
            let mut entries = 0;
            while let Some(command) = consensus.state().read(|state| reporter.check(node, state, now)) {
                assert_eq!(consensus.state().read(|state| reporter.check(node, state, now)), None);
                consensus.commit(command, None);
                (entries, now) = (entries + 1, now + CHECK_INTERVAL_MS);
            }
            (entries, consensus.state().read(|state| state.cluster.channel_slots(&node).collect::<Vec<_>>()))
        };
        assert_eq!(report(vec![(1, 483)]), (0, vec![]));
        let many: Vec<_> = (0..500).map(|id| (id, 30)).collect();
        assert_eq!(report(many.clone()), (2, many));
        assert_eq!(report(vec![(7, 114), (8, 483)]), (2, vec![(7, 114)]));
    }
}
