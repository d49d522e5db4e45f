//! A combined view of a state and its archive, because a finished invoice may be in either.

#![allow(unreachable_pub, clippy::unwrap_used)]

use mux_raft::archive::{Archive as _, InvoiceOrder, MemoryArchive};
use mux_raft::machine::State;
use mux_raft::machine::model::archive::{ArchiveLookup as _, ArchivedInvoice};
use mux_raft::machine::model::*;
use mux_raft::types::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

/// A state with its archive. The shared archive keeps growing, but only the records up to the state's archive tip are
/// visible.
#[derive(Clone, Debug, Default)]
pub struct StateView {
    pub state: State,
    pub archive: Arc<MemoryArchive>,
}

impl Deref for StateView {
    type Target = State;

    /// Exposes the queries that do not involve the archive. The methods below shadow those that do.
    fn deref(&self) -> &State {
        &self.state
    }
}

impl StateView {
    pub fn invoice(&self, hash: &PaymentHash) -> Option<Invoice> {
        let archived = || self.archive.invoice(self.state.books.archive_tip(), hash).unwrap();
        let known = self.state.receiving.invoice(hash).cloned();
        let was_open = |archived: ArchivedInvoice| archived.invoice.state == InvoiceState::Open;
        assert!(known.is_none() || archived().is_none_or(was_open), "duplicated in memory and archive");
        known.or_else(|| archived().map(|archived| archived.invoice))
    }

    pub fn htlc(&self, key: &CircuitKey) -> Option<Htlc> {
        let archived = || self.archive.invoice_of(self.state.books.archive_tip(), key).unwrap();
        let known = self.state.receiving.htlc(key).cloned();
        known.or_else(|| archived()?.htlcs.into_iter().find(|htlc| htlc.key == *key))
    }

    pub fn verdict(&self, key: &CircuitKey) -> Option<Verdict> {
        self.htlc(key).and_then(|htlc| htlc.verdict)
    }

    fn archived(&self, order: InvoiceOrder) -> Vec<ArchivedInvoice> {
        self.archive.invoices(self.state.books.archive_tip(), order, 1..=u64::MAX, false, usize::MAX).unwrap()
    }

    /// Returns all invoices that have the index named by `order`, sorted by that index.
    pub fn invoices(&self, order: InvoiceOrder) -> Vec<Invoice> {
        let (known, number): (Vec<&Invoice>, fn(&Invoice) -> u64) = match order {
            InvoiceOrder::Added => {
                (self.state.receiving.invoices_after(0).collect(), |invoice| invoice.add_index)
            }
            InvoiceOrder::Decided => {
                (self.state.receiving.decided_from(1).collect(), |invoice| invoice.decision_index)
            }
            InvoiceOrder::Settled => {
                (self.state.receiving.settled_after(0).collect(), |invoice| invoice.settle_index)
            }
            InvoiceOrder::Resting | InvoiceOrder::Payments | InvoiceOrder::Parts => {
                (Vec::new(), |invoice| invoice.add_index)
            }
        };
        let archived = |order| self.archived(order).into_iter().map(|archived| archived.invoice);
        let mut invoices: Vec<Invoice> = archived(order).chain(known.into_iter().cloned()).collect();
        if order == InvoiceOrder::Added {
            let elsewhere: BTreeSet<_> = invoices.iter().map(|invoice| invoice.hash).collect();
            let rested = archived(InvoiceOrder::Resting);
            invoices.extend(rested.filter(|invoice| !elsewhere.contains(&invoice.hash)));
        }
        invoices.sort_by_key(number);
        invoices
    }

    /// Returns all known HTLCs by circuit key.
    pub fn htlcs(&self) -> BTreeMap<CircuitKey, Htlc> {
        let fronts = self.state.cluster.front_nodes().map(|front| front.node);
        let known = fronts.flat_map(|node| self.state.receiving.htlcs_of(&node).cloned().collect::<Vec<_>>());
        let archived = self.archived(InvoiceOrder::Added).into_iter().flat_map(|archived| archived.htlcs);
        let mut htlcs = BTreeMap::new();
        for htlc in archived.chain(known) {
            assert!(htlcs.insert(htlc.key, htlc).is_none(), "duplicated in memory and archive");
        }
        htlcs
    }

    /// Returns the events after a sequence number.
    pub fn events_after(&self, sequence: u64) -> Vec<Event> {
        let mut events =
            self.archive.events_after(self.state.books.archive_tip(), sequence, usize::MAX).unwrap();
        events.extend(self.state.receiving.events_after(sequence).cloned());
        events
    }
}
