"""The backup CronJob with different repositories."""

import json

from harness.commands import CommandError, until
from harness.kubectl import secret
from harness.payments import payments

# A schedule that is not due during a test.
BACKUPS = ["backup.enabled=true", "backup.schedule=0 0 29 2 *"]


def test_failed_backup_does_not_advance_the_metric(release):
    def last_backup():
        samples = [release.namespace.metrics(pod) for pod in release.pods()]
        timestamps = [max(sample[f"mux_backup_{kind}_timestamp_seconds"] for sample in samples) for kind in ("last", "stored")]
        return all(timestamps) and timestamps

    with payments(release):
        release.upgrade(*BACKUPS)
        assert release.run_backup()
        before = until("the metric shows the backup", last_backup, 30)
        # This path is outside the volume, on the container's read-only file system.
        release.upgrade(once=["backup.repository=local:/read-only/mux"])
        assert not release.run_backup()
    assert last_backup() == before


def test_backup_to_s3(s3_url, local_cluster, release):
    release.kubectl.apply(secret("s3", {"AWS_ACCESS_KEY_ID": b"test", "AWS_SECRET_ACCESS_KEY": b"test"}))
    with payments(release):
        release.upgrade(*BACKUPS, once=[f"backup.repository=s3:{s3_url}", "backup.existingSecret=s3"])
        # The first run creates the repository, and the second one finds it.
        assert release.run_backup()
        assert release.run_backup()
    assert "<Key>snapshots/" in local_cluster.fetch(f"{s3_url}?prefix=snapshots/")


def test_lost_backup_volume_raises_an_alarm(prometheus, new_release):
    release = new_release

    def backups():
        try:
            report = release.muxcli("doctor")
        except CommandError as error:
            report = json.JSONDecoder().raw_decode(error.output)[0]
        return {finding["name"] for finding in report["findings"] if finding["name"].startswith("MuxBackup")}

    release.install("backup.enabled=true", "backup.schedule=* * * * *")
    assert "WARNING: The backups are on one volume" in release.helm("get", "notes", release.name)
    until("a scheduled backup has run", lambda: not backups(), 180)
    # No new pod can use a claim that is being deleted.
    release.kubectl("delete", "pvc", "mux-backups", "--wait=false")
    until("doctor reports the missed backup", lambda: backups() == {"MuxBackupOld"}, 300)
    until("the alert is pending", lambda: "MuxBackupOld" in prometheus.alerts(release.namespace.name, "pending"))
