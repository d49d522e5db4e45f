//! The range of one read of a list.

use super::InvoiceOrder;

/// The range and order of a listing of invoices or outgoing payments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvoicePage {
    /// The index by which to select and sort invoices.
    pub order: InvoiceOrder,
    /// The lowest index value to include.
    pub first: u64,
    /// The highest index value to include.
    pub last: u64,
    /// Whether to list in descending order.
    pub newest_first: bool,
    /// The maximum number of invoices.
    pub limit: usize,
}

impl InvoicePage {
    /// Returns the page that follows an index in the given direction. 0 starts at the oldest or the newest record.
    #[must_use]
    pub fn following(order: InvoiceOrder, index: u64, newest_first: bool, limit: usize) -> Self {
        let all = Self { order, first: 1, last: u64::MAX, newest_first, limit };
        if index == 0 { all } else { all.after(index) }
    }

    /// Returns the part of the range that follows an index, which may be empty.
    #[must_use]
    pub fn after(self, index: u64) -> Self {
        match (self.newest_first, index.checked_sub(1), index.checked_add(1)) {
            (true, Some(last), _) => Self { last, ..self },
            (false, _, Some(first)) => Self { first, ..self },
            _ => Self { first: 1, last: 0, ..self },
        }
    }

    /// Returns whether an index is in the range.
    #[must_use]
    pub fn contains(self, index: u64) -> bool {
        (self.first..=self.last).contains(&index)
    }

    /// Returns the index at which the range ends in its direction.
    pub(super) fn end(self) -> u64 {
        if self.newest_first { self.first } else { self.last }
    }

    /// Returns the part of the range that a read has covered, given its result in the page's order.
    pub(super) fn covered_by<T>(self, found: &[T], index_of: impl Fn(&T) -> u64) -> Self {
        match found.last().filter(|_| found.len() >= self.limit).map(index_of) {
            Some(first) if self.newest_first => Self { first, ..self },
            Some(last) => Self { last, ..self },
            None => self,
        }
    }

    /// Takes one page from items in ascending order.
    pub(super) fn take<T>(self, items: impl DoubleEndedIterator<Item = T>) -> Vec<T> {
        if self.newest_first {
            items.rev().take(self.limit).collect()
        } else {
            items.take(self.limit).collect()
        }
    }

    /// Sorts items and keeps this page of them. Of two items with one index, the earlier one stays.
    pub(super) fn arrange<T>(self, items: &mut Vec<T>, index_of: impl Fn(&T) -> u64) {
        items.retain(|item| self.contains(index_of(item)));
        items.sort_by_key(|item| if self.newest_first { !index_of(item) } else { index_of(item) });
        items.dedup_by_key(|item| index_of(item));
        items.truncate(self.limit);
    }

    /// Returns a page for each run of consecutive indexes, or this page if the indexes are unknown.
    pub(super) fn runs(self, indexes: Option<&[u64]>) -> Vec<Self> {
        let Some(indexes) = indexes else { return vec![self] };
        let runs = indexes.chunk_by(|one, next| one.abs_diff(*next) == 1);
        runs.filter_map(|run| Some(Self { first: *run.iter().min()?, last: *run.iter().max()?, ..self }))
            .collect()
    }
}
