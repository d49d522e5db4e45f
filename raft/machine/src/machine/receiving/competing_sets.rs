//! Several incomplete sets for one invoice, from feature level 9 on.
//!
//! Anyone who sees an invoice can send a part with a total of their choice. Each total therefore has its own set, and
//! the first complete set wins. [`Invoice::set`](crate::machine::model::Invoice::set) holds the set that changed last,
//! and the others are kept here. A rule that concerns one set first selects it, which swaps it into the invoice.
//!
//! An invoice has competing sets only while it is OPEN and has a selected set. A `SetFailed` event means that it has no
//! set left. The HTLCs of any other failed set are reported one by one, like parts that leave a set.

use super::sets::SetFailure;
use super::{Receiving, ReceivingHandler};
use crate::machine::model::HtlcSet;
use crate::types::{CircuitKey, LogTimeMs, Msat, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The data on undecided sets that the frozen layouts of invoices and HTLCs have no field for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompetingSets {
    /// The incomplete sets that are not selected, by payment hash and total.
    pub(crate) sets: BTreeMap<(PaymentHash, Msat), HtlcSet>,
    /// An entry for each undecided HTLC.
    pub(crate) arrivals: BTreeMap<CircuitKey, Arrival>,
}

/// The set that an HTLC joined, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(crate) total_msat: Msat,
    pub(crate) at_ms: LogTimeMs,
}

fn of_invoice(hash: &PaymentHash) -> RangeInclusive<(PaymentHash, Msat)> {
    (*hash, Msat::ZERO)..=(*hash, Msat(u64::MAX))
}

impl Receiving {
    /// Returns the set of an in-memory invoice, followed by its competing incomplete sets.
    pub fn sets_of(&self, hash: &PaymentHash) -> impl Iterator<Item = &HtlcSet> + use<'_> {
        let selected = self.invoice(hash).and_then(|invoice| invoice.set.as_ref());
        selected.into_iter().chain(self.competing.sets.range(of_invoice(hash)).map(|(_, set)| set))
    }

    /// Returns the incomplete sets of all invoices that are not the [`set`](crate::machine::model::Invoice::set) of their invoice.
    pub fn competing_sets(&self) -> impl Iterator<Item = &HtlcSet> {
        self.competing.sets.values()
    }
}

impl ReceivingHandler<'_> {
    pub(super) fn set_with_total(&self, hash: &PaymentHash, total_msat: Msat) -> Option<&HtlcSet> {
        let selected = self.receiving.sets_of(hash).next().filter(|set| set.total_msat == total_msat);
        selected.or_else(|| self.receiving.competing.sets.get(&(*hash, total_msat)))
    }

    pub(super) fn totals_of(&self, hash: &PaymentHash) -> Vec<Msat> {
        self.receiving.sets_of(hash).map(|set| set.total_msat).collect()
    }

    /// Selects the invoice's set with this total. Returns `false`, and changes nothing, if there is no such set.
    pub(super) fn select_set(&mut self, hash: &PaymentHash, total_msat: Msat) -> bool {
        let Some(set) = self.receiving.competing.sets.remove(&(*hash, total_msat)) else {
            return self.receiving.sets_of(hash).next().is_some_and(|set| set.total_msat == total_msat);
        };
        self.receiving.index.competing.remove(&(set.started_at_ms, (*hash, total_msat)));
        self.replace_set(hash, Some(set));
        true
    }

    /// Selects the set of an undecided HTLC.
    pub(super) fn select_set_of(&mut self, key: &CircuitKey) {
        if let (Some(htlc), Some(arrival)) =
            (self.receiving.htlcs.get(key), self.receiving.competing.arrivals.get(key))
        {
            self.select_set(&{ htlc.hash }, arrival.total_msat);
        }
    }

    /// Records an HTLC's arrival, and selects its set. If that set is new, the invoice has none until the HTLC joins.
    pub(super) fn prepare_join(&mut self, hash: &PaymentHash, key: CircuitKey, total_msat: Msat) {
        if !self.rules.competing_sets {
            return;
        }
        self.receiving.competing.arrivals.insert(key, Arrival { total_msat, at_ms: self.now.time_ms });
        if !self.select_set(hash, total_msat) && self.receiving.sets_of(hash).next().is_some() {
            self.replace_set(hash, None);
        }
    }

    /// Selects a competing set after the invoice's own set has ended. Returns `false` if there is none.
    pub(super) fn select_next_set(&mut self, hash: &PaymentHash) -> bool {
        let next = self.receiving.competing.sets.range(of_invoice(hash)).next().map(|((_, total), _)| *total);
        next.is_some_and(|total_msat| self.select_set(hash, total_msat))
    }

    fn replace_set(&mut self, hash: &PaymentHash, set: Option<HtlcSet>) {
        let former = self.edit().change_invoice(hash, |invoice| std::mem::replace(&mut invoice.set, set));
        if let Some(former) = former.flatten() {
            self.receiving.index.competing.insert((former.started_at_ms, (*hash, former.total_msat)));
            self.receiving.competing.sets.insert((*hash, former.total_msat), former);
        }
    }

    /// Fails all sets of the invoice except the selected one.
    pub(super) fn fail_competing_sets(&mut self, hash: PaymentHash, failure: SetFailure) {
        let sets: Vec<_> = self.receiving.competing.sets.extract_if(of_invoice(&hash), |_, _| true).collect();
        for (id, set) in sets {
            self.receiving.index.competing.remove(&(set.started_at_ms, id));
            self.fail_parts(&set, failure);
            self.emit_departures(hash, &set.parts);
        }
    }

    /// Records the arrivals of the HTLCs that were undecided when the feature level was raised.
    pub(crate) fn record_earlier_arrivals(&mut self) {
        let sets = self.receiving.undecided_sets().flat_map(|invoice| &invoice.set);
        let arrivals = sets.flat_map(|set| {
            let arrival = Arrival { total_msat: set.total_msat, at_ms: set.started_at_ms };
            set.parts.iter().map(move |key| (*key, arrival))
        });
        self.receiving.competing.arrivals = arrivals.collect();
    }
}
