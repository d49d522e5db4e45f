"""The backup CronJob with different repositories."""

from harness.commands import until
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
