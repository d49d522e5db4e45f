//! Keeps junk parts from filling or spoiling an honest payer's set, from feature level 9 on.
//!
//! Anyone who sees an invoice can add parts to its set, and the cluster cannot tell who sent a part. It relies on
//! amounts instead: a small part gives way to a larger one, and a payment is accepted without the parts that it does
//! not need. A part that gives way is failed with `mpp_timeout`, which payers do not hold against the front node.

use super::apply::ApplyEffects;
use super::command::HtlcOffer;
use super::model::{EventKind, FailReason, FinalState, InvoiceState};
use super::sets::SetFailure;
use super::state::State;
use crate::types::{CircuitKey, Msat, PaymentHash};

/// What a new part does to its set.
pub(super) struct JoinPlan {
    /// The parts that must leave the set first.
    pub(super) released: Vec<CircuitKey>,
    /// Whether the set is complete with the new part.
    pub(super) completes: bool,
}

impl State {
    /// Decides how a part joins the set with its total. Returns `None` if the set would have too many parts, or a sum
    /// above `most_msat`.
    pub(super) fn plan_join(&self, offer: &HtlcOffer, most_msat: Msat) -> Option<JoinPlan> {
        let set = self.sets_of(&offer.hash).find(|set| set.total_msat == offer.total_msat);
        let (amount, total) = (u128::from(offer.outgoing_amount_msat.0), u128::from(offer.total_msat.0));
        let mut sum = amount.saturating_add(set.map_or(0, |set| set.sum_msat.0.into()));
        let parts = set.map_or(0, |set| set.parts.len());
        let parts_max = usize::try_from(self.core.settings.parts_per_set_max).unwrap_or(usize::MAX);

        // The parts that may leave, least useful first.
        let movable = set.filter(|_| !self.is_protected(&offer.hash)).into_iter().flat_map(|set| &set.parts);
        let rank =
            |key: &CircuitKey| (!self.is_on_inactive_channel(key), u128::from(self.amount_of(key).0), *key);
        let mut movable: Vec<_> = movable.map(rank).collect();
        movable.sort_unstable();

        let mut released = Vec::new();
        for (_, part, key) in &movable {
            if sum.saturating_sub(*part) >= total {
                sum = sum.saturating_sub(*part);
                released.push(*key);
            }
        }
        if parts.saturating_sub(released.len()) >= parts_max {
            let staying = movable.iter().filter(|(.., key)| !released.contains(key));
            let (part, key) = staying.map(|(_, part, key)| (*part, *key)).min()?;
            if part >= amount || parts.saturating_sub(released.len()) > parts_max {
                return None;
            }
            sum = sum.saturating_sub(part);
            released.push(key);
        }
        (sum <= most_msat.0.into()).then_some(JoinPlan { released, completes: sum >= total })
    }

    /// Reopens an accepted invoice that cannot be settled because of parts on inactive channels, when another part
    /// arrives. Otherwise a peer could complete the set, disconnect, and make the real payer's last part fail for good.
    pub(super) fn release_stalled_parts(&mut self, step: &mut ApplyEffects, hash: PaymentHash) {
        let Some(invoice) = self.invoice(&hash) else { return };
        let may_reopen = invoice.state == InvoiceState::Accepted
            && self.core.time_ms < invoice.terms.expires_at_ms
            && !self.is_commitment(invoice)
            && !self.is_protected(&hash);
        let Some(set) = invoice.set.as_ref().filter(|set| may_reopen && set.parts.len() > 1) else { return };
        let stalled: Vec<_> =
            set.parts.iter().copied().filter(|key| self.is_on_inactive_channel(key)).collect();
        if !stalled.is_empty() {
            self.release_parts(step, hash, set.total_msat, &stalled);
            self.accept_if_complete(step, hash);
        }
    }

    /// Handles the MPP timeout of a set. Parts that arrived in the second half of the timeout stay, so that an early
    /// junk part cannot make a payment time out as soon as it arrives.
    pub(super) fn time_out_parts(&mut self, step: &mut ApplyEffects, hash: PaymentHash, total_msat: Msat) {
        let Some(set) = self.sets_of(&hash).find(|set| set.total_msat == total_msat) else { return };
        let latest_ms = self.core.time_ms.saturating_sub(self.core.settings.mpp_timeout_ms / 2);
        let is_old =
            |key: &CircuitKey| self.competing.arrivals.get(key).is_none_or(|one| one.at_ms <= latest_ms);
        let old: Vec<_> = set.parts.iter().copied().filter(is_old).collect();
        self.release_parts(step, hash, total_msat, &old);
    }

    /// Fails these parts of an undecided set back. The set's MPP timeout then counts from its oldest remaining part.
    pub(super) fn release_parts(
        &mut self,
        step: &mut ApplyEffects,
        hash: PaymentHash,
        total_msat: Msat,
        keys: &[CircuitKey],
    ) {
        if !self.select_set(&hash, total_msat) {
            return;
        }
        let parts = self.sets_of(&hash).take(1).flat_map(|set| &set.parts);
        let staying =
            parts.filter(|key| !keys.contains(key)).filter_map(|key| self.competing.arrivals.get(key));
        let Some(started_at_ms) = staying.map(|arrival| arrival.at_ms).min() else {
            return self.fail_set(step, hash, SetFailure::MppTimeout);
        };
        for key in keys {
            self.remove_part(step, *key, FailReason::MppTimeout);
            self.emit(step, hash, EventKind::HtlcFinal { key: *key, state: FinalState::Open });
        }
        self.change_invoice(&hash, |invoice| {
            invoice.set.iter_mut().for_each(|set| set.started_at_ms = started_at_ms);
        });
    }

    pub(super) fn amount_of(&self, key: &CircuitKey) -> Msat {
        self.core.htlcs.get(key).map_or(Msat::ZERO, |htlc| htlc.outgoing_amount_msat)
    }

    fn is_on_inactive_channel(&self, key: &CircuitKey) -> bool {
        let session = self.core.front_nodes.get(&key.node).and_then(|front| front.session.as_ref());
        session.is_some_and(|session| session.inactive_channels.contains(&key.chan_id))
    }
}
