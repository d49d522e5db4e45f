//! The list of periods for which the journal may lack receipts.

use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{CloseGaps, JournalGap};
use std::collections::BTreeMap;

/// The number of closed gaps of one kind, beyond which the oldest two are merged.
const CLOSED_MAX: usize = 8;

pub(super) fn open_gap(kind: Kind, from_ms: u64, to_ms: u64) -> JournalGap {
    JournalGap { kind: kind.into(), from_ms, to_ms, covered_after_ms: 0 }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Gaps {
    /// The open gap of each kind, with the revision at which it last grew.
    open: BTreeMap<Kind, (JournalGap, u64)>,
    closed: BTreeMap<Kind, Vec<JournalGap>>,
    revision: u64,
}

impl Gaps {
    /// Starts at a random revision, so that revisions do not repeat even if the disk stores nothing.
    pub(super) fn with_random_revision() -> Self {
        Self { revision: rand::random::<u64>() >> 1, ..Self::default() }
    }

    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn list(&self) -> Vec<JournalGap> {
        self.closed.values().flatten().copied().chain(self.open.values().map(|(gap, _)| *gap)).collect()
    }

    /// Adds a gap, or widens one. Returns whether the list must be saved, which the growth of an open gap does not need.
    pub(super) fn add(&mut self, gap: JournalGap) -> bool {
        let kind = gap.kind();
        if gap.covered_after_ms == 0 {
            self.revision += 1;
            let gap = self.open.get(&kind).map_or(gap, |(known, _)| merged(*known, gap));
            return self.open.insert(kind, (gap, self.revision)).is_none();
        }
        let is_new = self.add_closed(gap);
        self.revision += u64::from(is_new);
        is_new
    }

    fn add_closed(&mut self, gap: JournalGap) -> bool {
        let closed = self.closed.entry(gap.kind()).or_default();
        if closed.iter().any(|known| merged(*known, gap) == *known) {
            return false;
        }
        closed.push(gap);
        closed.sort_by_key(|gap| gap.covered_after_ms);
        if closed.len() > if gap.kind() == Kind::Pruned { 1 } else { CLOSED_MAX } {
            let oldest = closed.remove(0);
            closed[0] = merged(oldest, closed[0]);
        }
        true
    }

    /// Closes the gaps that the replica has seen in full, and returns their kinds. `was_only_slow` says that no record of the
    /// open WRITE_FAILED gap was lost.
    pub(super) fn close(
        &mut self,
        request: CloseGaps,
        was_only_slow: bool,
        persists: impl Fn(Kind) -> bool,
    ) -> Vec<Kind> {
        let mut kinds = Vec::new();
        for (kind, (gap, grew_at)) in self.open.clone() {
            if (grew_at..=self.revision).contains(&request.revision) && !persists(kind) {
                self.open.remove(&kind);
                kinds.push(kind);
                let is_repairable = matches!(kind, Kind::Crashed | Kind::Unused | Kind::SlotNotHeld)
                    || (kind == Kind::WriteFailed && was_only_slow);
                if !(request.is_caught_up && is_repairable) && kind != Kind::FencedSettle {
                    self.add_closed(JournalGap { covered_after_ms: request.time_ms, ..gap });
                }
            }
        }
        kinds
    }

    pub(super) fn is_open(&self, kind: Kind) -> bool {
        self.open.contains_key(&kind)
    }
}

impl Extend<JournalGap> for Gaps {
    fn extend<T: IntoIterator<Item = JournalGap>>(&mut self, gaps: T) {
        for gap in gaps {
            self.add(gap);
        }
    }
}

fn merged(one: JournalGap, other: JournalGap) -> JournalGap {
    JournalGap {
        kind: one.kind,
        from_ms: one.from_ms.min(other.from_ms),
        to_ms: one.to_ms.max(other.to_ms),
        covered_after_ms: one.covered_after_ms.max(other.covered_after_ms),
    }
}
