//! Records elections, link moves and outages.
//!
//! Every replica records what it notices, in memory, because the Raft log takes no entry during an outage. The timeline
//! merges these records, so an event is known for as long as one of its witnesses runs.

use mux_proto::mux::v1::{ClusterEvent, ClusterTimeline};
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::ReplicaId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const EVENTS_MAX: usize = 500;

const REPLICA_UP: &str = "replica_up";
const REPLICA_DOWN: &str = "replica_down";

/// The events that this process has noticed.
#[derive(Debug, Default)]
pub(crate) struct ClusterEventLog {
    /// Newest first.
    events: VecDeque<ClusterEvent>,
    since_ms: u64,
    /// The last known condition of each subject.
    conditions: BTreeMap<String, ClusterEvent>,
    /// The replicas without a connection at the previous check.
    gone: BTreeSet<ReplicaId>,
}

impl ClusterEventLog {
    /// Records what has changed since the previous check. `links` has the [`link_condition`] of each front node.
    pub(crate) fn check(
        &mut self,
        time_ms: u64,
        raft: &RaftStatus,
        gone: BTreeSet<ReplicaId>,
        links: Vec<ClusterEvent>,
    ) {
        if self.events.is_empty() {
            self.since_ms = time_ms;
            let summary = format!("Replica {} started.", raft.id);
            self.push(time_ms, condition(format!("process {}", raft.id), time_ms, "started", summary));
        }
        // Until its first quorum, a replica knows only the past.
        if self.conditions.is_empty() && !raft.quorum {
            return;
        }
        let peers = raft.members.keys().filter_map(|id| self.replica_condition(*id, raft, &gone));
        let current: Vec<_> =
            peers.chain(leader_condition(raft)).chain([quorum_condition(raft)]).chain(links).collect();
        // A replica that becomes the leader reports on all members again, which ends the outages that others recorded.
        self.conditions
            .retain(|subject, known| !is_contact(known) || current.iter().any(|one| one.subject == *subject));
        for now in current {
            let before = self.conditions.insert(now.subject.clone(), now.clone());
            if before.map_or_else(|| is_contact(&now), |before| follows(&now, &before)) {
                self.push(time_ms, now);
            }
        }
        self.gone = gone;
    }

    /// Returns `None` if this replica cannot tell. Only the leader notices a member that is connected but unresponsive.
    fn replica_condition(
        &self,
        id: ReplicaId,
        raft: &RaftStatus,
        gone: &BTreeSet<ReplicaId>,
    ) -> Option<ClusterEvent> {
        let has_responded = id == raft.id || raft.matched.get(&id).is_some_and(|index| *index > 0);
        let (kind, summary) = if gone.contains(&id) || (raft.leads && raft.silent.contains(&id)) {
            (REPLICA_DOWN, format!("Replica {id} became unreachable from replica {}.", raft.id))
        } else if self.gone.contains(&id) || (raft.leads && has_responded) {
            (REPLICA_UP, format!("Replica {id} is reachable again."))
        } else {
            return None;
        };
        Some(condition(format!("replica {id}"), 0, kind, summary))
    }

    fn push(&mut self, time_ms: u64, event: ClusterEvent) {
        self.events.push_front(ClusterEvent { time_ms, ..event });
        if let Some(dropped) = self.events.remove(EVENTS_MAX) {
            self.since_ms = dropped.time_ms;
        }
    }

    /// Returns `None` before the first check.
    pub(crate) fn report(&self) -> Option<ClusterTimeline> {
        (!self.events.is_empty()).then(|| ClusterTimeline {
            events: self.events.iter().cloned().collect(),
            since_ms: self.since_ms,
            missing_replicas: Vec::new(),
        })
    }
}

fn condition(subject: String, revision: u64, kind: &str, summary: String) -> ClusterEvent {
    ClusterEvent { time_ms: 0, kind: kind.into(), summary, subject, revision }
}

fn leader_condition(raft: &RaftStatus) -> Option<ClusterEvent> {
    let leader = raft.leader.filter(|_| raft.quorum)?;
    let summary = format!("Replica {leader} became the leader.");
    Some(condition("leader".into(), raft.term, "election", summary))
}

fn quorum_condition(raft: &RaftStatus) -> ClusterEvent {
    let (kind, verb) = if raft.quorum { ("quorum_regained", "regained") } else { ("quorum_lost", "lost") };
    condition(
        format!("quorum {}", raft.id),
        0,
        kind,
        format!("Replica {} {verb} contact with a quorum.", raft.id),
    )
}

pub(crate) fn link_condition(front: &FrontNode) -> ClusterEvent {
    let (kind, summary) = match &front.session {
        Some(session) => ("link_up", format!("Replica {} took the link to {}.", session.owner, front.alias)),
        None => ("link_down", format!("The link to {} went down.", front.alias)),
    };
    // Each session begins and then ends.
    let revision = front.last_session.saturating_mul(2).saturating_add(u64::from(front.session.is_none()));
    condition(format!("link {}", front.node), revision, kind, summary)
}

fn is_contact(event: &ClusterEvent) -> bool {
    event.kind == REPLICA_UP || event.kind == REPLICA_DOWN
}

/// Returns whether an event is a change after another one with the same subject.
fn follows(event: &ClusterEvent, before: &ClusterEvent) -> bool {
    event.revision > before.revision || (event.revision == before.revision && event.kind != before.kind)
}

/// Combines the replicas' reports, and keeps each change once.
pub(crate) fn merge(reports: Vec<ClusterTimeline>, now_ms: u64) -> ClusterTimeline {
    let since_ms = reports.iter().map(|report| report.since_ms).min().unwrap_or(now_ms);
    let mut all: Vec<_> = reports.into_iter().flat_map(|report| report.events.into_iter().rev()).collect();
    all.sort_by_key(|event| event.time_ms);
    let mut merged = ClusterEventLog { since_ms, ..Default::default() };
    for event in all {
        let before = merged.conditions.get(&event.subject);
        if before.map_or_else(|| event.kind != REPLICA_UP, |before| follows(&event, before)) {
            merged.conditions.insert(event.subject.clone(), event.clone());
            merged.push(event.time_ms, event);
        }
    }
    ClusterTimeline { events: merged.events.into(), since_ms: merged.since_ms, missing_replicas: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::Member;

    fn status(id: ReplicaId, leader: ReplicaId, term: u64) -> RaftStatus {
        RaftStatus {
            id,
            term,
            leader: Some(leader),
            leads: id == leader,
            quorum: true,
            members: (1..=3).map(|id| (id, Member::default())).collect(),
            matched: (1..=3).map(|id| (id, 1)).collect(),
            ..Default::default()
        }
    }

    fn log_of<const N: usize>(checks: [(u64, RaftStatus, Option<ReplicaId>); N]) -> ClusterTimeline {
        let mut log = ClusterEventLog::default();
        for (time_ms, raft, gone) in checks {
            log.check(time_ms, &raft, gone.into_iter().collect(), Vec::new());
        }
        log.report().unwrap()
    }

    fn changes(timeline: &ClusterTimeline) -> Vec<(u64, &str)> {
        let all = timeline.events.iter().rev().map(|event| (event.time_ms, event.kind.as_str()));
        all.filter(|(_, kind)| *kind != "started").collect()
    }

    #[test]
    fn merged_events_show_a_restarted_leaders_outage_once() {
        let witness = |id| {
            log_of([
                (id, status(id, 1, 1), None),
                (10 + id, status(id, 2, 2), Some(1)),
                (20 + id, status(id, 2, 2), None),
            ])
        };
        let restarted = log_of([(21, status(1, 2, 2), None)]);
        assert_eq!(merge(vec![restarted.clone()], 30).since_ms, 21);
        let all = merge(vec![restarted, witness(2), witness(3)], 30);
        assert_eq!(changes(&all), [(12, REPLICA_DOWN), (12, "election"), (22, REPLICA_UP)]);
        assert_eq!(all.since_ms, 2);
    }

    #[test]
    fn a_down_replica_is_reported_up_only_after_it_responds_to_the_new_leader() {
        let silent = RaftStatus { silent: [3].into(), ..status(1, 1, 1) };
        let unanswered = RaftStatus { matched: [(1, 1)].into(), ..status(2, 2, 2) };
        let first = log_of([(1, status(1, 1, 1), None), (2, silent, None), (3, status(1, 2, 2), None)]);
        let next = log_of([(1, status(2, 1, 1), None), (3, unanswered, None), (4, status(2, 2, 2), None)]);
        assert_eq!(
            changes(&merge(vec![first, next], 5)),
            [(2, REPLICA_DOWN), (3, "election"), (4, REPLICA_UP)]
        );
    }

    #[test]
    fn a_full_event_log_drops_the_oldest_events_and_reports_its_new_start_time() {
        let mut log = ClusterEventLog::default();
        for term in 1..=600 {
            log.check(term, &status(2, 1, term), BTreeSet::new(), Vec::new());
        }
        let report = log.report().unwrap();
        assert_eq!((report.events.len(), report.since_ms), (EVENTS_MAX, 100));
    }
}
