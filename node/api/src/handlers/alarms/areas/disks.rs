//! Disk space, file descriptors and lost files.

use super::guarantees::GUARANTEE_OFF;
use super::*;
use mux_raft::machine::State;
use mux_raft::machine::books::disk_space::{DiskStage, Headroom, NewWork};
use mux_raft::types::ReplicaId;
use muxd_replica::telemetry::recent::MetricValues;

entries! {
    DATA_LOST = Entry::critical(
        "MuxDataLost",
        &[Area::Disks],
        "Do not stop it yet: it may have the last copy of the data. If the other replicas have a quorum, replace it with \
         an empty disk. Otherwise run `muxcli backup save`, and restore that backup.",
    )
    .needs(&[Need::Reports])
    .alert_of_each_replica(0, "{job}: the files of {instance} were deleted or replaced; do not restart it yet");

    DISK_STALLED = Entry::critical("MuxDiskStalled", &[Area::Disks], "Repair or replace its disk. Do not stop another replica meanwhile.")
        .needs(&[Need::Reports])
        .alert_of_each_replica(30, "{job}: the disk of {instance} does not respond ({what})");

    // While only some applications are refused, the finding is a warning.
    DISK_RESERVE = Entry::critical(
        "MuxDiskReserve",
        &[Area::Disks],
        "Expand the volumes, or shorten the retention with `muxcli settings`. The cluster then resumes by itself.",
    )
    .alert(0, &[], "{job}: disk space is low, so the cluster refuses new work")
    .only(r#"severity="critical""#);

    // The size includes reserved blocks, so the old query uses it only for versions that do not report the used space.
    ROOM_ENDS = Entry::warning("MuxRoomEnds", &[Area::Disks], "Expand the volume, or shorten the retention with `muxcli settings`.")
        .needs(&[Need::Reports])
        .alert_of_each_replica(
            10 * MINUTE,
            "{job}: {instance} has little of its {what} left{{ if eq $labels.what `disk` }}\
             {{ with printf `mux_disk_full_in_seconds{job=%q,namespace=%q,instance=%q} < Inf` $labels.job $labels.namespace \
             $labels.instance | query }}, which lasts {{ . | first | value | humanizeDuration }} at the current rate{{ end }}{{ end }}",
        )
        .query(r#"label_replace(mux_disk_full_in_seconds < 6 * 3600, "what", "disk", "", "")"#);
}

pub(super) const CHECKS: &[Check] = &[
    Check::Replica(|_, facts| {
        Vec::from_iter(of_replica(facts.id, &facts.now).map(|one| one.about_replica(facts.id)))
    }),
    Check::Metric("process_open_fds", Condition::ShareOf("process_max_fds", 0.8), |_, id| {
        let summary = format!(
            "Replica {id} may refuse connections or have to stop, because it has less than 20% of its file descriptors left."
        );
        let remedy = "Raise the limit with LimitNOFILE in the systemd unit or in the container runtime, and restart the replica.";
        ROOM_ENDS.raise(summary).about_replica(id).about(Label::What, "file descriptors").remedy(remedy)
    }),
    Check::Metric("mux_connections", Condition::ShareOf("mux_connections_max", 0.8), |listener, id| {
        let summary = format!(
            "Replica {id} may refuse clients, because less than 20% of its {listener} connections are left."
        );
        let remedy =
            "Restart the client that leaks connections or subscriptions: `ss -tn` shows its address.";
        ROOM_ENDS.raise(summary).about_replica(id).about(Label::What, "connections").remedy(remedy)
    }),
    Check::Metric("mux_disk_stalled", Condition::Above(0.0), |what, id| {
        let summary =
            format!("The cluster cannot rely on replica {id}, because its disk does not respond ({what}).");
        DISK_STALLED.raise(summary).about_replica(id).about(Label::What, what)
    }),
    Check::Cluster(|context, _| Vec::from_iter(context.read_cluster(of_cluster))),
];

/// Returns the free bytes and the size of the data directory's file system, without its reserved blocks.
pub(in crate::handlers::alarms) fn free_and_size(now: &MetricValues) -> Option<(u64, u64)> {
    let (free, used) = (now.get("mux_data_dir_free_bytes", "")?, now.get("mux_data_dir_used_bytes", "")?);
    Some((free as u64, (free + used) as u64))
}

/// Checks one replica's data directory.
fn of_replica(id: ReplicaId, now: &MetricValues) -> Option<Finding> {
    if now.get("mux_data_files_lost", "").is_some_and(|lost| lost > 0.0) {
        let summary =
            format!("Replica {id} has left the cluster, because its files were deleted or replaced.");
        return Some(DATA_LOST.raise(summary));
    }
    if now.get("mux_disk_reserve_bytes", "") == Some(0.0) {
        let summary =
            format!("Replica {id} keeps no reserve of disk space, because it cannot measure the free space.");
        let remedy = "Its log output gives the reason. Use a file system that reports its size.";
        return Some(GUARANTEE_OFF.raise(summary).about(Label::Cause, "no_disk_reserve").remedy(remedy));
    }
    let (free, size) = free_and_size(now)?;
    let bytes = |metric| now.get(metric, "").unwrap_or(0.0) as u64;
    let headroom =
        Headroom { bytes: bytes("mux_disk_headroom_bytes"), reserve_bytes: bytes("mux_disk_reserve_bytes") };
    let left = if (free as f64) < 0.15 * size as f64 {
        "less than 15% of its disk left".to_owned()
    } else if headroom.stage_after(DiskStage::Normal) != DiskStage::Normal {
        format!("only {} MiB of disk space left for new work", headroom.bytes >> 20)
    } else {
        return None;
    };
    let forecast = match now.get("mux_disk_full_in_seconds", "") {
        Some(seconds) if seconds.is_finite() => {
            format!(" At the current rate, it is full in {}.", rounded(seconds))
        }
        Some(_) => " It is not filling up at present.".to_owned(),
        None => String::new(),
    };
    let summary = format!("Replica {id} may have to stop, because it has {left}.{forecast}");
    Some(ROOM_ENDS.raise(summary).about(Label::What, "disk"))
}

fn rounded(seconds: f64) -> String {
    let units = [(86_400.0, "days"), (3_600.0, "hours"), (60.0, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| seconds >= 2.0 * unit).unwrap_or((1.0, "seconds"));
    format!("{:.0} {name}", seconds / unit)
}

/// Says what the cluster refuses for lack of disk space.
fn of_cluster(state: &State) -> Option<Finding> {
    let refused = match state.books.disk_stage() {
        DiskStage::Normal => return None,
        DiskStage::Shares => {
            let all = state.applications.all_applications().values().filter(|one| !one.is_removed);
            let over = all.filter(|one| state.books.disk_refusal(NewWork::Record, Some(one.id)).is_some());
            let names = over.map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
            if names.is_empty() {
                return None;
            }
            format!("new work from the applications that have used their share ({names})")
        }
        DiskStage::NoRecords => "stored invoices, offers and outgoing payments".to_owned(),
        DiskStage::NoPayments => "all new invoices, offers and payments".to_owned(),
    };
    let summary = format!("The cluster refuses {refused}, because disk space is low.");
    Some(DISK_RESERVE.raise(summary).critical(state.books.disk_stage() > DiskStage::Shares))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_gives_the_time_until_the_disk_is_full() {
        let summary = |free: u64, headroom: u64, seconds: &str| {
            let now = MetricValues::parse(&format!(
                "mux_data_dir_free_bytes {free}\nmux_data_dir_used_bytes 900\nmux_disk_headroom_bytes {headroom}\n\
                 mux_disk_reserve_bytes 1000000\nmux_disk_full_in_seconds {seconds}\n"
            ));
            of_replica(2, &now).map(|found| found.alarm.summary).unwrap_or_default()
        };
        assert_eq!(summary(900, 9_000_000, "60"), "");
        assert_eq!(
            summary(100, 9_000_000, "10900"),
            "Replica 2 may have to stop, because it has less than 15% of its disk left. At the current rate, it is full in \
             3 hours."
        );
        assert_eq!(
            summary(900, 4_200_000, "inf"),
            "Replica 2 may have to stop, because it has only 4 MiB of disk space left for new work. It is not filling up \
             at present."
        );
    }

    #[test]
    fn a_replica_that_uses_over_four_fifths_of_its_file_descriptors_raises_room_ends() {
        for (open, count) in [(790, 0), (810, 1)] {
            let now = MetricValues::parse(&format!("process_open_fds {open}\nprocess_max_fds 1000\n"));
            let found = ReplicaFacts { now, ..Default::default() }.check_metrics(CHECKS);
            assert_eq!(found.iter().filter(|one| one.is(&ROOM_ENDS)).count(), count, "{open}");
        }
    }
}
