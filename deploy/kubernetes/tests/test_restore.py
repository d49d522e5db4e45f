"""Losing a majority of the volumes, and restoring the cluster as the chart's README describes."""

import pytest

from harness.commands import CommandError, until
from harness.kubectl import is_ready
from harness.payments import payments
from harness.restoring import restore, restore_from_recovery_file
from harness.sidecars import expose_sidecars, install_with_sidecars

INCORRECT_OR_UNKNOWN_PAYMENT_DETAILS = 0x400F

# The procedure of 0.8.0 gave the restored replica a new id.
NEW_ID = "cluster.replicaIds={11}"


def wipe(release, *ordinals):
    release.kubectl("delete", "pvc", *(f"data-{release.name}-{ordinal}" for ordinal in ordinals))


def assert_waiting_for_a_restore(release, *pods):
    for pod in pods:
        until(f"{pod} asks for a restore", lambda pod=pod: "restore a backup" in release.kubectl("logs", pod))
    assert not any(is_ready(release.pods()[pod]) for pod in pods)


def disable(release, pod):
    """Keeps a pod's replica from running, as a broken volume would, by giving it an image without muxd."""
    release.kubectl("set", "image", f"pod/{pod}", f"muxd={release.namespace.settings.images.tools}")
    until(f"{pod} is down", lambda: "running" not in release.pods()[pod]["status"]["containerStatuses"][0]["state"])


def save_last_backup(release, pod):
    arguments = ["backup", "save", "--without-quorum", "/var/lib/mux/last.backup"]
    until(f"{pod} saves a backup", lambda: release.kubectl("exec", pod, "--", "muxcli", *arguments) is not None)


def test_restore_from_a_backup(new_release):
    release = new_release
    release.install()
    with payments(release):
        release.upgrade("backup.enabled=true")
        assert release.run_backup()
    # The restore must use the latest backup, which has more invoices than the first.
    assert release.run_backup()
    invoices = release.invoice_hashes()
    release.scale_pods(0)
    wipe(release, 0, 1, 2)

    restored = restore(release, invoices, NEW_ID, "backup.persistence.existingClaim=mux-backups")
    with payments(restored):
        restored.upgrade("replicas=3")


def test_restore_recovers_the_payments_since_the_backup_from_the_sidecars(new_release):
    release, namespace = new_release, new_release.namespace
    install_with_sidecars(release)
    expose_sidecars(release)
    paid = [release.muxcli("invoice", "add", "2500sat")]
    release.upgrade("backup.enabled=true", once=["restore.dryRun=true"])
    release.upgrade("backup.persistence.invoices=1000000", once=["restore.dryRun=true"])
    assert release.kubectl.get("pvc", "mux-backups")["spec"]["resources"]["requests"]["storage"] == "20Gi"
    # A scheduled backup could include the payments.
    release.kubectl("patch", "cronjob", "mux-backup", "--patch", '{"spec": {"suspend": true}}')
    assert release.run_backup()
    paid += [release.muxcli("invoice", "add", "2500sat", *flags) for flags in ([], ["--stateless"])]
    for invoice in paid:
        namespace.pay(invoice["payment_request"])

    def settle_indexes(cluster):
        return [cluster.muxcli("invoice", "show", invoice["hash"])["settle_index"] for invoice in paid]

    until("the invoices are settled", lambda: all(settle_indexes(release)))
    unpaid = release.muxcli("invoice", "add", "2500sat")
    release.kubectl("create", "job", "drill", "--from=cronjob/mux-dry-run")
    assert namespace.wait_job("drill")
    assert "Dry run: nothing was changed" in release.kubectl("logs", "job/drill", "--container=restore")
    invoices, indexes = release.invoice_hashes(), settle_indexes(release)
    release.scale_pods(0)
    wipe(release, 0, 1, 2)

    restored = restore_from_recovery_file(release, "backup.persistence.existingClaim=mux-backups")
    assert restored.invoice_hashes() == invoices
    namespace.pay(unpaid["payment_request"])
    restored.pay_invoice()
    for invoice in paid:
        with pytest.raises(CommandError, match=f'"code": {INCORRECT_OR_UNKNOWN_PAYMENT_DETAILS}'):
            namespace.pay(invoice["payment_request"])
    assert settle_indexes(restored) == indexes
    (new,) = restored.invoice_hashes() - invoices
    assert 10**14 < restored.muxcli("invoice", "show", new)["settle_index"] < 2**53


def test_restore_from_the_last_replica_and_replace_its_volume(new_release):
    release = new_release
    release.install()
    release.pay_invoice()
    invoices = release.invoice_hashes()
    release.scale_pods(1)
    wipe(release, 1, 2)
    release.scale_pods(3)
    assert_waiting_for_a_restore(release, "mux-1", "mux-2")
    save_last_backup(release, "mux-0")

    restored = restore(release, invoices, NEW_ID, source=["restore.fromClaim=data-mux-0"])
    with payments(restored):
        restored.upgrade("replicas=3")
        disable(restored, "mux-b-0")
        # The first replica has a fixed numeric id, so it needs a new id before it gets a new volume.
        restored.namespace.add_replica_certificate(12)
        restored.upgrade("cluster.replicaIds={12}", wait=False)
        restored.replace_volume(0)
        restored.wait_healthy()
    assert "12" in {str(member["id"]) for member in restored.members()}


def test_wiped_majority_does_not_bootstrap_and_the_restore_keeps_the_address(new_release):
    release = new_release
    release.install()
    release.pay_invoice()
    invoices = release.invoice_hashes()
    release.scale_pods(0)
    wipe(release, 0, 1)
    # mux-2, the only replica that knows about the existing cluster, stays down. The bootstrap marker is still valid.
    release.scale_pods(2)
    assert_waiting_for_a_restore(release, "mux-0", "mux-1")
    release.scale_pods(3)
    # A wiped replica may have taken the place of mux-2 in its zone.
    release.replace_volume(0)
    release.replace_volume(1)
    save_last_backup(release, "mux-2")

    restored = restore(release, invoices, "service.name=mux", source=["restore.fromClaim=data-mux-2"])
    restored.service = "mux"
    with payments(restored):
        restored.test()
