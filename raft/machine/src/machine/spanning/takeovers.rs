//! The steps of an application's takeover of a front node's invoices, which also change the indexes.

use crate::machine::applications::takeovers::{
    KeptSettlement, NodeScan, NodeSettlement, SETTLEMENT_BYTES_MAX, TAKEOVER_BATCH_MAX, TAKEOVER_GRACE_MS,
    TAKEOVER_INVOICES_MAX, Takeover, TakeoverCommand,
};
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::machine::state::State;
use crate::types::{ApplicationId, NodePubkey, PaymentHash, Scope};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// Checks that an application can begin to take over a node's invoices.
    ///
    /// # Errors
    /// Returns the reason why it cannot.
    pub fn check_takeover(&self, id: ApplicationId, node: NodePubkey) -> Result<(), Rejection> {
        self.applications.active(id)?;
        self.cluster.front_node(&node).ok_or(Rejection::UnknownFrontNode(node))?;
        let takeovers = &self.applications.takeovers;
        let why = if let Some(earlier) = takeovers.of(id) {
            Reason::HasTakenOver(earlier.scan.node)
        } else if let Some((other, _)) = takeovers.running_at(&node) {
            Reason::NodeIsTakenOver(other)
        } else if self.scoped(Scope::Application(id)).invoice_counts().values().any(|count| *count > 0) {
            Reason::HasOwnInvoices
        } else {
            return Ok(());
        };
        Err(Rejection::Invalid(why))
    }

    /// Returns an application's takeover while its calls still go to the node.
    #[must_use]
    pub fn relayed_takeover(&self, id: ApplicationId) -> Option<&Takeover> {
        self.applications.takeovers.of(id).filter(|takeover| {
            takeover.is_within(TAKEOVER_GRACE_MS, self.now.time_ms)
                && self.cluster.front_node(&takeover.scan.node).is_some()
        })
    }

    pub(super) fn execute_takeover(
        &mut self,
        id: ApplicationId,
        command: &TakeoverCommand,
    ) -> Result<Reply, Rejection> {
        match command {
            TakeoverCommand::Begin(scan) => self.begin_takeover(id, *scan),
            TakeoverCommand::List { scan, hashes, is_last } => self.list_taken(id, *scan, hashes, *is_last),
            TakeoverCommand::Resolve { hash, settlement } => {
                self.resolve_taken(id, *hash, settlement.as_ref())
            }
        }?;
        Ok(Reply::Done)
    }

    fn begin_takeover(&mut self, id: ApplicationId, scan: NodeScan) -> Result<(), Rejection> {
        self.check_takeover(id, scan.node)?;
        self.raise_indexes(scan.add_index, scan.settle_index, 0)?;
        let (open, settled, changed_at_ms) = (BTreeSet::new(), BTreeMap::new(), self.now.time_ms);
        let takeover = Takeover { scan, open, settled, changed_at_ms, is_complete: false };
        self.applications.takeovers.all.insert(id, takeover);
        Ok(())
    }

    fn list_taken(
        &mut self,
        id: ApplicationId,
        scan: u64,
        hashes: &[PaymentHash],
        is_last: bool,
    ) -> Result<(), Rejection> {
        let begun = self.applications.takeovers.all.get(&id).filter(|one| one.scan.id == scan);
        let begun = begun.ok_or(Rejection::Invalid(Reason::ChangedMeanwhile))?;
        if begun.is_complete {
            return Ok(());
        }
        self.check_takeover(id, begun.scan.node)?;
        if hashes.len() > TAKEOVER_BATCH_MAX {
            return Err(Rejection::Invalid(Reason::ValueTooLong));
        }
        if begun.open.len().saturating_add(hashes.len()) > TAKEOVER_INVOICES_MAX {
            return Err(Rejection::LimitReached(Reason::TakeoverTooLarge(TAKEOVER_INVOICES_MAX)));
        }
        if let Some(takeover) = self.applications.takeovers.all.get_mut(&id) {
            takeover.open.extend(hashes);
            (takeover.is_complete, takeover.changed_at_ms) = (is_last, self.now.time_ms);
        }
        Ok(())
    }

    fn resolve_taken(
        &mut self,
        id: ApplicationId,
        hash: PaymentHash,
        settlement: Option<&NodeSettlement>,
    ) -> Result<(), Rejection> {
        if settlement.is_some_and(|one| one.invoice.len() > SETTLEMENT_BYTES_MAX) {
            return Err(Rejection::Invalid(Reason::ValueTooLong));
        }
        let takeovers = &mut self.applications.takeovers;
        let Some(takeover) = takeovers.all.get_mut(&id).filter(|one| one.is_complete) else { return Ok(()) };
        if !takeover.open.remove(&hash) {
            return Ok(());
        }
        takeover.changed_at_ms = self.now.time_ms;
        // A settlement during the scan keeps the node's index, under which subscribers get it from the node.
        if let Some(settlement) = settlement.filter(|one| one.node_index > takeover.scan.settle_index) {
            let index = self.receiving.last_settle_index.saturating_add(1);
            self.receiving.last_settle_index = index;
            // The index has no receipt, so a restore must not count it as a missing payment.
            self.receiving.skipped_settles.insert(index, 1);
            let kept =
                KeptSettlement { hash, indexed_at_ms: self.now.time_ms, settlement: settlement.clone() };
            takeover.settled.insert(index, kept);
            takeovers.indexes_used = takeovers.indexes_used.saturating_add(1);
        }
        Ok(())
    }

    pub(super) fn check_takeovers(&self) {
        for (id, takeover) in &self.applications.takeovers.all {
            assert!(self.applications.application(*id).is_some(), "a takeover outlives its application");
            let has_node = self.cluster.front_node(&takeover.scan.node).is_some();
            assert!(has_node || !takeover.is_running(), "a takeover runs without its node");
            for (index, kept) in &takeover.settled {
                assert!(*index > takeover.scan.settle_index, "a settlement has an index of the node");
                assert!(!takeover.open.contains(&kept.hash), "a settled invoice is open");
            }
        }
    }
}
