//! The rules for HTLCs that pay an invoice from before a restore.
//!
//! * A stateless invoice of a generation that is not an ancestor of this one is refused, because it may be paid.
//! * After `--void-open`, and while the restore has a gap, every earlier invoice is refused.
//! * Neither applies to a *pending* HTLC of a hold invoice: one that a journal names, or that was already on a channel
//!   of a node with a gap. The application may have paid out, so the invoice is accepted again, even if it is unknown
//!   or has expired since.
//! * An invoice with an *unexplained* HTLC can be paid only by that HTLC.
//! * An invoice that a fenced cluster could still settle at a front node waits until that node's journal is read.

use super::Restore;
use super::gaps::MAY_LACK_INTERNAL;
use crate::machine::cluster::Cluster;
use crate::machine::model::{DetailsCause, Invoice, InvoiceKind, InvoiceState, InvoiceTerms};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, NodePubkey, PaymentHash, PaymentSecret};

/// More than the 2,016 blocks for which nodes let an HTLC stay pending.
const HTLC_LIFETIME_MS: LogTimeMs = 21 * 86_400_000;

/// How a restored cluster treats an HTLC that is not in its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The usual checks apply.
    Regular,
    /// An earlier generation may have accepted the HTLC, at this height or later.
    PendingHold(BlockHeight),
    /// A front node that may have received the payment has not been checked since the restore.
    Wait,
    Refused(DetailsCause),
}

/// An HTLC for an invoice that an earlier generation may have issued, and that is open or unknown.
pub(crate) struct EarlierHtlc {
    pub(crate) key: CircuitKey,
    pub(crate) hash: PaymentHash,
    /// The generation that issued the invoice, if it is known to be this one or an ancestor.
    pub(crate) generation: Option<u64>,
    pub(crate) is_hold: bool,
    pub(crate) is_on_chain: bool,
    /// Whether the invoice has a set that the original cluster may have settled.
    pub(crate) has_earlier_set: bool,
}

/// What the cluster knows about the payments of earlier generations, as it matters at one front node.
/// `docs/internals-restore.md` has the argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeCoverage {
    /// No replica has checked the node since the restore.
    Unchecked,
    /// The node may have settled a payment without a record, or the missing payments may be internal ones.
    Gap,
    /// Only another node may have settled a payment without a record.
    GapElsewhere,
    /// Every payment has a record.
    Complete,
}

impl Restore {
    fn coverage_at(&self, node: &NodePubkey) -> NodeCoverage {
        if self.awaits_check(node) {
            NodeCoverage::Unchecked
        } else if self.has_gap_at(node) || self.gaps.iter().any(|gap| gap.cause == MAY_LACK_INTERNAL) {
            NodeCoverage::Gap
        } else if self.gaps.is_empty() {
            NodeCoverage::Complete
        } else {
            NodeCoverage::GapElsewhere
        }
    }

    pub(crate) fn admit(&self, htlc: &EarlierHtlc, cluster: &Cluster, time_ms: LogTimeMs) -> Admission {
        let EarlierHtlc { key, hash, .. } = htlc;
        let coverage = self.coverage_at(&key.node);
        if coverage == NodeCoverage::Unchecked || self.awaits_fenced_settle(cluster, *hash) {
            return Admission::Wait;
        }
        // LND does not list the HTLCs of a closed channel.
        let is_pending =
            self.is_pending(key, hash) || (htlc.is_on_chain && self.has_recent_gap_at(time_ms, &key.node));
        if is_pending && htlc.is_hold && !planted(Mutant::RestoreForgetsHolds) {
            return Admission::PendingHold(self.backup_height);
        }
        let is_unexplained = self.unexplained.contains(hash);
        let completes_earlier_set =
            htlc.has_earlier_set && (is_pending || (coverage != NodeCoverage::Gap && !is_unexplained));
        let refused = Admission::Refused(DetailsCause::Canceled);
        match htlc.generation {
            _ if planted(Mutant::RestoreVoidsNothing) => Admission::Regular,
            None => Admission::Refused(DetailsCause::UnknownInvoice),
            // That front node was removed or given up before its journal was read.
            Some(_) if self.is_left_to_fenced(*hash) => refused,
            Some(_) if completes_earlier_set => Admission::Regular,
            Some(base) if base < self.voided_before => refused,
            Some(_) if coverage != NodeCoverage::Complete && self.refuses_after_gaps() => refused,
            Some(_) if is_unexplained && !is_pending && !planted(Mutant::RestoreTrustsUnexplained) => refused,
            Some(_) => Admission::Regular,
        }
    }

    /// A restore by version 0.8.0 refused earlier invoices only on request.
    pub(crate) fn refuses_after_gaps(&self) -> bool {
        !self.lineage.is_empty() && !planted(Mutant::RestoreTrustsGaps)
    }

    pub(crate) fn is_pending(&self, key: &CircuitKey, hash: &PaymentHash) -> bool {
        self.pending.get(hash).is_some_and(|keys| keys.contains_key(key))
    }

    /// Returns whether an HTLC from one of this node's gaps can still be pending.
    fn has_recent_gap_at(&self, time_ms: LogTimeMs, node: &NodePubkey) -> bool {
        self.gaps.iter().any(|gap| gap.is_at(node) && time_ms < gap.to_ms.saturating_add(HTLC_LIFETIME_MS))
    }

    /// Returns the generation that issued an invoice, if it is known to be this one or an ancestor.
    pub(crate) fn generation_of(
        &self,
        terms: &InvoiceTerms,
        secret: &PaymentSecret,
        invoice: Option<&Invoice>,
    ) -> Option<u64> {
        let mut generations = self.generations.iter().rev();
        if terms.kind == InvoiceKind::Stateless {
            let marked = generations.find(|one| one.mark.is_on(terms, secret));
            return marked.map(|one| one.base).or_else(|| (terms.restore_epoch() == 0).then_some(0));
        }
        let add_index = invoice.filter(|invoice| !self.revived.contains(&invoice.hash))?.add_index;
        Some(generations.find(|one| one.base < add_index).map_or(0, |one| one.base))
    }

    /// Keeps the earlier hold invoices open for as long as an HTLC on a closing channel can be pending.
    pub(crate) fn await_closes(&mut self, time_ms: LogTimeMs) {
        self.closes_until_ms = time_ms.saturating_add(HTLC_LIFETIME_MS);
    }

    pub(crate) fn note_revived(&mut self, hash: PaymentHash) {
        self.revived.insert(hash);
    }

    pub(crate) fn is_earlier_open_hold(&self, invoice: Option<&Invoice>) -> bool {
        invoice.filter(|_| !self.is_empty()).is_some_and(|invoice| {
            let is_earlier = invoice.add_index < self.generation() || self.revived.contains(&invoice.hash);
            is_earlier && invoice.state == InvoiceState::Open && invoice.needs_preimage()
        })
    }

    /// Returns whether this is an open hold invoice that an earlier generation may have accepted.
    pub(crate) fn may_have_been_accepted(&self, invoice: Option<&Invoice>) -> bool {
        self.is_earlier_open_hold(
            invoice.filter(|one| self.pending.contains_key(&one.hash) || !self.gaps.is_empty()),
        )
    }

    /// Returns whether a front node's journal can still show that a fenced cluster has settled this invoice.
    pub(crate) fn awaits_fenced_settle(&self, cluster: &Cluster, hash: PaymentHash) -> bool {
        !self.lineage.is_wait_ended && self.unresolved_at(hash).any(|node| cluster.front_node(node).is_some())
    }
}
