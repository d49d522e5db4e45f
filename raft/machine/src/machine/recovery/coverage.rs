//! What a restored cluster knows about the payments at each front node. `docs/internals-restore.md` has the argument.

use super::Recovery;
use crate::types::{NodePubkey, PaymentHash};

/// Whether the cluster has every payment that an earlier generation settled at one front node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeCoverage {
    /// The journal could not be read. The gap ends if it turns up whole.
    Unread,
    /// The journal may lack payments.
    Gap,
    /// The restore found nothing missing, and no replica has yet confirmed that the journal is unchanged.
    Unchecked,
    /// Every payment has a record.
    Complete,
}

impl Recovery {
    pub(super) fn coverage_of(&self, node: &NodePubkey) -> NodeCoverage {
        match (self.has_gap_at(node), self.lineage.unread.contains(node), self.awaits_check(node)) {
            (true, true, _) => NodeCoverage::Unread,
            (true, false, _) => NodeCoverage::Gap,
            (false, _, true) => NodeCoverage::Unchecked,
            (false, _, false) => NodeCoverage::Complete,
        }
    }

    /// Asserts the invariant of a restore, for an earlier invoice that is about to accept a new payment at `node`: no front
    /// node can have settled it without a record.
    pub(super) fn assert_payable(&self, hash: PaymentHash, node: &NodePubkey) {
        // A restore by version 0.8.0 refused earlier invoices only on request.
        if self.lineage.is_empty() {
            return;
        }
        for other in self.lineage.front_nodes.iter().chain([node]) {
            let coverage = self.coverage_of(other);
            let is_covered =
                coverage == NodeCoverage::Complete || (coverage == NodeCoverage::Unchecked && other != node);
            assert!(is_covered, "{hash} is payable at {node}, although {other} is {coverage:?}");
        }
        let may_be_settled = self.is_left_to_fenced(hash) || self.unexplained.contains(&hash);
        assert!(!may_be_settled, "{hash} is payable, although an earlier generation may have settled it");
    }
}
