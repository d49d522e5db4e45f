use std::collections::{BTreeMap, VecDeque};

/// Chooses the next fault point. Every point gets a turn before any repeats, and points that were not reached go first
/// in later passes.
#[derive(Debug)]
pub(super) struct FaultPointSchedule {
    points: &'static [&'static str],
    left: VecDeque<&'static str>,
    /// Number of times that each point was reached. Points that were never reached have no entry.
    met: BTreeMap<&'static str, u64>,
    taken: usize,
}

impl FaultPointSchedule {
    pub(super) fn new(points: &'static [&'static str]) -> Self {
        Self { points, left: points.iter().copied().collect(), met: BTreeMap::new(), taken: 0 }
    }

    /// Returns the next fault point. The schedule advances whether or not the point is reached.
    pub(super) fn next(&mut self) -> &'static str {
        if self.left.is_empty() {
            let (met, not): (Vec<_>, Vec<_>) =
                self.points.iter().copied().partition(|point| self.met.contains_key(point));
            self.left = not.into_iter().chain(met).collect();
        }
        self.taken += 1;
        self.left.pop_front().expect("the refilled queue of fault points should not be empty")
    }

    pub(super) fn was_met(&mut self, point: &'static str) {
        *self.met.entry(point).or_default() += 1;
    }

    pub(super) fn met(&self) -> &BTreeMap<&'static str, u64> {
        &self.met
    }

    /// Returns the points that were never reached. The list is empty until every point has been tried once.
    pub(super) fn missed(&self) -> Vec<&'static str> {
        let all_had_one = self.taken >= self.points.len();
        let never = self.points.iter().copied().filter(|point| !self.met.contains_key(point));
        never.filter(|_| all_had_one).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINTS: [&str; 3] = ["a", "b", "c"];

    #[test]
    fn an_unreached_point_is_reported_and_does_not_block_others() {
        let mut turns = FaultPointSchedule::new(&POINTS);
        let mut taken = Vec::new();
        for number in 1..=7 {
            let point = turns.next();
            taken.push(point);
            if point != "b" {
                turns.was_met(point);
            }
            assert_eq!(turns.missed(), if number < 3 { Vec::new() } else { vec!["b"] }, "after {number}");
        }
        assert_eq!(taken, ["a", "b", "c", "b", "a", "c", "b"]);
        assert_eq!(turns.met(), &BTreeMap::from([("a", 2), ("c", 2)]));
    }

    #[test]
    fn a_point_reached_later_is_not_reported_as_missed() {
        let mut turns = FaultPointSchedule::new(&POINTS);
        for _ in 0..3 {
            let point = turns.next();
            if point != "b" {
                turns.was_met(point);
            }
        }
        assert_eq!(turns.missed(), ["b"]);
        let again = turns.next();
        assert_eq!(again, "b");
        turns.was_met(again);
        assert!(turns.missed().is_empty());
    }
}
