//! Measures how long payments through an LND node were unavailable, and attributes that time to a fault.

use super::{clients::probe::longest_wait, faults::FaultRecord};
use std::collections::{BTreeMap, BTreeSet};

/// How long a fault's effects may last after it ends, in milliseconds. Faults closer together than this count as
/// overlapping.
pub(super) const AFTEREFFECT_MS: u64 = 3_000;

/// The key for waits (gaps between settled payments) that more than one fault may have caused.
pub(super) const SEVERAL: &str = "several at once";

/// The explanation printed below the table of waits.
pub(super) const TABLE_NOTE: &str = "Waits: the longest gap between two settled probe payments through one LND \
    node that overlaps the fault. There is one sample (n) per affected LND node for each fault that ran alone until 3 s after \
    it ended. An LND fault affects that node, a fault of the leader or of all replicas affects all nodes, and a fault of \
    another replica affects the nodes whose links it owns. The last row holds waits with several possible causes.";

/// A time interval in Unix milliseconds, such as from a fault's start until its effects end.
#[derive(Clone, Copy, Debug)]
struct Interval {
    from_ms: u64,
    to_ms: u64,
}

impl Interval {
    fn of(happened: &FaultRecord) -> Self {
        let to_ms = match happened.ended_ms {
            0 => u64::MAX,
            ended_ms => ended_ms.max(happened.began_ms).saturating_add(AFTEREFFECT_MS),
        };
        Self { from_ms: happened.began_ms, to_ms }
    }

    fn overlaps(self, other: Self) -> bool {
        self.from_ms <= other.to_ms && other.from_ms <= self.to_ms
    }
}

/// Returns the sorted waits of one round in milliseconds, keyed by the only fault kind in effect, or by [`SEVERAL`].
/// `settle_times` holds the settlement times of the probe payments through each LND node.
pub(super) fn attribute(faults: &[FaultRecord], settle_times: &[Vec<u64>]) -> BTreeMap<String, Vec<u64>> {
    let mut waits: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    // Overlapping faults share the same wait, which must be counted only once.
    let mut counted = BTreeSet::new();
    for happened in faults.iter().filter(|happened| happened.kind.disturbs()) {
        let stretch = Interval::of(happened);
        let others: Vec<_> =
            faults.iter().filter(|other| other.number != happened.number).map(Interval::of).collect();
        let is_alone = !others.iter().any(|other| other.overlaps(stretch));
        for (lnd, settle_times) in settle_times.iter().enumerate() {
            let Some((began_ms, ended_ms)) = longest_wait(settle_times, stretch.from_ms, stretch.to_ms)
            else {
                continue;
            };
            let wait = Interval { from_ms: began_ms, to_ms: ended_ms };
            let is_its_own = is_alone && !others.iter().any(|other| other.overlaps(wait));
            if is_its_own && happened.concerns.contains(&lnd) {
                waits.entry(happened.fault().name()).or_default().push(ended_ms - began_ms);
            } else if !is_its_own && counted.insert((lnd, began_ms)) {
                waits.entry(SEVERAL.to_owned()).or_default().push(ended_ms - began_ms);
            }
        }
    }
    waits.values_mut().for_each(|waits| waits.sort_unstable());
    waits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::faults::{FaultKind, FaultScope};

    fn fault(number: u64, kind: FaultKind, began_ms: u64, ended_ms: u64, concerns: &[usize]) -> FaultRecord {
        FaultRecord {
            number,
            kind,
            scope: FaultScope::One,
            what: String::new(),
            began_ms,
            ended_ms,
            concerns: concerns.iter().copied().collect(),
            hits: BTreeSet::new(),
        }
    }

    fn waits(faults: &[FaultRecord], settle_times: &[&[u64]]) -> Vec<(String, Vec<u64>)> {
        let settle_times: Vec<_> = settle_times.iter().map(|settle_times| settle_times.to_vec()).collect();
        attribute(faults, &settle_times).into_iter().collect()
    }

    #[test]
    fn an_isolated_fault_gets_the_longest_wait_of_the_affected_node() {
        let kill = fault(1, FaultKind::LndKill, 10_000, 10_500, &[1]);
        // The other node has a longer wait, and so does this node after the fault's effects have ended.
        let settle_times: [&[u64]; 2] = [&[9_000, 16_000], &[9_900, 11_000, 11_100, 13_400, 29_000]];
        assert_eq!(
            waits(std::slice::from_ref(&kill), &settle_times),
            [("lnd-kill".into(), vec![15_600])],
            "the gap began during the fault's after-effects"
        );
        let settle_times: [&[u64]; 2] = [&[9_000, 16_000], &[9_900, 11_000, 11_100, 13_400, 13_600, 29_000]];
        assert_eq!(waits(&[kill], &settle_times), [("lnd-kill".into(), vec![2_300])]);
    }

    #[test]
    fn a_fault_gets_one_wait_per_affected_node() {
        let settle_times: [&[u64]; 2] = [&[9_900, 11_000, 20_000], &[9_800, 12_000, 20_000]];
        let all = fault(1, FaultKind::Outage, 10_000, 10_500, &[0, 1]);
        assert_eq!(waits(&[all], &settle_times), [("outage".into(), vec![8_000, 9_000])]);
        assert_eq!(waits(&[fault(1, FaultKind::Kill, 10_000, 10_500, &[])], &settle_times), []);
        assert_eq!(
            waits(&[fault(1, FaultKind::Block, 10_000, 10_500, &[0, 1])], &settle_times),
            [],
            "mining a block does not delay payments"
        );
    }

    #[test]
    fn a_wait_during_overlapping_faults_is_reported_once_and_unattributed() {
        let settle_times: [&[u64]; 1] = [&[9_900, 20_000, 20_100]];
        let kill = fault(1, FaultKind::Kill, 10_000, 11_000, &[0]);
        for (other, why) in [
            (fault(2, FaultKind::Pause, 10_500, 12_000, &[0]), "at the same time"),
            (fault(2, FaultKind::Pause, 14_000, 15_000, &[0]), "just after the first fault"),
            (fault(2, FaultKind::Pause, 18_000, 19_000, &[0]), "later, but within the same gap"),
            (fault(2, FaultKind::Block, 18_000, 18_000, &[0]), "even a fault that cannot delay payments"),
        ] {
            assert_eq!(
                waits(&[kill.clone(), other], &settle_times),
                [(SEVERAL.into(), vec![10_100])],
                "{why}"
            );
        }
        let far = fault(2, FaultKind::Pause, 23_000, 24_000, &[0]);
        let settle_times: [&[u64]; 1] = [&[9_900, 20_000, 22_500, 24_500, 28_000]];
        let apart = [("kill".into(), vec![10_100]), ("pause".into(), vec![3_500])];
        assert_eq!(waits(&[kill, far], &settle_times), apart, "each fault has its own wait");
    }

    #[test]
    fn an_unfinished_fault_overlaps_all_later_faults() {
        let settle_times: [&[u64]; 1] = [&[90_000, 95_000]];
        let faults =
            [fault(1, FaultKind::Replace, 10_000, 0, &[0]), fault(2, FaultKind::Kill, 91_000, 92_000, &[0])];
        assert_eq!(waits(&faults, &settle_times), [(SEVERAL.into(), vec![5_000])]);
    }
}
