//! Sorts the findings by area, and derives the output and the exit code.

use crate::muxcli::failure::Failure;
use crate::muxcli::finding;
use crate::muxcli::headline;
use crate::muxcli::output::{pairs, table};
use mux_proto::mux::v1::GetOverviewResponse;
use muxd_api::handlers::alarms::areas::replicas::{API_REFUSES, API_UNREACHABLE, NO_QUORUM};
use muxd_api::handlers::alarms::{Area, Finding, Severity};
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::{Value, json};

fn label(severity: Option<Severity>) -> &'static str {
    severity.map_or("ok", Severity::name)
}

#[derive(Default)]
pub(super) struct Report {
    /// Empty if no replica sent one.
    overview: GetOverviewResponse,
    /// The most serious comes first. One with an unknown name or area still counts for the result.
    findings: Vec<Finding>,
    is_unreachable: bool,
}

impl Report {
    /// Combines the responses of the listed addresses. Fails only if the command line is invalid.
    pub(super) fn of(
        addresses: &[String],
        responses: Vec<Result<GetOverviewResponse, Failure>>,
    ) -> Result<Self, Failure> {
        let is_unreachable =
            responses.iter().all(|response| matches!(response, Err(Failure::Unavailable(_))));
        let mut report = Self { is_unreachable, ..Self::default() };
        let mut overviews = Vec::new();
        for (at, response) in responses.into_iter().enumerate() {
            let address = addresses.get(at).map_or("the replica's address", String::as_str);
            match response {
                Ok(overview) => overviews.push(overview),
                Err(usage @ Failure::Usage(_)) => return Err(usage),
                Err(Failure::Unavailable(why)) => {
                    let summary =
                        format!("Clients cannot use {address}, because the connection or the call fails.");
                    report
                        .findings
                        .push(API_UNREACHABLE.raise(summary).detail(&why).critical(is_unreachable));
                }
                Err(refusal) => {
                    let summary =
                        format!("Nothing was checked at {address}, because it refused the request.");
                    report.findings.push(API_REFUSES.raise(summary).detail(&refusal.to_string()));
                }
            }
        }
        // The others may not know of such a replica, for example after its removal.
        if overviews.iter().any(|one| one.quorum) && overviews.iter().any(|one| !one.quorum) {
            let finding = NO_QUORUM.raise("A listed replica has no quorum, although another has one.".into());
            let remedy =
                "Run `muxcli status` with each address to find it, and follow the remedy that it gives.";
            report.findings.push(finding.remedy(remedy).critical(false));
        }
        let best = overviews.into_iter().min_by_key(|one| (!one.quorum, one.unchecked.len()));
        if let Some(overview) = best {
            report.findings.extend(Finding::all_of(&overview));
            report.overview = overview;
        }
        report.findings.sort_by_key(|one| one.severity);
        Ok(report)
    }

    fn areas(&self) -> Vec<(&'static str, &'static str)> {
        let without_finding = (self.overview.checked_at_ms == 0).then_some(Severity::Unchecked);
        let result = |area: &Area| {
            let worst = self.findings.iter().find(|one| one.concerns(*area));
            (area.name(), label(worst.map(|one| one.severity).or(without_finding)))
        };
        Area::ALL.iter().map(result).collect()
    }

    fn count(&self, wanted: Severity) -> usize {
        self.findings.iter().filter(|one| one.severity == wanted).count()
    }

    /// Returns the headline's text if receiving or sending is down, unless a critical finding already names a cause.
    fn outage(&self) -> Option<&str> {
        let down = [&self.overview.receiving, &self.overview.sending]
            .into_iter()
            .flatten()
            .find(|one| one.state == "down");
        Some(down.filter(|_| self.count(Severity::Critical) == 0)?.text.as_str())
    }

    pub(super) fn outcome(&self, is_strict: bool) -> Result<(), Failure> {
        let is_incomplete = self
            .findings
            .iter()
            .any(|one| one.severity == Severity::Unchecked && (is_strict || !one.alarm.strict_only));
        if self.is_unreachable {
            Err(Failure::Unavailable("no listed replica responded, so nothing else was checked".into()))
        } else if let Some(outage) = self.outage() {
            Err(Failure::Refused(shown::line(outage).to_string()))
        } else if self.count(Severity::Critical) > 0 {
            Err(Failure::Refused("the installation has a critical problem".into()))
        } else if is_strict && self.count(Severity::Warning) > 0 {
            Err(Failure::Refused("the installation has a warning, and --strict is set".into()))
        } else if is_incomplete {
            Err(Failure::Unknown("some checks could not be made".into()))
        } else {
            Ok(())
        }
    }

    pub(super) fn to_text(&self) -> String {
        let rows = self.areas().into_iter().map(|(area, result)| vec![area.to_owned(), result.to_owned()]);
        let headlines = headline::rows(&self.overview);
        let mut text = if headlines.is_empty() { String::new() } else { pairs(headlines) + "\n" };
        text.push_str(&table(&["CHECK", "RESULT"], rows));
        text.extend(self.findings.iter().map(finding::to_text));
        text.extend(self.overview.notes.iter().map(|note| format!("\nNOTE {}\n", shown::line(note))));
        let backup = match self.overview.last_backup_ms {
            None => "unknown".to_owned(),
            Some(0) => "none recorded; take one with `muxcli backup save FILE`".to_owned(),
            Some(time_ms) => format_ms(time_ms),
        };
        let [critical, warning, unchecked] =
            [Severity::Critical, Severity::Warning, Severity::Unchecked].map(|severity| self.count(severity));
        format!(
            "{text}\nLast backup: {backup}\nFindings: {critical} critical, {warning} warning, {unchecked} unchecked\n"
        )
    }

    pub(super) fn to_json(&self) -> Value {
        let disks = self.overview.replicas.iter().map(|replica| {
            json!({
                "replica_id": replica.id,
                "free_bytes": replica.disk_free_bytes,
                "size_bytes": replica.disk_size_bytes,
            })
        });
        json!({
            "result": label(self.outage().map(|_| Severity::Critical).or_else(|| Some(self.findings.first()?.severity))),
            "checks": Value::from_iter(self.areas()),
            "findings": self.findings.iter().map(finding::to_json).collect::<Vec<_>>(),
            "receiving": headline::to_json(self.overview.receiving.as_ref()),
            "sending": headline::to_json(self.overview.sending.as_ref()),
            "notes": self.overview.notes,
            "last_backup_ms": self.overview.last_backup_ms,
            "disks": disks.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::{Alarm, Headline};
    use muxd_api::handlers::alarms::Entry;

    #[test]
    fn an_outage_without_a_critical_finding_fails_and_names_its_cause() {
        let sending = Some(Headline { state: "down".into(), text: "The budget is used up.".into() });
        let report = Report::of(&[], vec![Ok(GetOverviewResponse { sending, ..healthy() })]).unwrap();
        assert!(report.outcome(false).unwrap_err().to_string().contains("budget is used up"));
        assert_eq!(report.to_json()["result"], "critical");
    }

    fn healthy() -> GetOverviewResponse {
        GetOverviewResponse { quorum: true, checked_at_ms: 1, ..Default::default() }
    }

    fn named(name: &str, critical: bool) -> Vec<Alarm> {
        let unknown = Alarm { name: name.into(), ..Alarm::default() };
        let alarm = Entry::named(name).map_or(unknown, |entry| entry.raise(String::new()).alarm);
        vec![Alarm { critical, ..alarm }]
    }

    #[test]
    fn headlines_and_notes_are_shown_and_a_note_changes_no_result() {
        let receiving = Some(Headline { state: "ok".into(), text: "Payments can arrive.".into() });
        let overview = GetOverviewResponse { receiving, notes: vec!["untested".into()], ..healthy() };
        let report = Report::of(&[], vec![Ok(overview)]).unwrap();
        let (text, json) = (report.to_text(), report.to_json());
        assert!(text.starts_with("Receiving  ok: Payments can arrive.\n\nCHECK"), "{text}");
        assert!(text.contains("\nNOTE untested\n") && report.outcome(true).is_ok(), "{text}");
        assert!(json["receiving"]["state"] == "ok" && json["sending"].is_null(), "{json}");
    }

    #[test]
    fn the_exit_code_and_the_report_never_show_a_skipped_check_as_passed() {
        let down = || Err(Failure::Unavailable("refused".into()));
        let unchecked = |name| Ok(GetOverviewResponse { unchecked: named(name, false), ..healthy() });
        let cut_off =
            || Ok(GetOverviewResponse { quorum: false, alarms: named("MuxNoQuorum", true), ..healthy() });
        let backup =
            |time_ms, alarms| Ok(GetOverviewResponse { last_backup_ms: Some(time_ms), alarms, ..healthy() });
        let upgrading =
            Alarm { areas: vec!["versions".into()], expected: true, strict_only: true, ..Alarm::default() };
        for (responses, codes, area, result) in [
            (vec![unchecked("MuxBackupAbsent")], [0, 3], "backups", "unchecked"),
            (vec![backup(0, named("MuxBackupOld", false))], [0, 1], "backups", "warning"),
            (vec![backup(1, vec![])], [0, 0], "backups", "ok"),
            (vec![Ok(healthy())], [0, 0], "disks", "ok"),
            (vec![down(), Ok(healthy())], [0, 1], "replicas", "warning"),
            (vec![down(), down()], [4, 4], "disks", "unchecked"),
            (vec![cut_off()], [1, 1], "replicas", "critical"),
            (vec![cut_off(), Ok(healthy())], [0, 1], "clocks", "ok"),
            (vec![cut_off(), Ok(healthy())], [0, 1], "replicas", "warning"),
            (vec![unchecked("MuxReplicaUnchecked")], [3, 3], "payments", "unchecked"),
            (vec![unchecked("MuxReplicaUnchecked")], [3, 3], "webhooks", "unchecked"),
            (vec![unchecked("MuxClusterUnchecked")], [3, 3], "channels", "unchecked"),
            (
                vec![Ok(GetOverviewResponse { unchecked: vec![upgrading], ..healthy() })],
                [0, 3],
                "versions",
                "unchecked",
            ),
            (vec![backup(1, named("MuxOfALaterVersion", true))], [1, 1], "backups", "ok"),
            (vec![unchecked("MuxZonesUnset")], [0, 3], "zones", "unchecked"),
            (vec![unchecked("MuxNodeUnchecked")], [3, 3], "journals", "unchecked"),
            (vec![Err(Failure::Refused("permission denied".into()))], [3, 3], "nodes", "unchecked"),
        ] {
            let report = Report::of(&[], responses).unwrap();
            let code = |is_strict| report.outcome(is_strict).err().map_or(0, |failure| failure.number());
            assert_eq!([false, true].map(code), codes, "{}", report.to_text());
            assert_eq!(report.to_json()["checks"][area], result, "{}", report.to_text());
        }
    }
}
