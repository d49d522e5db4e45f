//! Describes invoices and the cluster for the journals.

use crate::machine::model::archive::ArchivedInvoice;
use crate::machine::model::parts::Part;
use crate::machine::model::{Event, EventKind};
use crate::machine::restore::history::Head;
use crate::machine::restore::receipt::{ClusterRecord, Receipt};
use crate::machine::state::State;
use crate::types::{LogTimeMs, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// Describes this cluster for the journals.
    #[must_use]
    pub fn cluster_record(&self) -> ClusterRecord {
        let front_nodes = self.cluster.front_nodes().map(|front| (front.node, front.alias.clone())).collect();
        ClusterRecord {
            origin: self.origin(),
            front_nodes,
            has_gaps: !self.restore.restore_gaps().is_empty(),
        }
    }

    /// Returns the receipt of an in-memory invoice.
    #[must_use]
    pub fn receipt(&self, hash: &PaymentHash) -> Option<Receipt> {
        let invoice = self.receiving.invoice(hash)?.clone();
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| self.receiving.htlc(key)).cloned().collect();
        Some(self.receipt_of(
            self.head(),
            ArchivedInvoice { invoice, htlcs },
            self.receiving.parts_of(hash).to_vec(),
        ))
    }

    /// Returns the receipt of an invoice that was read at `head`, with those of its events that are still in memory.
    pub fn receipt_of(&self, head: Head, found: ArchivedInvoice, parts: Vec<Part>) -> Receipt {
        let ArchivedInvoice { invoice, htlcs } = found;
        let accepted_at_ms = invoice.set.as_ref().map_or(0, |set| set.accepted_at_ms);
        let times = [invoice.created_at_ms, accepted_at_ms, invoice.decided_at_ms, invoice.finalized_at_ms];
        let events = BTreeSet::from(times)
            .into_iter()
            .flat_map(|time_ms| self.events_at(time_ms))
            .filter(|event| event.hash == invoice.hash)
            .filter(|event| !matches!(event.kind, EventKind::HtlcJoined { .. } | EventKind::HtlcFinal { .. }))
            .map(|event| (event.sequence, event.clone()))
            .collect();
        let settle_mode = self.receiving.settle_mode_of(&invoice).copied();
        let unraised_settle_index = self.receiving.unraised_settle_index(invoice.settle_index);
        Receipt {
            origin: head.origin,
            invoice,
            htlcs,
            parts,
            events,
            offered: BTreeMap::new(),
            settle_mode,
            unraised_settle_index,
            last_command: head.last_command,
        }
    }

    fn events_at(&self, time_ms: LogTimeMs) -> impl Iterator<Item = &Event> {
        let first = self.receiving.events.partition_point(|event| event.time_ms < time_ms);
        self.receiving.events.range(first..).take_while(move |event| event.time_ms == time_ms)
    }
}
