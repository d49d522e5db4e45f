//! Sorts the findings by area, and derives the output and the exit code.

use crate::muxcli::failure::Failure;
use crate::muxcli::output::table;
use crate::muxcli::status::alarm_text;
use mux_proto::mux::v1::{Alarm, CheckOfferPathsResponse, GetOverviewResponse};
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::{Value, json};

/// Each area with the findings that concern it, without their prefix `Mux`. A finding that is not listed still counts
/// for the result.
const AREAS: [(&str, &str); 16] = [
    ("replicas", "NoQuorum ReplicaMissing StateDiffers ApiUnreachable ApiRefuses ReplicaUnchecked"),
    ("zones", "ZoneMajority ZonesUnset"),
    ("clocks", "ClockWrong TimeWrong ClusterUnchecked ReplicaUnchecked"),
    ("versions", "VersionsDiffer ReplicaUnchecked"),
    ("configuration", "ConfigurationDiffers DefinitionRejected ReplicaUnchecked"),
    (
        "nodes",
        "NoStream FrontNodeUnused LinkDown NodeCannotPay OfferSinglePath OfferUnreachable OfferPathFails \
         ClusterUnchecked NodeUnchecked",
    ),
    ("proxies", "FirewallDegraded NodeUnchecked ProxyAbsent"),
    (
        "channels",
        "ChannelJammed ChannelsUnderPressure ChannelUnverified NodeUnchecked ProxyAbsent ClusterUnchecked \
         ReplicaUnchecked",
    ),
    ("guarantees", "GuaranteeOff ReplicaUnchecked NodeUnchecked"),
    ("certificates", "CertificateEnds CredentialKeyMissing ReloadFails ReplicaUnchecked"),
    (
        "journals",
        "JournalFailing JournalGap JournalNeedsBackup JournalVolatile JournalUnchecked JournalAbsent NodeUnchecked \
         ProxyAbsent",
    ),
    ("backups", "BackupOld RestoreIncomplete BackupUnchecked BackupAbsent"),
    ("disks", "RoomEnds DiskReserve DataLost ReplicaUnchecked"),
    ("liquidity", "ReceivableLow LiquidityUnchecked ClusterUnchecked"),
    (
        "payments",
        "MoneyAtStake PaymentNearDeadline PaymentInDoubt SendingNeedsReconciliation BudgetNearlyUsed ClusterUnchecked \
         ReplicaUnchecked",
    ),
    ("webhooks", "WebhookFails ClusterUnchecked ReplicaUnchecked"),
];

/// The checks of optional parts that are not set up. They change the exit code only with `--strict`.
const OPTIONAL: [&str; 4] = ["MuxZonesUnset", "MuxProxyAbsent", "MuxJournalAbsent", "MuxBackupAbsent"];

/// The most serious comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Critical,
    Warning,
    Unchecked,
}

fn label(severity: Option<Severity>) -> &'static str {
    match severity {
        Some(Severity::Critical) => "critical",
        Some(Severity::Warning) => "warning",
        Some(Severity::Unchecked) => "unchecked",
        None => "ok",
    }
}

#[derive(Default)]
pub(super) struct Report {
    /// Empty if no replica sent one.
    overview: GetOverviewResponse,
    findings: Vec<(Severity, Alarm)>,
    /// Remarks that change neither the result nor the exit code.
    notes: Vec<String>,
    is_unreachable: bool,
}

impl Report {
    /// Combines the responses of the listed addresses. Fails only if the command line is invalid.
    pub(super) fn of(responses: Vec<Result<GetOverviewResponse, Failure>>) -> Result<Self, Failure> {
        let is_unreachable =
            responses.iter().all(|response| matches!(response, Err(Failure::Unavailable(_))));
        let mut report = Self { is_unreachable, ..Self::default() };
        let mut overviews = Vec::new();
        for response in responses {
            match response {
                Ok(overview) => overviews.push(overview),
                Err(usage @ Failure::Usage(_)) => return Err(usage),
                Err(Failure::Unavailable(why)) => report.add(
                    if is_unreachable { Severity::Critical } else { Severity::Warning },
                    "MuxApiUnreachable",
                    format!("A listed address does not respond: {why}."),
                    "Check that muxd runs there, and read its log output. Check the address and --tls-cert, and list \
                     every replica in --rpc.",
                ),
                Err(refusal) => report.add(
                    Severity::Unchecked,
                    "MuxApiRefuses",
                    format!("The checks could not be requested: {refusal}."),
                    "Use this cluster's admin or read-only macaroon, and a replica at version 0.8.0 or later.",
                ),
            }
        }
        // The others may not know of such a replica, for example after its removal.
        if overviews.iter().any(|one| one.quorum) && overviews.iter().any(|one| !one.quorum) {
            report.add(
                Severity::Warning,
                "MuxNoQuorum",
                "A listed replica has no quorum, although another has one.".into(),
                "Run `muxcli status` with each address to find it. Repair its network, or stop sending clients to it.",
            );
        }
        let best = overviews
            .into_iter()
            .min_by_key(|one| (!one.quorum, one.checked_at_ms == 0, one.unchecked.len()));
        if let Some(overview) = best {
            report.adopt(overview);
        }
        report.findings.sort_by_key(|(severity, _)| *severity);
        Ok(report)
    }

    /// Adds the test of the front nodes' onion messages. A problem is only a note while there are no offers.
    pub(super) fn add_offer_paths(&mut self, checked: Result<CheckOfferPathsResponse, Failure>) {
        let checked = checked.unwrap_or_else(|why| {
            // The overview's alarms already cover the paths of active offers.
            self.notes.push(format!("The front nodes were not tested for BOLT 12 offers: {why}"));
            CheckOfferPathsResponse::default()
        });
        for path in checked.paths {
            let summary = format!("{} cannot carry requests for BOLT 12 offers", path.alias);
            match (path.problem.as_str(), checked.active_offers) {
                ("", _) => {}
                (problem, 0) => self.notes.push(format!("{summary}: {problem}")),
                (problem, _) => {
                    self.add(Severity::Warning, "MuxOfferPathFails", format!("{summary}."), problem)
                }
            }
            self.notes.extend(
                path.warnings.iter().map(|why| format!("BOLT 12 offers through {}: {why}", path.alias)),
            );
        }
        self.findings.sort_by_key(|(severity, _)| *severity);
    }

    fn add(&mut self, severity: Severity, name: &str, summary: String, remedy: &str) {
        self.findings.push((
            severity,
            Alarm { name: name.into(), summary, remedy: remedy.into(), ..Alarm::default() },
        ));
    }

    fn adopt(&mut self, overview: GetOverviewResponse) {
        for alarm in &overview.alarms {
            let severity = if alarm.critical { Severity::Critical } else { Severity::Warning };
            self.findings.push((severity, alarm.clone()));
        }
        self.findings.extend(overview.unchecked.iter().map(|alarm| (Severity::Unchecked, alarm.clone())));
        if overview.checked_at_ms == 0 {
            let summary = "The queried replica is older than 0.8.0, and makes only some of the checks.";
            self.add(
                Severity::Unchecked,
                "MuxReplicaUnchecked",
                summary.into(),
                "Upgrade it, or query another replica.",
            );
        }
        // A new cluster raises no alarm for a day, but it has not passed the check either.
        if overview.last_backup_ms == Some(0) && overview.alarms.iter().all(|one| one.name != "MuxBackupOld")
        {
            self.add(
                Severity::Unchecked,
                "MuxBackupAbsent",
                "No verified backup has been recorded yet.".into(),
                "Take a backup with `muxcli backup save FILE`, and schedule one at least daily.",
            );
        }
        self.overview = overview;
    }

    fn areas(&self) -> [(&'static str, &'static str); AREAS.len()] {
        let without_finding = (self.overview.checked_at_ms == 0).then_some(Severity::Unchecked);
        AREAS.map(|(area, names)| {
            let concerns =
                |alarm: &Alarm| names.split(' ').any(|name| alarm.name.strip_prefix("Mux") == Some(name));
            let worst = self.findings.iter().find(|(_, alarm)| concerns(alarm));
            (area, label(worst.map(|(severity, _)| *severity).or(without_finding)))
        })
    }

    fn count(&self, wanted: Severity) -> usize {
        self.findings.iter().filter(|(severity, _)| *severity == wanted).count()
    }

    pub(super) fn outcome(&self, is_strict: bool) -> Result<(), Failure> {
        let is_incomplete = self.findings.iter().any(|(severity, alarm)| {
            *severity == Severity::Unchecked && (is_strict || !OPTIONAL.contains(&alarm.name.as_str()))
        });
        if self.is_unreachable {
            Err(Failure::Unavailable("no listed replica responded, so nothing else was checked".into()))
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
        let rows = self.areas().map(|(area, result)| vec![area.to_owned(), result.to_owned()]);
        let mut text = table(&["CHECK", "RESULT"], rows);
        for (severity, alarm) in &self.findings {
            text.push_str(&alarm_text(&label(Some(*severity)).to_uppercase(), alarm));
        }
        text.extend(self.notes.iter().map(|note| format!("\nNOTE {}\n", shown::line(note))));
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
        let findings = self.findings.iter().map(|(severity, alarm)| {
            json!({
                "name": alarm.name,
                "severity": label(Some(*severity)),
                "summary": alarm.summary,
                "remedy": alarm.remedy,
            })
        });
        let disks = self.overview.replicas.iter().map(|replica| {
            json!({
                "replica_id": replica.id,
                "free_bytes": replica.disk_free_bytes,
                "size_bytes": replica.disk_size_bytes,
            })
        });
        json!({
            "result": label(self.findings.first().map(|(severity, _)| *severity)),
            "checks": Value::from_iter(self.areas()),
            "findings": findings.collect::<Vec<_>>(),
            "notes": self.notes,
            "last_backup_ms": self.overview.last_backup_ms,
            "disks": disks.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::OfferPath;

    fn healthy() -> GetOverviewResponse {
        GetOverviewResponse { quorum: true, checked_at_ms: 1, ..Default::default() }
    }

    fn named(name: &str, critical: bool) -> Vec<Alarm> {
        vec![Alarm { name: name.into(), critical, ..Alarm::default() }]
    }

    #[test]
    fn a_node_without_onion_messages_is_a_warning_only_while_there_are_offers() {
        for (active_offers, result) in [(0, "ok"), (1, "warning")] {
            let paths = vec![OfferPath { problem: "upgrade LND".into(), ..OfferPath::default() }];
            let mut report = Report::of(vec![Ok(healthy())]).unwrap();
            report.add_offer_paths(Ok(CheckOfferPathsResponse { paths, active_offers }));
            assert_eq!(report.to_json()["checks"]["nodes"], result);
            assert_eq!(report.outcome(true).is_ok(), active_offers == 0);
            assert!(report.to_text().contains("upgrade LND"));
        }
    }

    #[test]
    fn the_exit_code_and_the_report_never_show_a_skipped_check_as_passed() {
        let down = || Err(Failure::Unavailable("refused".into()));
        let unchecked = |name| Ok(GetOverviewResponse { unchecked: named(name, false), ..healthy() });
        let cut_off =
            || Ok(GetOverviewResponse { quorum: false, alarms: named("MuxNoQuorum", true), ..healthy() });
        let backup =
            |time_ms, alarms| Ok(GetOverviewResponse { last_backup_ms: Some(time_ms), alarms, ..healthy() });
        for (responses, codes, area, result) in [
            (vec![backup(0, vec![])], [0, 3], "backups", "unchecked"),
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
            (vec![unchecked("MuxZonesUnset")], [0, 3], "zones", "unchecked"),
            (vec![unchecked("MuxNodeUnchecked")], [3, 3], "journals", "unchecked"),
            (vec![Ok(GetOverviewResponse { checked_at_ms: 0, ..healthy() })], [3, 3], "backups", "unchecked"),
            (vec![Err(Failure::Refused("permission denied".into()))], [3, 3], "nodes", "unchecked"),
        ] {
            let report = Report::of(responses).unwrap();
            let code = |is_strict| report.outcome(is_strict).err().map_or(0, |failure| failure.number());
            assert_eq!([false, true].map(code), codes, "{}", report.to_text());
            assert_eq!(report.to_json()["checks"][area], result, "{}", report.to_text());
        }
    }
}
