//! The invoices and HTLCs from before a restore. [`crate::machine::restore`] decides whether they can be paid.

use super::command::ProposedHtlc;
use super::intercepted::is_on_chain;
use super::{ReceivingHandler, SetView};
use crate::machine::model::{Htlc, Invoice, InvoiceKind, InvoiceState, LND_INTERCEPT_DELTA, Verdict};
use crate::machine::restore::{Admission, EarlierHtlc};
use crate::types::{CircuitKey, NodePubkey, PaymentHash};
use std::collections::BTreeSet;

impl<'a> SetView<'a> {
    /// Returns the open hold invoices with an HTLC that an earlier generation may have accepted.
    pub fn holds_awaiting_replay(self) -> impl Iterator<Item = &'a PaymentHash> {
        self.restore
            .pending
            .keys()
            .filter(|hash| self.restore.is_earlier_open_hold(self.receiving.invoice(hash)))
    }

    /// Returns the payments that a fenced replica could settle at this node and that this cluster has not accepted, each
    /// with the address of the proxy.
    pub fn unaccepted_fenced_payments(
        self,
        node: NodePubkey,
    ) -> impl Iterator<Item = (&'a PaymentHash, &'a str)> {
        let is_accepted = move |hash| {
            self.receiving.invoice(hash).is_some_and(|invoice| invoice.state == InvoiceState::Accepted)
        };
        let payments = self.restore.lineage.unresolved.iter();
        payments
            .filter(move |((hash, at), _)| *at == node && !is_accepted(hash))
            .map(|((hash, _), proxy)| (hash, proxy.as_str()))
    }

    /// Returns the addresses of the proxies for whose journals the payments of open invoices wait.
    #[must_use]
    pub fn awaited_proxies(self) -> BTreeSet<&'a str> {
        let lineage = &self.restore.lineage;
        let is_open =
            |hash| self.receiving.invoice(hash).is_none_or(|invoice| invoice.state == InvoiceState::Open);
        let payments = lineage.unresolved.iter().filter(|_| !lineage.is_wait_ended);
        payments
            .filter(|((hash, node), _)| self.cluster.front_node(node).is_some() && is_open(hash))
            .map(|(_, proxy)| proxy.as_str())
            .collect()
    }

    /// Returns the on-chain HTLCs that were rejected after the restore and have no final resolution yet. The original
    /// cluster may have decided to settle them, which this cluster cannot know.
    pub fn refused_on_chain_since_restoration(self) -> impl Iterator<Item = &'a Htlc> {
        let restored_at = self.restore.status.as_ref().map(|restored| restored.at.index);
        let unresolved =
            restored_at.map(|at| self.receiving.index.unresolved.iter().map(move |key| (at, key)));
        unresolved.into_iter().flatten().filter_map(move |(at, key)| {
            let refused = |htlc: &&Htlc| {
                matches!(htlc.verdict, Some(Verdict::Fail(_))) && htlc.on_chain && htlc.decided_at_index > at
            };
            self.receiving.htlcs.get(key).filter(refused)
        })
    }

    /// Returns whether an earlier generation may have accepted this HTLC, which the state lacks: it is pending, or its
    /// payment had begun in the backup.
    #[must_use]
    pub fn may_lack_accepted_htlc(&self, key: &CircuitKey, hash: PaymentHash) -> bool {
        let began_before = |time_ms| self.receiving.sets_of(&hash).any(|set| set.started_at_ms <= time_ms);
        self.restore.is_pending(key, &hash)
            || self.restore.restored().is_some_and(|restored| began_before(restored.time_ms))
    }

    /// Returns whether a journal or this node can still show that an earlier generation accepted an HTLC of this payment.
    #[must_use]
    pub fn awaits_earlier_htlcs(&self, node: &NodePubkey, hash: PaymentHash) -> bool {
        self.restore.awaits_check(node) || self.restore.awaits_fenced_settle(self.cluster, hash)
    }
}

impl ReceivingHandler<'_> {
    pub(super) fn admission(&self, key: &CircuitKey, proposed: &ProposedHtlc) -> Admission {
        if self.restore.is_empty() {
            return Admission::Regular;
        }
        let (hash, invoice) = (proposed.hash, self.known_invoice(&proposed.hash));
        let generation = self.restore.generation_of(&proposed.terms, &proposed.secret, invoice);
        let is_provisional = || self.receiving.provisional.get(proposed).is_some();
        if generation == Some(self.restore.generation())
            || invoice.map_or_else(is_provisional, |one| one.state != InvoiceState::Open)
        {
            return Admission::Regular;
        }
        let htlc = EarlierHtlc {
            key: *key,
            hash,
            generation,
            is_hold: invoice.map_or(proposed.terms.kind == InvoiceKind::Hold, Invoice::needs_preimage),
            is_on_chain: is_on_chain(proposed),
            has_earlier_set: self.is_protected(&hash),
        };
        self.restore.admit(&htlc, self.cluster, self.now.time_ms)
    }

    /// Forgets the pending HTLCs that LND has replayed, or that are too close to their expiry to be accepted.
    pub(crate) fn forget_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.restore.pending);
        pending.retain(|_, keys| {
            keys.retain(|key, expiry| {
                let last = expiry.saturating_sub(LND_INTERCEPT_DELTA);
                !self.receiving.htlcs.contains_key(key)
                    && self.nodes().lowest_fresh_height().is_none_or(|height| height < last)
            });
            !keys.is_empty()
        });
        self.restore.pending = pending;
    }

    /// Returns whether LND may still replay parts of such an invoice, which must not expire or time out until then.
    pub(super) fn awaits_hold_parts(&self, hash: &PaymentHash) -> bool {
        let is_being_checked =
            |node| self.cluster.front_node(node).is_some_and(|front| front.session.is_some());
        self.restore.may_have_been_accepted(self.receiving.invoice(hash))
            && (self.restore.pending.contains_key(hash)
                || self.awaits_replays()
                || self.now.time_ms < self.restore.closes_until_ms
                || self.restore.unchecked.keys().any(is_being_checked))
    }

    /// Returns whether an open hold invoice keeps its parts that are on chain, because it may be accepted again.
    pub(super) fn keeps_on_chain_parts(&self, hash: &PaymentHash) -> bool {
        self.awaits_hold_parts(hash)
            || (self.restore.is_earlier_open_hold(self.receiving.invoice(hash))
                && self.receiving.sets_of(hash).any(|set| set.sum_msat >= set.total_msat))
    }
}
