//! Checks the rules for incomplete HTLC sets after each entry:
//!
//! * A part is failed with `mpp_timeout` only after its set's timeout, or when it must give way to another part.
//! * Incomplete sets stay within their share of each channel. The simulation never restores a backup, so no set is exempt.
//! * Junk parts never make the cluster reject an honest part.

use crate::sim::coverage::{Condition, Coverage};
use crate::sim::payments::JUNK_MAX_MSAT;
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::{DetailsCause, Event, EventKind, FailReason, InvoiceState, Verdict};
use mux_raft::machine::{CHANNEL_SLOTS_MAX, Command, State, level};
use mux_raft::types::{CircuitKey, LogTimeMs, Msat, NodePubkey, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};

type ChannelId = (NodePubkey, u64);
type UndecidedParts = BTreeMap<CircuitKey, UndecidedPart>;

#[derive(Debug, Default)]
pub(super) struct IncompleteSetChecker {
    /// The parts and the feature level after the previous entry.
    parts: UndecidedParts,
    level: u16,
    /// The invoices for which a junk part was proposed.
    flooded: BTreeSet<PaymentHash>,
}

#[derive(Clone, Copy, Debug)]
struct UndecidedPart {
    hash: PaymentHash,
    total_msat: Msat,
    amount_msat: Msat,
    joined_ms: LogTimeMs,
    set_started_ms: LogTimeMs,
    /// Whether the part's set was ever complete. Such a set can reopen without room in the share.
    was_accepted: bool,
}

/// An applied entry: the state after it, the HTLCs that it proposed, and its events.
struct AppliedEntry<'a> {
    state: &'a State,
    proposals: Vec<(CircuitKey, &'a ProposedHtlc)>,
    events: &'a [Event],
}

impl AppliedEntry<'_> {
    fn accepts(&self, hash: &PaymentHash) -> bool {
        self.events
            .iter()
            .any(|event| event.hash == *hash && matches!(event.kind, EventKind::Accepted { .. }))
    }

    fn share(&self, (node, chan_id): ChannelId) -> usize {
        let slots = self.state.cluster.channel_slots(&node).find(|(id, _)| *id == chan_id);
        let slots = usize::from(slots.map_or(CHANNEL_SLOTS_MAX, |(_, slots)| slots));
        let held_max =
            usize::try_from(self.state.cluster.settings().held_per_channel_max).unwrap_or(usize::MAX);
        (slots.min(held_max) / 2).max(1)
    }
}

impl IncompleteSetChecker {
    /// Checks one entry. `state` is the state after it. All parts of the invoice that it has `reserved` give way.
    pub(super) fn check_entry(
        &mut self,
        state: &State,
        (command, reserved): (Option<&Command>, Option<PaymentHash>),
        events: &[Event],
        coverage: &Coverage,
    ) -> Result<(), String> {
        let mut proposals = Vec::new();
        if let Some(
            Command::OfferHtlcs { node, offers: all, .. }
            | Command::OfferHtlcsWithRecords { node, offers: all, .. },
        ) = command.map(Command::base)
        {
            let key = |proposed: &ProposedHtlc| CircuitKey {
                node: *node,
                chan_id: proposed.chan_id,
                htlc_id: proposed.htlc_id,
            };
            proposals.extend(all.iter().map(|proposed| (key(proposed), proposed)));
        }
        let entry = AppliedEntry { state, proposals, events };
        for (key, part) in &self.parts {
            if state.receiving.verdict(key) != Some(Verdict::Fail(FailReason::MppTimeout))
                || reserved == Some(part.hash)
            {
                continue;
            }
            coverage.met(self.reason_to_fail(&entry, key, part).ok_or_else(|| {
                let (waited_ms, timeout_ms) = (state.time_ms() - part.joined_ms, state.cluster.settings().mpp_timeout_ms);
                format!(
                    "HTLC {key} of the incomplete set of {} was failed after {waited_ms} ms, but the timeout is \
                     {timeout_ms} ms and no other part needed its place",
                    part.hash
                )
            })?);
        }
        self.check_rejections(&entry)?;
        let parts = self.parts_after(&entry);
        if self.level >= level::SINCE.competing_sets {
            self.check_shares(&entry, &parts)?;
        }
        (self.parts, self.level) = (parts, state.feature_level());
        Ok(())
    }

    /// Returns the situation that allows the entry to fail this part with `mpp_timeout`, if there is one.
    fn reason_to_fail(
        &self,
        entry: &AppliedEntry<'_>,
        key: &CircuitKey,
        part: &UndecidedPart,
    ) -> Option<Condition> {
        let (state, resists_jamming) = (entry.state, self.level >= level::SINCE.competing_sets);
        let (now_ms, timeout_ms) = (state.time_ms(), state.cluster.settings().mpp_timeout_ms);
        if now_ms >= part.set_started_ms + timeout_ms && now_ms >= part.joined_ms + timeout_ms / 2 {
            return Some(Condition::SetTimedOut);
        }
        if !resists_jamming {
            return None;
        }
        if entry.accepts(&part.hash) {
            let has_lost = state.receiving.sets_of(&part.hash).any(|set| set.total_msat != part.total_msat);
            return Some(if has_lost { Condition::CompetingSetLost } else { Condition::UnneededPartFailed });
        }
        let session = state.cluster.front_node(&key.node).and_then(|front| front.session.as_ref());
        let is_stalled = part.was_accepted
            && session.is_some_and(|session| session.inactive_channels.contains(&key.chan_id))
            && entry.proposals.iter().any(|(_, proposed)| proposed.hash == part.hash);
        if is_stalled {
            return Some(Condition::UnneededPartFailed);
        }
        self.displacement(entry, part)
    }

    /// Returns how a new part displaced this one: from a full set, or from a full share that its set uses.
    fn displacement(&self, entry: &AppliedEntry<'_>, part: &UndecidedPart) -> Option<Condition> {
        let is_of_set = |hash, total_msat| (hash, total_msat) == (part.hash, part.total_msat);
        let known = self.parts.iter().filter(|(_, other)| is_of_set(other.hash, other.total_msat));
        let new: Vec<_> = entry
            .proposals
            .iter()
            .filter(|(_, proposed)| is_of_set(proposed.hash, proposed.total_msat))
            .collect();
        let keys: Vec<_> = known.map(|(key, _)| key).chain(new.iter().map(|(key, _)| key)).collect();
        let is_set_full =
            u32::try_from(keys.len()).is_ok_and(|all| all > entry.state.cluster.settings().parts_per_set_max);
        if is_set_full && new.iter().any(|(_, proposed)| proposed.outgoing_amount_msat > part.amount_msat) {
            return Some(Condition::PartDisplaced);
        }
        let needs_its_slot = |(key, proposed): &(CircuitKey, &ProposedHtlc)| {
            let is_on_channel = |other: &&CircuitKey| channel_of(other) == channel_of(key);
            let all = self.parts.keys().chain(entry.proposals.iter().map(|(key, _)| key));
            all.filter(is_on_channel).count() > entry.share(channel_of(key))
                && keys.iter().any(is_on_channel)
                && part.amount_msat.0 <= proposed.outgoing_amount_msat.0 * 2
        };
        entry.proposals.iter().any(needs_its_slot).then_some(Condition::SetDisplaced)
    }

    /// Checks that no honest part of a flooded invoice is rejected for its total, or for the size of its set. Only valid
    /// payments are flooded.
    fn check_rejections(&mut self, entry: &AppliedEntry<'_>) -> Result<(), String> {
        for (key, proposed) in &entry.proposals {
            if proposed.outgoing_amount_msat.0 <= JUNK_MAX_MSAT {
                self.flooded.insert(proposed.hash);
            } else if let Some(Verdict::Fail(FailReason::IncorrectDetails { cause, .. })) =
                entry.state.receiving.verdict(key)
                && matches!(cause, DetailsCause::WrongTotal | DetailsCause::TooMuch)
                && self.flooded.contains(&proposed.hash)
            {
                return Err(format!(
                    "the honest HTLC {key} of {} was rejected after junk: {cause:?}",
                    proposed.hash
                ));
            }
        }
        Ok(())
    }

    /// Checks that no channel's incomplete parts grew beyond its share. They may exceed a share that shrank.
    fn check_shares(&self, entry: &AppliedEntry<'_>, parts: &UndecidedParts) -> Result<(), String> {
        let count = |parts: &UndecidedParts, channel| {
            parts.iter().filter(|(key, part)| channel_of(key) == channel && !part.was_accepted).count()
        };
        for (key, _) in &entry.proposals {
            let channel = channel_of(key);
            let (used, share) = (count(parts, channel), entry.share(channel));
            if used > share.max(count(&self.parts, channel)) {
                return Err(format!(
                    "incomplete sets use {used} slots of the channel of {key}, but their share is {share}"
                ));
            }
        }
        Ok(())
    }

    fn parts_after(&self, entry: &AppliedEntry<'_>) -> UndecidedParts {
        let (state, mut parts) = (entry.state, UndecidedParts::new());
        for invoice in state.receiving.undecided_sets() {
            let is_accepted = invoice.state == InvoiceState::Accepted || entry.accepts(&invoice.hash);
            for set in state.receiving.sets_of(&invoice.hash) {
                // Below feature level 9, the state records only when the set started.
                let joined_ms = if self.level >= level::SINCE.competing_sets {
                    state.time_ms()
                } else {
                    set.started_at_ms
                };
                for htlc in set.parts.iter().filter_map(|key| state.receiving.htlc(key)) {
                    let known = self.parts.get(&htlc.key);
                    let part = UndecidedPart {
                        hash: invoice.hash,
                        total_msat: set.total_msat,
                        amount_msat: htlc.outgoing_amount_msat,
                        joined_ms: known.map_or(joined_ms, |known| known.joined_ms),
                        set_started_ms: set.started_at_ms,
                        was_accepted: is_accepted || known.is_some_and(|known| known.was_accepted),
                    };
                    parts.insert(htlc.key, part);
                }
            }
        }
        parts
    }
}

fn channel_of(key: &CircuitKey) -> ChannelId {
    (key.node, key.chan_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::archive::MemoryArchive;
    use mux_raft::machine::command::COMMAND_FORMAT;
    use mux_raft::machine::{Envelope, LogPosition};

    const NOW_MS: LogTimeMs = 1_000_000;

    #[test]
    fn failing_a_part_is_allowed_only_after_both_its_set_and_the_part_time_out() {
        let mut state = State::default();
        let tick =
            Envelope { format: COMMAND_FORMAT, time_ms: NOW_MS, request_id: None, command: Command::Tick };
        state.apply(LogPosition { term: 1, index: 1 }, Some(&tick), &MemoryArchive::default()).unwrap();
        let entry = AppliedEntry { state: &state, proposals: Vec::new(), events: &[] };
        let checker =
            IncompleteSetChecker { level: level::SINCE.competing_sets, ..IncompleteSetChecker::default() };
        let key = CircuitKey { node: NodePubkey([2; 33]), chan_id: 1, htlc_id: 1 };
        for (set_age_ms, part_age_ms, is_allowed) in [
            (60_000, 30_000, true),
            (59_999, 59_999, false),
            (30_000, 30_000, false),
            (60_000, 29_999, false),
        ] {
            let part = UndecidedPart {
                hash: PaymentHash([7; 32]),
                total_msat: Msat(2),
                amount_msat: Msat(1),
                joined_ms: NOW_MS - part_age_ms,
                set_started_ms: NOW_MS - set_age_ms,
                was_accepted: false,
            };
            let reason = checker.reason_to_fail(&entry, &key, &part);
            assert_eq!(reason, is_allowed.then_some(Condition::SetTimedOut), "{part:?}");
        }
    }
}
