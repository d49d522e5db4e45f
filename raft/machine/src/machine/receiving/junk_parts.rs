//! Keeps junk parts from filling or spoiling an honest payer's set, from feature level 9 on.
//!
//! Anyone who sees an invoice can add parts to its set, and the cluster cannot tell who sent a part. It relies on
//! amounts instead: a small part gives way to a larger one, and a payment is accepted without the parts that it does
//! not need. A part that gives way is failed with `mpp_timeout`, which payers do not hold against the front node.
//!
//! A set that needs a part on an inactive channel could not be settled, so it is not accepted until the channel is
//! back. Otherwise a peer could complete a set and disconnect: that would fail the real payer's last part for good, and
//! occupy slots outside the share of incomplete sets.

use super::ReceivingHandler;
use super::command::ProposedHtlc;
use super::sets::SetFailure;
use crate::machine::model::{EventKind, FinalState, HtlcSet, Invoice, InvoiceState};
use crate::types::{CircuitKey, Msat, PaymentHash};

/// What a new part does to its set.
pub(super) struct JoinPlan {
    /// The parts that must leave the set first.
    pub(super) released: Vec<CircuitKey>,
    /// Whether the set is complete with the new part.
    pub(super) completes: bool,
}

/// The reason why a part does not fit into its set.
pub(super) enum Misfit {
    /// The set has the maximum number of parts, and none of them is smaller.
    Full,
    /// The set's sum would be too large.
    TooMuch,
    /// The set is complete, and waits for the reconciliation after a restore.
    Complete,
}

impl ReceivingHandler<'_> {
    /// Decides how a part joins the set with its total, whose sum must not exceed `most_msat`.
    pub(super) fn plan_join(
        &self,
        key: &CircuitKey,
        proposed: &ProposedHtlc,
        most_msat: Msat,
    ) -> Result<JoinPlan, Misfit> {
        let (hash, amount, total) = (&proposed.hash, proposed.outgoing_amount_msat, proposed.total_msat);
        let counted = if self.counts(hash, key, amount, total) { amount } else { Msat::ZERO };
        let Some(set) = self.set_with_total(hash, total) else {
            let plan = JoinPlan { released: Vec::new(), completes: amount >= total };
            return (amount <= most_msat).then_some(plan).ok_or(Misfit::TooMuch);
        };
        let is_protected = self.is_protected(hash);
        if is_protected && set.sum_msat >= total {
            return Err(Misfit::Complete);
        }
        let fits = |released: &[CircuitKey]| {
            let staying =
                released.iter().fold(set.sum_msat.0, |sum, key| sum.saturating_sub(self.amount_of(key).0));
            staying.checked_add(amount.0).is_some_and(|sum| sum <= most_msat.0)
        };
        let surplus = self.surplus(hash, set, counted);
        let mut plan = JoinPlan {
            completes: surplus.is_some(),
            released: surplus.filter(|_| !is_protected).unwrap_or_default(),
        };
        if !plan.completes && !fits(&[]) {
            plan.released = set.parts.iter().copied().filter(|key| !self.counts_in(hash, set, key)).collect();
        }
        let parts_max = usize::try_from(self.cluster.settings.parts_per_set_max).unwrap_or(usize::MAX);
        let staying = set.parts.len().saturating_sub(plan.released.len());
        if staying >= parts_max {
            let movable = set
                .parts
                .iter()
                .filter(|key| !is_protected && staying == parts_max && !plan.released.contains(key));
            let smallest =
                movable.min_by_key(|key| self.amount_of(key)).filter(|key| self.amount_of(key) < amount);
            plan.released.push(*smallest.ok_or(Misfit::Full)?);
            plan.completes = false;
        }
        fits(&plan.released).then_some(plan).ok_or(Misfit::TooMuch)
    }

    /// Returns the parts that a set does not need once it has `added_msat` more, or `None` if it is then incomplete.
    fn surplus(&self, hash: &PaymentHash, set: &HtlcSet, added_msat: Msat) -> Option<Vec<CircuitKey>> {
        let (mut counted, mut surplus): (Vec<_>, Vec<_>) =
            set.parts.iter().copied().partition(|key| self.counts_in(hash, set, key));
        let amount = |key: &CircuitKey| u128::from(self.amount_of(key).0);
        let sum = counted.iter().map(amount).fold(added_msat.0.into(), u128::saturating_add);
        let mut excess = sum.checked_sub(set.total_msat.0.into())?;
        counted.sort_by_key(|key| (!self.is_on_inactive_channel(key), amount(key)));
        for key in counted {
            if let Some(left) = excess.checked_sub(amount(&key)) {
                excess = left;
                surplus.push(key);
            }
        }
        Some(surplus)
    }

    /// Returns whether a part counts towards its set's completion. An inactive channel does not matter for a payment in
    /// one part or for a hold invoice, which are settled regardless, or for a set that may have been settled before a
    /// restore.
    fn counts(&self, hash: &PaymentHash, key: &CircuitKey, amount_msat: Msat, total_msat: Msat) -> bool {
        !self.is_on_inactive_channel(key)
            || amount_msat >= total_msat
            || self.receiving.invoice(hash).is_some_and(Invoice::needs_preimage)
            || self.is_protected(hash)
    }

    fn counts_in(&self, hash: &PaymentHash, set: &HtlcSet, key: &CircuitKey) -> bool {
        self.counts(hash, key, self.amount_of(key), set.total_msat)
    }

    /// Returns whether the selected set must not be accepted yet, because it has a part that does not count. A hold
    /// invoice also waits for parts that are undetermined: the original cluster may have failed them, and accepting it is a
    /// commitment.
    pub(super) fn must_wait(&self, hash: &PaymentHash) -> bool {
        let Some((invoice, set)) = self.receiving.invoice(hash).zip(self.receiving.sets_of(hash).next())
        else {
            return false;
        };
        set.parts.iter().any(|key| !self.counts_in(hash, set, key))
            || (invoice.needs_preimage() && self.sets().is_set_undetermined(hash))
    }

    /// Accepts the complete sets that waited for a channel, or for the reconciliation after a restore.
    pub(crate) fn accept_deferred_sets(&mut self) {
        if !self.rules.competing_sets {
            return;
        }
        let open = self.receiving.undecided_sets().filter(|invoice| invoice.state == InvoiceState::Open);
        let is_complete = |invoice: &&Invoice| {
            self.receiving.sets_of(&invoice.hash).any(|set| set.sum_msat >= set.total_msat)
        };
        for hash in open.filter(is_complete).map(|invoice| invoice.hash).collect::<Vec<_>>() {
            let mut totals = self.totals_of(&hash);
            totals.sort_unstable();
            if totals.into_iter().any(|total_msat| self.accept_deferred_set(hash, total_msat)) {
                self.decide_pending(None);
            }
        }
    }

    /// Accepts the invoice's set with this total, if it no longer has to wait. Returns whether it did.
    pub(super) fn accept_deferred_set(&mut self, hash: PaymentHash, total_msat: Msat) -> bool {
        let may_accept =
            self.receiving.invoice(&hash).is_some_and(|invoice| invoice.state == InvoiceState::Open)
                && !self.is_protected(&hash);
        let set =
            self.set_with_total(&hash, total_msat).filter(|set| may_accept && set.sum_msat >= total_msat);
        let Some(surplus) = set.and_then(|set| self.surplus(&hash, set, Msat::ZERO)) else { return false };
        self.release_parts(hash, total_msat, &surplus);
        self.accept_if_complete(hash);
        true
    }

    /// Handles the MPP timeout of a set. Parts that arrived in the second half of the timeout stay, so that an early
    /// junk part cannot make a payment time out as soon as it arrives.
    pub(super) fn time_out_parts(&mut self, hash: PaymentHash, total_msat: Msat) {
        let Some(set) = self.set_with_total(&hash, total_msat) else { return };
        let latest_ms = self.now.time_ms.saturating_sub(self.cluster.settings.mpp_timeout_ms / 2);
        let is_old = |key: &CircuitKey| {
            self.receiving.competing.arrivals.get(key).is_none_or(|one| one.at_ms <= latest_ms)
        };
        let old: Vec<_> = set.parts.iter().copied().filter(is_old).collect();
        self.release_parts(hash, total_msat, &old);
    }

    /// Fails these parts of an undecided set back. The set's MPP timeout then counts from its oldest remaining part.
    pub(super) fn release_parts(&mut self, hash: PaymentHash, total_msat: Msat, keys: &[CircuitKey]) {
        if self.select_set(&hash, total_msat) {
            self.fail_some_parts(hash, keys, SetFailure::MppTimeout);
        }
    }

    /// Fails an undecided HTLC that went on chain. An incomplete set continues without it, because it may be junk. An
    /// accepted set needs each of its parts, so it fails, unless it pays a hold invoice.
    pub(super) fn fail_on_chain_part(&mut self, key: CircuitKey) {
        let Some(htlc) = self.receiving.htlcs.get(&key).filter(|htlc| htlc.verdict.is_none()) else { return };
        let (hash, failure) = (htlc.hash, SetFailure::OnChain(key));
        if self.keeps_on_chain_parts(&hash) {
            return;
        }
        self.select_set_of(&key);
        let is_open =
            self.receiving.invoice(&hash).is_some_and(|invoice| invoice.state == InvoiceState::Open);
        if is_open && self.rules.on_chain_parts {
            self.fail_some_parts(hash, &[key], failure);
        } else {
            self.fail_set(hash, failure);
        }
    }

    /// Fails these parts of the selected set, and restarts its MPP timeout from the oldest remaining part.
    fn fail_some_parts(&mut self, hash: PaymentHash, keys: &[CircuitKey], failure: SetFailure) {
        let parts = self.receiving.sets_of(&hash).take(1).flat_map(|set| &set.parts);
        let staying = parts
            .filter(|key| !keys.contains(key))
            .filter_map(|key| self.receiving.competing.arrivals.get(key));
        let Some(started_at_ms) = staying.map(|arrival| arrival.at_ms).min() else {
            return self.fail_set(hash, failure);
        };
        for key in keys {
            let height = self.nodes().height_for(&key.node).unwrap_or(0);
            self.remove_part(*key, failure.reason(key, height));
        }
        self.emit_departures(hash, keys);
        self.edit().change_invoice(&hash, |invoice| {
            invoice.set.iter_mut().for_each(|set| set.started_at_ms = started_at_ms);
        });
    }

    /// Reports that HTLCs were failed back while their invoice still has a set.
    pub(super) fn emit_departures<'k>(
        &mut self,
        hash: PaymentHash,
        keys: impl IntoIterator<Item = &'k CircuitKey>,
    ) {
        for key in keys {
            self.emit(hash, EventKind::HtlcFinal { key: *key, state: FinalState::Open });
        }
    }

    pub(super) fn amount_of(&self, key: &CircuitKey) -> Msat {
        self.receiving.htlcs.get(key).map_or(Msat::ZERO, |htlc| htlc.outgoing_amount_msat)
    }

    fn is_on_inactive_channel(&self, key: &CircuitKey) -> bool {
        let session = self.cluster.front_nodes.get(&key.node).and_then(|front| front.session.as_ref());
        session.is_some_and(|session| session.inactive_channels.contains(&key.chan_id))
    }
}
