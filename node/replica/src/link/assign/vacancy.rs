//! Measures how long a front node's stream has had no holder, according to the Raft log. LND fails every new HTLC
//! during that time.

use mux_raft::machine::State;
use mux_raft::machine::model::{FrontNode, SESSION_FRESH_MS};
use mux_raft::types::NodePubkey;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time without a stream after which the alarm is raised. A takeover needs milliseconds, but an LND restart often needs
/// minutes.
const ALARM_AFTER: Duration = Duration::from_secs(10);

/// The leader's record of the streams that no replica holds. Pure; times are relative to an arbitrary start.
#[derive(Debug, Default)]
pub(super) struct VacancyTracker {
    since: BTreeMap<NodePubkey, Duration>,
    alarmed: BTreeSet<NodePubkey>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StreamVacancy {
    pub(super) alias: String,
    /// Time for which no replica has held the stream. Zero if the stream is held.
    pub(super) lasts: Duration,
    /// Whether to raise the alarm now. This is true only once for each period without a holder.
    pub(super) is_alarming: bool,
}

fn is_held(front: &FrontNode, state: &State) -> bool {
    let heard = |heard_at_ms: u64| state.time_ms().saturating_sub(heard_at_ms) <= SESSION_FRESH_MS;
    front.session.as_ref().is_some_and(|session| heard(session.heard_at_ms))
}

impl VacancyTracker {
    /// Updates and returns the status of every front node.
    pub(super) fn look(&mut self, state: &State, now: Duration) -> Vec<StreamVacancy> {
        let known: BTreeSet<NodePubkey> = state.cluster.front_nodes().map(|front| front.node).collect();
        self.since.retain(|node, _| known.contains(node));
        let mut all = Vec::with_capacity(known.len());
        for front in state.cluster.front_nodes() {
            if is_held(front, state) {
                self.since.remove(&front.node);
                self.alarmed.remove(&front.node);
            } else {
                self.since.entry(front.node).or_insert(now);
            }
            let since = self.since.get(&front.node);
            let lasts = since.map_or(Duration::ZERO, |since| now.saturating_sub(*since));
            let is_alarming = lasts >= ALARM_AFTER
                && !state.sets().is_in_maintenance(&front.node)
                && !state.cluster.definition().left_nodes.contains(&front.node)
                && self.alarmed.insert(front.node);
            all.push(StreamVacancy { alias: front.alias.clone(), lasts, is_alarming });
        }
        all
    }

    /// Discards all records when this replica is not the leader.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::Consensus as _;
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::model::FrontNodePolicy;
    use mux_raft::machine::{Command, RequestId};

    #[test]
    fn an_empty_interceptor_slot_raises_one_alarm_per_outage_after_ten_seconds() {
        let log = LocalConsensus::new(1, 1);
        let node = NodePubkey([2; 33]);
        let policy = FrontNodePolicy { scid: 2, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        log.commit(Command::PutFrontNode { node, alias: "n".into(), policy }, None);
        log.commit(Command::AssignLink { node, replica: Some(1) }, None);
        let mut vacancies = VacancyTracker::default();
        let mut alarms = |log: &LocalConsensus, seconds: u64| {
            let now = Duration::from_secs(seconds);
            let all = log.state().read(|state| vacancies.look(state, now));
            (all[0].lasts.as_secs(), all[0].is_alarming)
        };
        assert_eq!(alarms(&log, 5), (0, false));
        assert_eq!(alarms(&log, 14), (9, false));
        assert_eq!(alarms(&log, 15), (10, true));
        assert_eq!(alarms(&log, 16), (11, false));
        log.commit(Command::LinkUp { node, replica: 1, stream: RequestId([1; 16]) }, None);
        assert_eq!(alarms(&log, 17), (0, false));
        log.commit(Command::LinkDown { node, session: 1 }, None);
        assert_eq!(alarms(&log, 18), (0, false));
        assert_eq!(alarms(&log, 28), (10, true));
    }

    #[test]
    fn a_disabled_node_raises_no_alarm_while_another_is_enabled() {
        let log = LocalConsensus::new(1, 1);
        log.commit(Command::raise_feature_level(), None);
        let nodes = [2_u8, 3].map(|number| NodePubkey([number; 33]));
        for (node, scid) in nodes.into_iter().zip(2..) {
            let policy = FrontNodePolicy { scid, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
            log.commit(Command::PutFrontNode { node, alias: format!("n{scid}"), policy }, None);
        }
        let mut vacancies = VacancyTracker::default();
        let mut is_alarming = |seconds: u64| {
            log.state().read(|state| vacancies.look(state, Duration::from_secs(seconds)))[0].is_alarming
        };
        log.commit(Command::SetFrontNodeDisabled { node: nodes[0], disabled: true }, None);
        assert!(!is_alarming(0) && !is_alarming(60));
        log.commit(Command::SetFrontNodeDisabled { node: nodes[1], disabled: true }, None);
        assert!(is_alarming(61));
    }
}
