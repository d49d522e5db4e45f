//! Tracks the network condition of each direction between two processes, and the fault that causes it.

use crate::cluster::Host;
use std::{collections::BTreeMap, time::Duration};

/// The condition of one direction between two processes, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NetworkCondition {
    /// All traffic passes.
    #[default]
    Open,
    /// All traffic passes after this delay.
    Delayed(Duration),
    /// The relay silently holds back all traffic, like a half-open connection.
    Stalled,
    /// Packets are dropped, as in a partition.
    Severed,
    /// Connections are reset and refused.
    Cut,
}

/// A sender and a receiver.
pub(crate) type Direction = (Host, Host);

pub(crate) fn both(one: Host, other: Host) -> [Direction; 2] {
    [(one, other), (other, one)]
}

/// The network conditions that the active faults impose. All other directions are open.
#[derive(Debug, Default)]
pub(crate) struct NetworkFaults {
    by_fault: BTreeMap<u64, (Vec<Direction>, NetworkCondition)>,
}

impl NetworkFaults {
    pub(crate) fn impose(&mut self, fault: u64, directions: Vec<Direction>, wire: NetworkCondition) {
        self.by_fault.insert(fault, (directions, wire));
    }

    pub(crate) fn lift(&mut self, fault: u64) {
        self.by_fault.remove(&fault);
    }

    /// Returns the worst condition of each affected direction.
    pub(crate) fn state(&self) -> BTreeMap<Direction, NetworkCondition> {
        let mut worst = BTreeMap::new();
        for (directions, wire) in self.by_fault.values() {
            for direction in directions {
                let known = worst.entry(*direction).or_insert(*wire);
                *known = (*known).max(*wire);
            }
        }
        worst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_severe_active_fault_sets_the_condition() {
        let (a, b) = (Host::Replica(1), Host::Lnd(1));
        let mut faults = NetworkFaults::default();
        faults.impose(1, both(a, b).to_vec(), NetworkCondition::Delayed(Duration::from_millis(5)));
        faults.impose(2, vec![(a, b)], NetworkCondition::Severed);
        assert_eq!(faults.state()[&(a, b)], NetworkCondition::Severed);
        assert_eq!(faults.state()[&(b, a)], NetworkCondition::Delayed(Duration::from_millis(5)));
        faults.lift(2);
        assert_eq!(faults.state()[&(a, b)], NetworkCondition::Delayed(Duration::from_millis(5)));
        faults.lift(1);
        assert!(faults.state().is_empty());
    }
}
