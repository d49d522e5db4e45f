//! One result of a check.

use super::areas::{backups, replicas};
use super::catalogue::{Area, Entry, Label, Severity};
use mux_proto::mux::v1::{Alarm, GetOverviewResponse};
use mux_raft::types::ReplicaId;
use std::time::Duration;

/// `muxcli doctor` of version 0.8.0 exits with 3 for any other name in a response's `unchecked`.
const OPTIONAL_IN_0_8: [&str; 4] = ["MuxZonesUnset", "MuxProxyAbsent", "MuxJournalAbsent", "MuxBackupAbsent"];

/// An alarm, or a check that could not be made. Only an [`Entry`] raises one.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Finding {
    pub severity: Severity,
    pub alarm: Alarm,
    /// How long this replica has seen the finding without interruption.
    pub(super) age: Duration,
}

impl Entry {
    /// Raises a finding. The summary gives the effect, and then the cause.
    pub fn raise(&self, summary: String) -> Finding {
        let mut alarm =
            Alarm { name: self.name.to_owned(), summary, remedy: self.remedy.to_owned(), ..Alarm::default() };
        self.classify(&mut alarm);
        Finding { severity: self.severity, alarm, age: Duration::ZERO }
    }

    fn classify(&self, alarm: &mut Alarm) {
        alarm.areas = self.areas().into_iter().map(|area| area.name().to_owned()).collect();
        alarm.strict_only = self.is_optional;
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
    pub fn about_replica(self, id: ReplicaId) -> Self {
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

    /// Returns the findings in an overview, the most serious first. Adds what a replica before version 0.9.0 omits.
    pub fn all_of(overview: &GetOverviewResponse) -> Vec<Self> {
        let mut all = Self::decode(&overview.alarms, &overview.unchecked);
        for finding in all.iter_mut().filter(|finding| finding.alarm.areas.is_empty()) {
            if let Some(entry) = Entry::named(&finding.alarm.name) {
                entry.classify(&mut finding.alarm);
            }
        }
        if overview.checked_at_ms == 0 {
            let summary = "The queried replica is older than 0.8.0, and makes only some of the checks.";
            let finding = replicas::REPLICA_UNCHECKED.raise(summary.into());
            all.push(finding.remedy("Upgrade it, or query another replica."));
        }
        let is_of_backups = |one: &Self| one.is(&backups::BACKUP_OLD) || one.is(&backups::BACKUP_ABSENT);
        if overview.last_backup_ms == Some(0) && !all.iter().any(is_of_backups) {
            all.push(backups::absent());
        }
        all.sort_by_key(|finding| finding.severity);
        all
    }

    /// Reads the two lists of a response, which may have names that this version does not know.
    pub(super) fn decode(alarms: &[Alarm], unchecked: &[Alarm]) -> Vec<Self> {
        let finding =
            |alarm: &Alarm| Self { severity: Severity::Unchecked, alarm: alarm.clone(), age: Duration::ZERO };
        let alarms = alarms.iter().map(|alarm| {
            if alarm.strict_only { finding(alarm) } else { finding(alarm).critical(alarm.critical) }
        });
        alarms.chain(unchecked.iter().map(finding)).collect()
    }

    /// Returns the two lists of a response. What counts only with `--strict` is a warning for a client of version 0.8.0.
    pub(super) fn encode(findings: &[Self]) -> (Vec<Alarm>, Vec<Alarm>) {
        let (mut alarms, mut unchecked) = (Vec::new(), Vec::new());
        for Self { severity, alarm, .. } in findings {
            let is_unchecked = *severity == Severity::Unchecked
                && (!alarm.strict_only || OPTIONAL_IN_0_8.contains(&alarm.name.as_str()));
            let list = if is_unchecked { &mut unchecked } else { &mut alarms };
            list.push(Alarm { critical: *severity == Severity::Critical, ..alarm.clone() });
        }
        (alarms, unchecked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::alarms::AlarmHistory;
    use crate::handlers::alarms::areas::configuration::{VERSIONS_DIFFER, ZONES_UNSET};

    #[test]
    fn an_expected_finding_is_a_warning_for_an_old_client_and_unchecked_for_a_new_one() {
        let mut found = [
            VERSIONS_DIFFER.raise(String::new()).expected(true),
            ZONES_UNSET.raise(String::new()),
            replicas::REPLICA_UNCHECKED.raise(String::new()),
        ];
        AlarmHistory::default().review(&mut found, Duration::ZERO);
        let (alarms, unchecked) = Finding::encode(&found);
        assert!(alarms[0].name == "MuxVersionsDiffer" && !alarms[0].critical, "{alarms:?}");
        assert_eq!((alarms.len(), unchecked.len()), (1, 2));
        assert_eq!(Finding::decode(&alarms, &unchecked), found);
    }
}
