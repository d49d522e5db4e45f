//! One result of a check.

use super::catalogue::{Area, Entry, Label, Severity};
use mux_proto::mux::v1::{Alarm, GetOverviewResponse};
use mux_raft::types::ReplicaId;
use std::time::Duration;

/// An alarm, or a check that could not be made. Only an [`Entry`] raises one.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    pub severity: Severity,
    pub alarm: Alarm,
    /// How long this replica has seen the finding without interruption.
    pub(super) age: Duration,
}

impl Entry {
    /// Raises a finding. The summary gives the effect, and then the cause.
    pub fn raise(&self, summary: String) -> Finding {
        let alarm = Alarm {
            name: self.name.to_owned(),
            summary,
            remedy: self.remedy.to_owned(),
            areas: self.areas().into_iter().map(|area| area.name().to_owned()).collect(),
            strict_only: self.is_optional,
            ..Alarm::default()
        };
        Finding { severity: self.severity, alarm, age: Duration::ZERO }
    }
}

impl Finding {
    /// Names a part of the subject.
    #[must_use]
    pub fn about(mut self, label: Label, value: &str) -> Self {
        self.alarm.subject.insert(label.name().to_owned(), value.to_owned());
        self
    }

    #[must_use]
    pub(crate) fn about_replica(self, id: ReplicaId) -> Self {
        self.about(Label::Replica, &id.to_string())
    }

    /// Adds an error text, which is shown on a line of its own.
    #[must_use]
    pub fn detail(mut self, detail: &str) -> Self {
        detail.clone_into(&mut self.alarm.detail);
        self
    }

    /// Replaces the entry's remedy with the one for this cause.
    #[must_use]
    pub fn remedy(mut self, remedy: &'static str) -> Self {
        remedy.clone_into(&mut self.alarm.remedy);
        self
    }

    /// Replaces the entry's severity with the one for this cause.
    #[must_use]
    pub fn critical(self, is_critical: bool) -> Self {
        Self { severity: if is_critical { Severity::Critical } else { Severity::Warning }, ..self }
    }

    /// States whether a routine procedure explains the finding. If so, it counts as unchecked until it has lasted for
    /// the entry's stated time, and so becomes an alarm when its alert fires.
    #[must_use]
    pub fn expected(mut self, is_expected: bool) -> Self {
        self.alarm.expected = is_expected;
        self
    }

    pub fn is(&self, entry: &Entry) -> bool {
        self.alarm.name == entry.name
    }

    pub fn concerns(&self, area: Area) -> bool {
        self.alarm.areas.iter().any(|name| name == area.name())
    }

    /// Returns the findings in an overview, the most serious first.
    pub fn all_of(overview: &GetOverviewResponse) -> Vec<Self> {
        let mut all = Self::decode(&overview.alarms, &overview.unchecked);
        all.sort_by_key(|finding| finding.severity);
        all
    }

    /// Reads the two lists of a response, which may have names that this version does not know. A replica of 0.10.0
    /// lists most `strict_only` findings as alarms.
    pub(super) fn decode(alarms: &[Alarm], unchecked: &[Alarm]) -> Vec<Self> {
        let finding =
            |alarm: &Alarm| Self { severity: Severity::Unchecked, alarm: alarm.clone(), age: Duration::ZERO };
        let alarms = alarms.iter().map(|alarm| {
            if alarm.strict_only { finding(alarm) } else { finding(alarm).critical(alarm.critical) }
        });
        alarms.chain(unchecked.iter().map(finding)).collect()
    }

    /// Returns the two lists of a response.
    pub(super) fn encode(findings: &[Self]) -> (Vec<Alarm>, Vec<Alarm>) {
        let (mut alarms, mut unchecked) = (Vec::new(), Vec::new());
        for Self { severity, alarm, .. } in findings {
            let list = if *severity == Severity::Unchecked { &mut unchecked } else { &mut alarms };
            list.push(Alarm { critical: *severity == Severity::Critical, ..alarm.clone() });
        }
        (alarms, unchecked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::alarms::areas::configuration::{VERSIONS_DIFFER, ZONES_UNSET};
    use crate::handlers::alarms::areas::replicas;
    use crate::handlers::shared::alarm_history::AlarmHistory;

    #[test]
    fn an_expected_finding_is_unchecked() {
        let mut found = [
            VERSIONS_DIFFER.raise(String::new()).expected(true),
            ZONES_UNSET.raise(String::new()),
            replicas::REPLICA_UNCHECKED.raise(String::new()),
        ];
        AlarmHistory::default().review(&mut found, Duration::ZERO);
        let (alarms, unchecked) = Finding::encode(&found);
        assert_eq!((alarms.len(), unchecked.len()), (0, 3));
        assert_eq!(Finding::decode(&alarms, &unchecked), found);
    }
}
