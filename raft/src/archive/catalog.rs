//! An in-memory index of the archive by state, time of creation and payment address, so that a filtered list reads only the
//! records that it returns. It is derived from the records, in any order, and is never stored.
//!
//! It may name a record that does not match, but never omits one that does.

use super::InvoicePage;
use crate::machine::model::archive::ArchiveRecord;
use crate::machine::model::{InvoiceKind, InvoiceState};
use crate::types::{LogTimeMs, PaymentSecret, Scope};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The number of consecutive indexes in a [`Block`].
const BLOCK: u64 = u64::BITS as u64;

const FINISHED: [InvoiceState; 4] =
    [InvoiceState::Settled, InvoiceState::Partial, InvoiceState::Canceled, InvoiceState::Expired];

/// The state of an invoice, which is numbered by `add_index`, or of an outgoing payment, which is numbered by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordState {
    /// An invoice in this state.
    Invoice(InvoiceState),
    /// A payment that has succeeded.
    Paid,
    /// A payment that has failed.
    Failed,
}

const OPEN: RecordState = RecordState::Invoice(InvoiceState::Open);

/// The archived records that a list needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// Those in one of these states that were created in this range of log time.
    States(Vec<RecordState>, Range<LogTimeMs>),
    /// The hold invoices with this payment address. The hash of any other invoice follows from its address.
    Address(PaymentSecret),
}

impl Selection {
    /// Selects the invoices in these states, or in any state if there are none. Returns `None` if that selects all.
    #[must_use]
    pub fn invoices(states: &[InvoiceState], created: Range<LogTimeMs>) -> Option<Self> {
        let any = [[InvoiceState::Open].as_slice(), &FINISHED].concat();
        let is_filter = !states.is_empty() || created != (0..LogTimeMs::MAX);
        let states = if states.is_empty() { &any } else { states };
        is_filter.then(|| Self::States(states.iter().copied().map(RecordState::Invoice).collect(), created))
    }

    pub(super) fn unpaid() -> Self {
        Self::States(vec![OPEN], 0..LogTimeMs::MAX)
    }
}

/// What the catalog keeps of a record.
#[derive(Clone, Debug)]
pub(super) struct CatalogEntry {
    scopes: [Option<Scope>; 2],
    state: RecordState,
    index: u64,
    created_at_ms: LogTimeMs,
    address: Option<u64>,
}

impl CatalogEntry {
    pub(super) fn of(record: &ArchiveRecord) -> Option<Self> {
        let (owner, state, index, created_at_ms, address) = match record {
            ArchiveRecord::Invoice(archived) => {
                let one = &archived.invoice;
                let address = (one.terms.kind == InvoiceKind::Hold).then(|| fingerprint(&one.secret));
                (one.owner(), RecordState::Invoice(one.state), one.add_index, one.created_at_ms, address)
            }
            ArchiveRecord::Payment(one) | ArchiveRecord::RefusedPayment(one) => {
                let state = if one.has_failed() { RecordState::Failed } else { RecordState::Paid };
                (one.owner(), state, one.index, one.created_at_ms, None)
            }
            _ => return None,
        };
        let cluster = (!matches!(record, ArchiveRecord::RefusedPayment(_))).then_some(Scope::Cluster);
        Some(Self { scopes: [cluster, owner.map(Scope::Application)], state, index, created_at_ms, address })
    }
}

/// Shortens a payment address, which the cluster has encrypted.
fn fingerprint(address: &PaymentSecret) -> u64 {
    address.0.as_chunks::<8>().0.iter().fold(0, |all, word| all ^ u64::from_le_bytes(*word))
}

/// A set of consecutive indexes, with bounds for the times of their creation. A restore can number records out of that order.
#[derive(Debug)]
struct Block {
    bits: u64,
    earliest_ms: LogTimeMs,
    latest_ms: LogTimeMs,
}

fn bit_of(index: u64) -> u64 {
    1 << (index % BLOCK)
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    blocks: BTreeMap<(Scope, RecordState, u64), Block>,
    addresses: BTreeSet<(u64, u64)>,
}

impl Catalog {
    pub(super) fn insert(&mut self, entry: &CatalogEntry) {
        let &CatalogEntry { state, index, created_at_ms, .. } = entry;
        for scope in entry.scopes.into_iter().flatten() {
            // The record of an unpaid invoice is outdated once the invoice has finished.
            if state == OPEN {
                if FINISHED.iter().any(|state| self.has(scope, RecordState::Invoice(*state), index)) {
                    continue;
                }
            } else if let RecordState::Invoice(_) = state {
                self.clear(scope, OPEN, index);
            }
            let empty = Block { bits: 0, earliest_ms: created_at_ms, latest_ms: created_at_ms };
            let block = self.blocks.entry((scope, state, index / BLOCK)).or_insert(empty);
            block.bits |= bit_of(index);
            block.earliest_ms = block.earliest_ms.min(created_at_ms);
            block.latest_ms = block.latest_ms.max(created_at_ms);
        }
        self.addresses.extend(entry.address.map(|address| (address, index)));
    }

    /// Forgets a deleted record of which there is no later copy. An unpaid invoice stays until its final record is deleted.
    pub(super) fn remove(&mut self, entry: &CatalogEntry) {
        if entry.state != OPEN {
            entry.scopes.into_iter().flatten().for_each(|scope| self.clear(scope, entry.state, entry.index));
            entry.address.inspect(|address| _ = self.addresses.remove(&(*address, entry.index)));
        }
    }

    fn has(&self, scope: Scope, state: RecordState, index: u64) -> bool {
        self.blocks.get(&(scope, state, index / BLOCK)).is_some_and(|block| block.bits & bit_of(index) != 0)
    }

    fn clear(&mut self, scope: Scope, state: RecordState, index: u64) {
        let key = (scope, state, index / BLOCK);
        let Some(block) = self.blocks.get_mut(&key) else { return };
        block.bits &= !bit_of(index);
        if block.bits == 0 {
            self.blocks.remove(&key);
        }
    }

    /// Returns the indexes of one page of a selection, in the page's order.
    pub(super) fn select(&self, scope: Scope, selection: &Selection, page: InvoicePage) -> Vec<u64> {
        let (first, last) = (page.first, page.last);
        let mut found = match selection {
            _ if first > last => Vec::new(),
            Selection::Address(address) => {
                let address = fingerprint(address);
                self.addresses.range((address, first)..=(address, last)).map(|(_, index)| *index).collect()
            }
            Selection::States(states, created) => {
                let of_state = |state: &RecordState| {
                    let blocks =
                        self.blocks.range((scope, *state, first / BLOCK)..=(scope, *state, last / BLOCK));
                    let indexes = blocks
                        .filter(|(_, block)| {
                            block.earliest_ms < created.end && created.start <= block.latest_ms
                        })
                        .flat_map(|((_, _, number), block)| {
                            let offsets = (0..BLOCK).filter(|offset| block.bits & bit_of(*offset) != 0);
                            offsets.map(move |offset| number.saturating_mul(BLOCK) | offset)
                        });
                    page.take(indexes.filter(|index| page.contains(*index)))
                };
                states.iter().flat_map(of_state).collect()
            }
        };
        page.arrange(&mut found, |index| *index);
        found
    }
}
