//! Compares the findings with those of earlier runs of the checks, to tell a routine procedure from a fault.

use super::catalogue::{Entry, Severity};
use super::finding::Finding;
use crate::handlers::shared::alarm_history::{AlarmHistory, Sighting};
use std::time::Duration;

impl AlarmHistory {
    /// Sets the age of all current findings, and lowers the expected ones until they have lasted for their stated time.
    /// The occurrences add up, so that a loop of graceful restarts becomes an alarm.
    pub(super) fn review(&mut self, findings: &mut [Finding], now: Duration) {
        // Concurrent runs may arrive out of order.
        let previous_run = std::mem::replace(&mut self.reviewed_at, now).min(now);
        self.sightings.retain(|_, seen| seen.last >= previous_run || now < seen.last + seen.stated);
        for finding in findings {
            let mut subject = Vec::from_iter(&finding.alarm.subject);
            subject.sort();
            let identity = format!("{} {subject:?}", finding.alarm.name);
            let stated = Duration::from_secs(Entry::named(&finding.alarm.name).map_or(0, Entry::stated_secs));
            let new = Sighting { stated, last: now, age: Duration::ZERO, total: Duration::ZERO };
            let seen = self.sightings.entry(identity).or_insert(new);
            if seen.last >= previous_run {
                let elapsed = now.saturating_sub(seen.last);
                (seen.age, seen.total) = (seen.age + elapsed, seen.total + elapsed);
            } else {
                seen.age = Duration::ZERO;
            }
            (seen.last, finding.age) = (now, seen.age);
            finding.alarm.expected &= seen.total < stated;
            if finding.alarm.expected {
                (finding.severity, finding.alarm.strict_only) = (Severity::Unchecked, true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::alarms::areas::replicas::REPLICA_MISSING;
    use mux_proto::mux::v1::ReplicaOverview;

    #[test]
    fn an_expected_finding_becomes_an_alarm_after_its_stated_time_and_a_fault_at_once() {
        let mut history = AlarmHistory::default();
        for (secs, id, is_expected, severity) in [
            (1_000, 1, true, Severity::Unchecked),
            (1_299, 1, true, Severity::Unchecked),
            (1_300, 1, true, Severity::Warning),
            (1_301, 2, false, Severity::Warning),
            (1_700, 1, true, Severity::Unchecked),
        ] {
            let mut found = [REPLICA_MISSING.raise(String::new()).about_replica(id).expected(is_expected)];
            history.review(&mut found, Duration::from_secs(secs));
            assert_eq!(found[0].severity, severity, "{secs}");
            assert_eq!(found[0].alarm.expected, severity == Severity::Unchecked, "{secs}");
        }
    }

    #[test]
    fn an_expected_finding_that_keeps_returning_becomes_an_alarm_until_it_has_stayed_away() {
        let mut history = AlarmHistory::default();
        for (secs, severity, age_secs) in [
            (0, Some(Severity::Unchecked), 0),
            (200, Some(Severity::Unchecked), 200),
            (210, None, 0),
            (220, Some(Severity::Unchecked), 0),
            (320, Some(Severity::Warning), 100),
            (920, None, 0),
            (930, Some(Severity::Unchecked), 0),
        ] {
            let mut found =
                Vec::from_iter(severity.map(|_| REPLICA_MISSING.raise(String::new()).expected(true)));
            history.review(&mut found, Duration::from_secs(secs));
            let reviewed = found.first().map(|one| (one.severity, one.age.as_secs()));
            assert_eq!(reviewed, severity.map(|severity| (severity, age_secs)), "{secs}");
        }
    }

    #[test]
    fn a_replica_is_joining_only_as_a_learner_and_shortly_after_its_promotion() {
        let mut history = AlarmHistory::default();
        for (secs, is_voter, is_joining) in
            [(0, true, false), (10, false, true), (39, true, true), (40, true, false)]
        {
            assert_eq!(history.is_joining(is_voter, Duration::from_secs(secs)), is_joining, "{secs}");
        }
    }

    #[test]
    fn a_replica_is_restarting_from_its_shutdown_until_it_is_ready_or_crashes() {
        let mut history = AlarmHistory::default();
        for (secs, call, reachable, ready, is_restarting) in [
            (0, Some(false), false, false, false),
            (10, Some(true), true, true, true),
            (20, None, false, false, true),
            (30, Some(false), false, false, true),
            (40, None, true, false, true),
            (50, None, true, true, false),
            (60, None, true, false, false),
            (70, Some(true), false, false, true),
            (80, Some(false), true, false, true),
            (90, None, false, false, false),
        ] {
            let now = Duration::from_secs(secs);
            if let Some(is_stopping) = call {
                history.heard(3, is_stopping, now);
            }
            let replica = ReplicaOverview { id: 3, reachable, ready, ..Default::default() };
            assert_eq!(history.restarting(&[replica], now).contains(&3), is_restarting, "{secs}");
        }
    }
}
