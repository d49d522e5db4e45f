//! The reference model's rules against jamming, which apply from level 9 on.

use super::{ModelHtlc, ReferenceModel};
use mux_raft::machine::command::HtlcOffer;
use mux_raft::machine::model::*;
use mux_raft::types::*;

impl ReferenceModel {
    /// Applies the MPP timeout to each set of an open invoice.
    pub(super) fn time_out(&mut self, hash: &PaymentHash) {
        let (now, timeout) = (self.time_ms, self.settings.mpp_timeout_ms);
        while let Some(total) =
            self.set(hash).iter().find(|part| now >= part.started_ms + timeout).map(|part| part.total)
        {
            let is_old = |part: &&ModelHtlc| self.level < 9 || now >= part.arrived_ms + timeout / 2;
            let old: Vec<_> =
                self.group(hash, total).into_iter().filter(is_old).map(|part| part.key).collect();
            self.release(hash, total, &old);
        }
    }

    /// Fails parts of one set with `mpp_timeout`, and restarts the timer of the remaining ones.
    pub(super) fn release(&mut self, hash: &PaymentHash, total: u128, keys: &[CircuitKey]) {
        let staying = self.group(hash, total).into_iter().filter(|part| !keys.contains(&part.key));
        let Some(started_ms) = staying.map(|part| part.arrived_ms).min() else {
            return self.fail_group(hash, total, |_, _| FailReason::MppTimeout);
        };
        for part in self.parts.iter_mut().filter(|part| part.hash == *hash && part.total == total) {
            part.started_ms = started_ms;
            if keys.contains(&part.key) {
                part.verdict = Some(Verdict::Fail(FailReason::MppTimeout));
            }
        }
        let invoice = self.invoice(hash).unwrap();
        (invoice.state, invoice.intent) = (InvoiceState::Open, false);
    }

    fn is_inactive(&self, key: &CircuitKey) -> bool {
        let node = self.nodes.iter().find(|node| node.node == key.node).unwrap();
        node.session.as_ref().is_some_and(|link| link.inactive.contains(&key.chan_id))
    }

    pub(super) fn release_stalled(&mut self, hash: &PaymentHash) {
        let (now, committed) = (self.time_ms, self.committed(hash));
        let invoice = self.invoice(hash).unwrap();
        if invoice.state != InvoiceState::Accepted || committed || now >= invoice.terms.expires_at_ms {
            return;
        }
        let parts = self.set(hash);
        let stalled: Vec<_> = parts.iter().map(|part| part.key).filter(|key| self.is_inactive(key)).collect();
        if parts.len() > 1 && !stalled.is_empty() {
            let total = parts[0].total;
            self.release(hash, total, &stalled);
            self.accept_if_full(hash, total);
        }
    }

    /// Returns the parts of its own set that a new part displaces, or `None` if it does not fit into that set.
    pub(super) fn displaced_by(&self, offer: &HtlcOffer, most: u128) -> Option<Vec<CircuitKey>> {
        let (amount, total) = (u128::from(offer.outgoing_amount_msat.0), u128::from(offer.total_msat.0));
        let all = self.group(&offer.hash, total);
        let sum = |parts: &[&ModelHtlc]| amount + parts.iter().map(|part| part.amount).sum::<u128>();
        let mut kept = all.clone();
        kept.sort_by_key(|part| (!self.is_inactive(&part.key), part.amount, part.key));
        while let Some(unneeded) = kept.iter().position(|part| sum(&kept) - part.amount >= total) {
            kept.remove(unneeded);
        }
        let parts_max = self.settings.parts_per_set_max as usize;
        if kept.len() >= parts_max {
            kept.sort_by_key(|part| (part.amount, part.key));
            if kept.remove(0).amount >= amount || kept.len() >= parts_max {
                return None;
            }
        }
        let keys = all.iter().map(|part| part.key);
        (sum(&kept) <= most).then(|| keys.filter(|key| kept.iter().all(|part| part.key != *key)).collect())
    }

    /// Fails the least funded parts until the channel's share has a free slot. Returns whether that was possible.
    pub(super) fn make_room(&mut self, node: NodePubkey, offer: &HtlcOffer) -> bool {
        let share = (self.settings.held_per_channel_max.min(483) / 2).max(1) as usize;
        let (amount, total) = (u128::from(offer.outgoing_amount_msat.0), u128::from(offer.total_msat.0));
        loop {
            let is_open =
                |hash| self.invoices.iter().any(|one| one.hash == hash && one.state == InvoiceState::Open);
            let on_channel = |part: &&ModelHtlc| part.key.node == node && part.key.chan_id == offer.chan_id;
            let incomplete = self.parts.iter().filter(|part| part.verdict.is_none() && is_open(part.hash));
            let mut parts: Vec<_> = incomplete.filter(on_channel).collect();
            if parts.len() < share {
                return true;
            }
            let is_own = |part: &ModelHtlc| part.hash == offer.hash && part.total == total;
            parts.retain(|part| if is_own(part) { 2 * part.amount < amount } else { part.amount <= amount });
            parts.sort_by_key(|part| (part.amount, part.arrived_ms, part.key));
            let Some(least) = parts.first() else { return false };
            let (hash, total) = (least.hash, least.total);
            let similar = self.group(&hash, total).into_iter().filter(|part| part.amount <= 2 * least.amount);
            let keys: Vec<_> = similar.map(|part| part.key).collect();
            self.release(&hash, total, &keys);
        }
    }
}
