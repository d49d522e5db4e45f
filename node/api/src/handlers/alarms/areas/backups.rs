//! The age of the last backup, and what a restore has left open.

use super::*;
use crate::handlers::shared::restore_gaps::describe_gap;
use mux_raft::machine::State;

pub(in crate::handlers::alarms) mod schedule;

const HOUR_MS: u64 = 1_000 * HOUR;

/// A day, and the time that a daily backup may take.
const AGE_MAX_MS: u64 = 24 * HOUR_MS + HOUR_MS / 4;

/// A scheduled backup is overdue after one more interval, within these limits. The upper one is its Job's deadline.
const GRACE_MIN_MS: u64 = 2_000 * MINUTE;
const GRACE_MAX_MS: u64 = 50_000 * MINUTE;

const SCHEDULE_BACKUP: &str =
    "Take a backup with `muxcli backup save FILE`, and schedule one at least daily.";

entries! {
    // The outside query checks the chart's CronJob through kube-state-metrics. The old one is for clusters outside
    // Kubernetes, whose series have no namespace. A restart resets its metric, so it takes the maximum over one day.
    BACKUP_OLD = Entry::warning("MuxBackupOld", &[Area::Backups], SCHEDULE_BACKUP)
        .alert(15 * MINUTE, &[], "{{ $labels.cronjob }}{job}: a backup is overdue")
        .outside_query(
            r#"label_join(label_replace(time() - max by (namespace, cronjob) (
            kube_cronjob_status_last_successful_time{cronjob=~".*mux.*-backup"} or kube_cronjob_created{cronjob=~".*mux.*-backup"}) > 86400,
            "mux_cluster", "$1", "cronjob", "(.+?)(-mux)?-backup"), "mux_cluster", "/", "namespace", "mux_cluster")"#,
        );

    RESTORE_INCOMPLETE = Entry::warning(
        "MuxRestoreIncomplete",
        &[Area::Backups],
        "Start the proxies that are down. For each gap that stays in `muxcli status`, reconcile your applications, and \
         then run `muxcli restore accept --gaps`.",
    )
    .alert(5 * MINUTE, &[], "{job}: the restore may have missed payments; reconcile them and accept the gaps");

    RECOVERY_FILE_OUTDATED = Entry::warning(
        "MuxRecoveryFileOutdated",
        &[Area::Backups],
        "Run `muxd recovery-file --dir DIR --save-to FILE` on a machine that reaches the API, and replace your offline copy.",
    )
    .alert(24 * HOUR, &[], "{job}: the recovery file has replaced keys; write a new one");

    BACKUP_ABSENT = Entry::unchecked("MuxBackupAbsent", &[Area::Backups], &[], SCHEDULE_BACKUP).optional();

    BACKUP_UNCHECKED = Entry::unchecked("MuxBackupUnchecked", &[Area::Backups], &[], "Start those replicas, or take a backup.");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|context, _| Vec::from_iter(context.read_cluster(of_restore))),
    Check::Cluster(|context, _| {
        let summary = "A restore would lack the current keys, because no recovery file has been written since they were replaced.";
        let is_outdated = context.read_cluster(|state| state.restore.is_recovery_file_outdated());
        Vec::from_iter(is_outdated.then(|| RECOVERY_FILE_OUTDATED.raise(summary.into())))
    }),
    Check::Cluster(|context, facts| {
        let now_ms = facts.overview.checked_at_ms;
        let since_ms = context.backup_record.get().map_or(now_ms, |record| record.since_ms);
        Vec::from_iter(of_age(facts.overview.last_backup_ms, since_ms, now_ms, facts.backup_interval_ms))
    }),
];

/// Returns the latest time that a replica reports. "Never" needs the word of every replica.
pub(in crate::handlers::alarms) fn latest(reported: &[Option<u64>]) -> Option<u64> {
    reported.iter().flatten().copied().max().filter(|time_ms| *time_ms > 0 || !reported.contains(&None))
}

/// Without any backup, the age counts from `since_ms`, when the replica started to record backups.
fn of_age(backup_ms: Option<u64>, since_ms: u64, now_ms: u64, interval_ms: Option<u64>) -> Option<Finding> {
    let Some(backup_ms) = backup_ms else {
        let summary = "The time of the last backup is unknown, because not every replica reported it.";
        return Some(BACKUP_UNCHECKED.raise(summary.into()));
    };
    let age_ms = now_ms.saturating_sub(if backup_ms == 0 { since_ms } else { backup_ms });
    if age_ms > AGE_MAX_MS {
        let summary = format!(
            "A restore may lack recent records, because no verified backup has been recorded for {} hours.",
            age_ms / HOUR_MS
        );
        return Some(BACKUP_OLD.raise(summary));
    }
    if interval_ms
        .is_some_and(|interval_ms| age_ms > interval_ms + interval_ms.clamp(GRACE_MIN_MS, GRACE_MAX_MS))
    {
        let summary = format!(
            "A restore may lack recent records, because no scheduled backup has succeeded for {} minutes.",
            age_ms / 60_000
        );
        let remedy =
            "Check the pods of the backup CronJob. One that stays Pending may have lost the backup volume.";
        return Some(BACKUP_OLD.raise(summary).remedy(remedy));
    }
    (backup_ms == 0).then(absent)
}

/// A new cluster raises no alarm for a day, but it has not passed the check either.
fn absent() -> Finding {
    BACKUP_ABSENT.raise(
        "A restore depends on the proxies' disks alone, because no verified backup has been recorded yet."
            .into(),
    )
}

pub(in crate::handlers) fn of_restore(state: &State) -> Option<Finding> {
    if let Some(gap) = state.restore.unaccepted_gaps().first() {
        let first = describe_gap(&state.cluster.calendar().dated_gap(gap));
        let summary = "Subscribers cannot resume and earlier invoices are refused, because the restore may lack payments.";
        return Some(RESTORE_INCOMPLETE.raise(summary.into()).detail(&first).critical(true));
    }
    let proxy = state.sets().awaited_proxies().pop_first()?;
    let summary = format!(
        "The payments of some invoices wait, because the earlier cluster may have settled them through the proxy at {proxy}."
    );
    let remedy = "Start that proxy and its node. If they are lost for good, run `muxcli restore accept`.";
    Some(RESTORE_INCOMPLETE.raise(summary).remedy(remedy).critical(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_backup_time_is_unknown_if_a_replica_is_unreachable_and_no_other_has_a_backup() {
        assert_eq!(latest(&[Some(0), None]), None);
        assert_eq!(latest(&[Some(0), Some(0)]), Some(0));
        assert_eq!(latest(&[Some(7), None, Some(5)]), Some(7));
    }

    #[test]
    fn a_scheduled_backup_that_has_not_run_raises_the_alarm() {
        for (interval, age, is_overdue) in
            [(60, 110, false), (60, 111, true), (1, 3, false), (1, 4, true), (1_440, 1_456, true)]
        {
            let now_ms = HOUR_MS + age * 60_000;
            for (backup_ms, since_ms) in [(HOUR_MS, 0), (0, HOUR_MS)] {
                let found = of_age(Some(backup_ms), since_ms, now_ms, Some(interval * 60_000));
                assert_eq!(found.is_some_and(|found| found.is(&BACKUP_OLD)), is_overdue, "{interval} {age}");
            }
        }
    }

    #[test]
    fn only_a_new_cluster_may_lack_a_recent_backup() {
        for (backup, since, name) in [
            (0, 99, "MuxBackupAbsent"),
            (0, 70, "MuxBackupOld"),
            (70, 99, "MuxBackupOld"),
            (76, 1, ""),
            (101, 1, ""),
        ] {
            let found = of_age(Some(backup * HOUR_MS), since * HOUR_MS, 100 * HOUR_MS, None);
            assert_eq!(found.map(|found| found.alarm.name).unwrap_or_default(), name, "{backup} {since}");
        }
    }
}
