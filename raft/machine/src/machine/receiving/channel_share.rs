//! Limits incomplete sets to half of each channel's HTLC slots, from feature level 9 on.
//!
//! A part that completes its set is exempt. When the share is full, a new part displaces the least funded set. Sets are
//! ranked by their smallest part on the channel, not by their sum: to displace a part, an attacker must then fill the
//! whole share with parts of at least half its amount.
//!
//! From feature level 13 on, the HTLCs that one of several applications holds also leave slots for the others.

use super::command::ProposedHtlc;
use super::competing_sets::Arrival;
use super::{ReceivingHandler, SetView};
use crate::machine::applications::shares::is_within_share;
use crate::machine::cluster::CHANNEL_SLOTS_MAX;
use crate::machine::model::{Htlc, Invoice, InvoiceState};
use crate::types::{CircuitKey, Msat, NodePubkey};

impl<'a> SetView<'a> {
    pub(super) fn is_share_full(&self, node: NodePubkey, chan_id: u64) -> bool {
        let share = (self.usable_slots(node, chan_id) / 2).max(1);
        self.receiving.held_on_channel(&node, chan_id) >= share
            && u32::try_from(self.incomplete_parts(node, chan_id).count()).is_ok_and(|parts| parts >= share)
    }

    fn usable_slots(&self, node: NodePubkey, chan_id: u64) -> u32 {
        let slots = self.cluster.slots.get(&(node, chan_id)).copied().unwrap_or(CHANNEL_SLOTS_MAX);
        u32::from(slots).min(self.cluster.settings.held_per_channel_max)
    }

    fn incomplete_parts(
        self,
        node: NodePubkey,
        chan_id: u64,
    ) -> impl Iterator<Item = (&'a Htlc, &'a Arrival)> {
        let keys = CircuitKey { node, chan_id, htlc_id: 0 }..=CircuitKey { node, chan_id, htlc_id: u64::MAX };
        self.receiving.competing.arrivals.range(keys).filter_map(move |(key, arrival)| {
            let htlc = self.receiving.htlcs.get(key)?;
            (self.receiving.invoice(&htlc.hash)?.state == InvoiceState::Open).then_some((htlc, arrival))
        })
    }

    /// Returns the number of the node's channels on which incomplete sets use their whole share.
    #[must_use]
    pub fn channels_under_pressure(&self, node: &NodePubkey) -> usize {
        let held = self.receiving.index.held.range((*node, 0)..=(*node, u64::MAX));
        held.filter(|((_, chan_id), _)| self.is_share_full(*node, *chan_id)).count()
    }
}

impl ReceivingHandler<'_> {
    /// Returns whether the invoice's owner already holds its share of the channel's slots.
    pub(super) fn exceeds_own_slots(&self, key: &CircuitKey, invoice: &Invoice, completes: bool) -> bool {
        let held = self.receiving.held_on_channel(&key.node, key.chan_id).into();
        let slots = self.sets().usable_slots(key.node, key.chan_id).into();
        // A payment that settles at once holds nothing.
        let may_wait = !completes || invoice.needs_preimage() || !self.cluster.settings.auto_settle;
        let Some(owner) = invoice.owner().filter(|_| may_wait && !is_within_share(held, held, slots)) else {
            return false;
        };
        if !self.rules.shares || !self.applications.has_others(owner) {
            return false;
        }
        let keys = CircuitKey { htlc_id: 0, ..*key }..=CircuitKey { htlc_id: u64::MAX, ..*key };
        let undecided = self
            .receiving
            .competing
            .arrivals
            .range(keys)
            .filter_map(|(key, _)| self.receiving.htlcs.get(key));
        let own = undecided
            .filter(|htlc| self.receiving.invoice(&htlc.hash).and_then(Invoice::owner) == Some(owner));
        !is_within_share(u64::try_from(own.count()).unwrap_or(u64::MAX), held, slots)
    }

    /// Frees a slot of the channel's share for a part that leaves its set incomplete. Returns `false` if all parts that
    /// could be failed back are funded at least as well.
    pub(super) fn make_room(&mut self, node: NodePubkey, proposed: &ProposedHtlc) -> bool {
        while self.sets().is_share_full(node, proposed.chan_id) {
            let gives_way = |(htlc, arrival): &(&Htlc, &Arrival)| {
                let is_own_set = htlc.hash == proposed.hash && arrival.total_msat == proposed.total_msat;
                let is_smaller = match is_own_set {
                    // A payment gains nothing by displacing its own parts, only by displacing junk.
                    true => doubled(htlc.outgoing_amount_msat) < proposed.outgoing_amount_msat,
                    false => htlc.outgoing_amount_msat < proposed.outgoing_amount_msat,
                };
                is_smaller && !self.is_protected(&htlc.hash)
            };
            let candidates = self.sets().incomplete_parts(node, proposed.chan_id).filter(gives_way);
            let least = candidates.min_by_key(|(htlc, arrival)| (htlc.outgoing_amount_msat, arrival.at_ms));
            let Some((htlc, arrival)) = least else { return false };
            // Much larger parts stay, and so do those on other channels. Otherwise a junk part, or a part on a channel
            // that the attacker controls, would get an honest payer's whole set failed.
            let (hash, total_msat, most_msat) =
                (htlc.hash, arrival.total_msat, doubled(htlc.outgoing_amount_msat));
            let parts =
                self.set_with_total(&hash, total_msat).into_iter().flat_map(|set| &set.parts).copied();
            let on_channel = parts.filter(|key| (key.node, key.chan_id) == (node, proposed.chan_id));
            let keys: Vec<_> = on_channel.filter(|key| self.amount_of(key) <= most_msat).collect();
            if keys.is_empty() {
                return false;
            }
            self.release_parts(hash, total_msat, &keys);
        }
        true
    }
}

fn doubled(amount_msat: Msat) -> Msat {
    Msat(amount_msat.0.saturating_mul(2))
}
