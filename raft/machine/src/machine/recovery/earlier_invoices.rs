//! The rules for HTLCs that pay an invoice from before a restore.
//!
//! * A stateless invoice of a generation that is not an ancestor of this one is refused, because it may be paid.
//! * After `--void-open`, and while the restore has a gap, every earlier invoice is refused.
//! * Neither applies to a *pending* HTLC of a hold invoice: one that a journal names, or that was already on a channel
//!   of a node with a gap. The application may have paid out, so the invoice is accepted again, even if it is unknown
//!   or has expired since.
//! * An invoice with an *unexplained* HTLC can be paid only by that HTLC.
//! * An invoice that a fenced cluster could still settle at a front node waits until that node's journal is read.

use super::MAY_LACK_INTERNAL;
use super::Recovery;
use crate::invariants;
use crate::machine::command::ProposedHtlc;
use crate::machine::front_nodes::FrontNodeView;
use crate::machine::model::{DetailsCause, Invoice, InvoiceKind, InvoiceState, LND_INTERCEPT_DELTA};
use crate::machine::receiving::ReceivingHandler;
use crate::machine::receiving::intercepted::is_on_chain;
use crate::machine::state::{State, StateSinceLevel1};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, NodePubkey, PaymentHash};

/// More than the 2,016 blocks for which nodes let an HTLC stay pending.
const HTLC_LIFETIME_MS: LogTimeMs = 21 * 86_400_000;

/// How a restored cluster treats an HTLC that is not in its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Admission {
    /// The usual checks apply.
    Regular,
    /// An earlier generation may have accepted the HTLC, at this height or later.
    PendingHold(BlockHeight),
    /// A front node that may have received the payment has not been checked since the restore.
    Wait,
    Refused(DetailsCause),
}

impl Recovery {
    /// Returns whether an HTLC from one of this node's gaps can still be pending.
    fn has_recent_gap_at(&self, time_ms: LogTimeMs, node: &NodePubkey) -> bool {
        self.gaps.iter().any(|gap| gap.is_at(node) && time_ms < gap.to_ms.saturating_add(HTLC_LIFETIME_MS))
    }

    /// Returns the generation that issued an invoice, if it is known to be this one or an ancestor.
    fn generation_of(&self, proposed: &ProposedHtlc, invoice: Option<&Invoice>) -> Option<u64> {
        let mut generations = self.generations.iter().rev();
        if proposed.terms.kind == InvoiceKind::Stateless {
            let marked = generations.find(|one| one.mark.is_on(&proposed.terms, &proposed.secret));
            return marked.map(|one| one.base).or_else(|| (proposed.terms.restore_epoch() == 0).then_some(0));
        }
        let add_index = invoice.filter(|invoice| !self.revived.contains(&invoice.hash))?.add_index;
        Some(generations.find(|one| one.base < add_index).map_or(0, |one| one.base))
    }

    pub(super) fn refuse_earlier_invoices(&mut self) {
        self.voided_before = self.generation();
    }

    pub(super) fn expect_replay(
        &mut self,
        core: &StateSinceLevel1,
        hash: PaymentHash,
        key: CircuitKey,
        expiry: BlockHeight,
    ) {
        if !core.htlcs.contains_key(&key) {
            self.pending.entry(hash).or_default().insert(key, expiry);
        }
    }

    /// Keeps the earlier hold invoices open for as long as an HTLC on a closing channel can be pending.
    pub(super) fn await_closes(&mut self, time_ms: LogTimeMs) {
        self.closes_until_ms = time_ms.saturating_add(HTLC_LIFETIME_MS);
    }

    pub(in crate::machine) fn note_revived(&mut self, hash: PaymentHash) {
        self.revived.insert(hash);
    }

    pub(super) fn is_earlier_open_hold(&self, core: &StateSinceLevel1, hash: &PaymentHash) -> bool {
        !self.is_empty()
            && core.invoice(hash).is_some_and(|invoice| {
                let is_earlier = invoice.add_index < self.generation() || self.revived.contains(hash);
                is_earlier && invoice.state == InvoiceState::Open && invoice.needs_preimage()
            })
    }

    /// Returns whether this is an open hold invoice that an earlier generation may have accepted.
    pub(in crate::machine) fn may_have_been_accepted(
        &self,
        core: &StateSinceLevel1,
        hash: &PaymentHash,
    ) -> bool {
        self.is_earlier_open_hold(core, hash) && (self.pending.contains_key(hash) || !self.gaps.is_empty())
    }

    fn awaits_fenced_settle(&self, nodes: FrontNodeView<'_>, hash: PaymentHash) -> bool {
        !self.lineage.is_wait_ended && self.unresolved_at(hash).any(|node| nodes.front_node(node).is_some())
    }
}

impl State {
    /// Returns whether an earlier generation may have accepted this HTLC, which the state lacks: it is pending, or its
    /// payment had begun in the backup.
    #[must_use]
    pub fn may_lack_accepted_htlc(&self, key: &CircuitKey, hash: PaymentHash) -> bool {
        let began_before = |time_ms| self.sets_of(&hash).any(|set| set.started_at_ms <= time_ms);
        self.recovery.pending.get(&hash).is_some_and(|keys| keys.contains_key(key))
            || self.restored().is_some_and(|restored| began_before(restored.time_ms))
    }

    /// Returns whether a journal or this node can still show that an earlier generation accepted an HTLC of this payment.
    #[must_use]
    pub fn awaits_earlier_htlcs(&self, node: &NodePubkey, hash: PaymentHash) -> bool {
        self.recovery.awaits_check(node) || self.recovery.awaits_fenced_settle(self.nodes(), hash)
    }
}

impl ReceivingHandler<'_> {
    pub(in crate::machine) fn admission(&self, key: &CircuitKey, proposed: &ProposedHtlc) -> Admission {
        if self.recovery.is_empty() {
            return Admission::Regular;
        }
        let (hash, invoice) = (&proposed.hash, self.known_invoice(&proposed.hash));
        let generation = self.recovery.generation_of(proposed, invoice);
        if generation == Some(self.recovery.generation())
            || invoice.map_or_else(
                || self.extended.provisional.get(proposed).is_some(),
                |one| one.state != InvoiceState::Open,
            )
        {
            return Admission::Regular;
        }
        if self.recovery.awaits_check(&key.node) || self.awaits_fenced_settle(*hash) {
            return Admission::Wait;
        }
        let has_gap = self.recovery.has_gap_at(&key.node)
            || self.recovery.gaps.iter().any(|gap| gap.cause == MAY_LACK_INTERNAL);
        // LND does not list the HTLCs of a closed channel.
        let is_pending = self.recovery.pending.get(hash).is_some_and(|keys| keys.contains_key(key))
            || (is_on_chain(proposed) && self.recovery.has_recent_gap_at(self.core.time_ms, &key.node));
        let is_hold = invoice.map_or(proposed.terms.kind == InvoiceKind::Hold, Invoice::needs_preimage);
        if is_pending && is_hold && !planted(Mutant::RestoreForgetsHolds) {
            return Admission::PendingHold(self.recovery.backup_height);
        }
        let completes_earlier_set =
            self.is_protected(hash) && (is_pending || !(has_gap || self.recovery.unexplained.contains(hash)));
        match generation {
            _ if planted(Mutant::RestoreVoidsNothing) => Admission::Regular,
            None => Admission::Refused(DetailsCause::UnknownInvoice),
            // That front node was removed or given up before its journal was read.
            Some(_) if self.recovery.is_left_to_fenced(*hash) => Admission::Refused(DetailsCause::Canceled),
            Some(_) if completes_earlier_set => Admission::Regular,
            Some(base) if base < self.recovery.voided_before || self.recovery.may_lack_payments() => {
                Admission::Refused(DetailsCause::Canceled)
            }
            Some(_)
                if self.recovery.unexplained.contains(hash) && !planted(Mutant::RestoreTrustsUnexplained) =>
            {
                if is_pending {
                    Admission::Regular
                } else {
                    Admission::Refused(DetailsCause::Canceled)
                }
            }
            Some(_) => {
                if invariants::are_enabled() {
                    self.recovery.assert_payable(*hash, &key.node);
                }
                Admission::Regular
            }
        }
    }

    /// Returns whether a front node's journal can still show that a fenced cluster has settled this invoice.
    pub(in crate::machine) fn awaits_fenced_settle(&self, hash: PaymentHash) -> bool {
        self.recovery.awaits_fenced_settle(self.nodes(), hash)
    }

    /// Forgets the pending HTLCs that LND has replayed, or that are too close to their expiry to be accepted.
    pub(in crate::machine) fn forget_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.recovery.pending);
        pending.retain(|_, keys| {
            keys.retain(|key, expiry| {
                let last = expiry.saturating_sub(LND_INTERCEPT_DELTA);
                !self.core.htlcs.contains_key(key)
                    && self.heights().lowest_fresh_height().is_none_or(|height| height < last)
            });
            !keys.is_empty()
        });
        self.recovery.pending = pending;
    }

    /// Returns whether LND may still replay parts of such an invoice, which must not expire or time out until then.
    pub(in crate::machine) fn awaits_hold_parts(&self, hash: &PaymentHash) -> bool {
        let is_being_checked =
            |node| self.nodes().front_node(node).is_some_and(|front| front.session.is_some());
        self.recovery.may_have_been_accepted(self.core, hash)
            && (self.recovery.pending.contains_key(hash)
                || self.awaits_replays()
                || self.core.time_ms < self.recovery.closes_until_ms
                || self.recovery.unchecked.keys().any(is_being_checked))
    }

    /// Returns whether an open hold invoice keeps its parts that are on chain, because it may be accepted again.
    pub(in crate::machine) fn keeps_on_chain_parts(&self, hash: &PaymentHash) -> bool {
        self.awaits_hold_parts(hash)
            || (self.recovery.is_earlier_open_hold(self.core, hash)
                && self.sets().sets_of(hash).any(|set| set.sum_msat >= set.total_msat))
    }
}
