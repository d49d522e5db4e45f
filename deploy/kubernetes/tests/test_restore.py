"""Losing a majority of the volumes or a whole region, and restoring the cluster as the manual describes."""

import contextlib
import json
from datetime import UTC, datetime

import pytest

from harness.commands import CommandError, until
from harness.kubectl import is_ready, secret
from harness.payments import payments, shop
from harness.release import Release
from harness.restoring import restore, restore_from_recovery_file
from harness.sidecars import expose_sidecars, install_with_sidecars
from harness.tool_pods import pod as tool_pod

INCORRECT_OR_UNKNOWN_PAYMENT_DETAILS = 0x400F

# Gives the restored replica a fixed id, which is optional.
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


def assert_refused(release, invoices, lnds):
    for invoice in invoices:
        with pytest.raises(CommandError, match=f'"code": {INCORRECT_OR_UNKNOWN_PAYMENT_DETAILS}'):
            release.namespace.pay(invoice["payment_request"], lnds)


def show(release, invoices, field):
    return [release.muxcli("invoice", "show", invoice["hash"])[field] for invoice in invoices]


def check_books(release):
    """Returns the report of `books check`, even if the command exits with an error."""
    try:
        return release.muxcli("books", "check")
    except CommandError as error:
        if not error.output.startswith("{"):
            raise
        return json.JSONDecoder().raw_decode(error.output)[0]


def on_each_volume(release, name, script):
    """Stops the replicas, runs a shell script in the root of each volume, and starts them again."""
    release.scale_pods(0)
    for ordinal in range(3):
        pod = tool_pod(release.namespace.settings, f"{name}-{ordinal}", ["sh", "-ec", script])
        spec = pod["spec"]
        spec.pop("nodeSelector", None)
        spec["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": f"data-{release.name}-{ordinal}"}}]
        spec["containers"][0] |= {"workingDir": "/volume", "volumeMounts": [{"name": "data", "mountPath": "/volume"}]}
        release.kubectl.apply(pod)
        release.kubectl("wait", "--for=jsonpath={.status.phase}=Succeeded", f"pod/{name}-{ordinal}", "--timeout=2m")
        release.kubectl("delete", "pod", f"{name}-{ordinal}")
    release.scale_pods(3)


def test_volumes_that_are_put_back_suspend_the_cluster_until_a_restore(region):
    region.init_cluster()
    release = Release(region)
    install_with_sidecars(release)
    expose_sidecars(release)
    release.pay_invoice()
    paid = release.muxcli("invoice", "add", "2500sat")
    on_each_volume(release, "copy", "cp -a data copy")
    release.wait_healthy()
    region.pay(paid["payment_request"], ["alice"])
    until("the invoice is settled", lambda: show(release, [paid], "state") == ["settled"])

    on_each_volume(release, "put-back", "rm -r data; mv copy data")
    until("the cluster is suspended", lambda: "data is outdated" in release.kubectl("logs", "mux-0"))
    with pytest.raises(CommandError, match="data is outdated"):
        show(release, [paid], "state")
    save_last_backup(release, "mux-0")
    release.helm("uninstall", release.name)
    until("the old replicas have stopped", lambda: not release.pods())
    region.kubectl("delete", "secret", "mux-cluster")
    restored = restore_from_recovery_file(release, "restore.fromClaim=data-mux-0")
    assert "every payment since the backup is back" in region.kubectl("logs", "job/mux-b-restore", "--container=restore")
    restored.upgrade("replicas=1")
    restored.wait_healthy()
    assert show(restored, [paid], "state") == ["settled"]
    assert_refused(restored, [paid], ["alice"])


def test_a_release_without_backups_is_restored_from_its_proxies(region):
    region.init_cluster()
    release = Release(region)
    install_with_sidecars(release)
    expose_sidecars(release)
    release.pay_invoice()
    unpaid, invoices = release.muxcli("invoice", "add", "2500sat"), release.invoice_hashes()
    release.helm("uninstall", release.name)
    until("the old replicas have stopped", lambda: not release.pods())
    wipe(release, 0, 1, 2)
    region.kubectl("delete", "secret", "mux-cluster")
    restored = restore_from_recovery_file(release)
    restored.upgrade("replicas=1")
    assert restored.invoice_hashes() == invoices
    region.pay(unpaid["payment_request"], ["alice"])


def test_restore_from_a_backup(new_release):
    release = new_release
    release.install()
    with payments(release):
        release.upgrade("backup.enabled=true")
        assert release.run_backup()
    release.upgrade("backup.persistence.invoices=1000000")
    assert release.kubectl.get("pvc", "mux-backups")["spec"]["resources"]["requests"]["storage"] == "20Gi"
    # The restore must use the latest backup, which has more invoices than the first.
    assert release.run_backup()
    invoices = release.invoice_hashes()
    release.scale_pods(0)
    wipe(release, 0, 1, 2)

    restored = restore(release, invoices, NEW_ID, "backup.persistence.existingClaim=mux-backups")
    with payments(restored):
        restored.upgrade("replicas=3")


def test_lost_region_is_restored_from_s3_and_its_returning_node_completes_the_books(s3_url, region):
    """Follows docs/lost-region.md. alice is lost with the region, and bob survives."""
    region.init_cluster()
    release, kubectl = Release(region), region.kubectl
    # The schedule is never due, because a later backup could include the payments.
    release.values["backup"] |= {"enabled": True, "schedule": "0 0 29 2 *", "repository": f"s3:{s3_url}", "existingSecret": "s3"}
    release.overrides.append("restore.dryRun=true")
    kubectl.apply(secret("s3", {"AWS_ACCESS_KEY_ID": b"test", "AWS_SECRET_ACCESS_KEY": b"test"}))
    kept = [secret(name, {}) | {"data": kubectl.get("secret", name)["data"]} for name in ("s3", "lnd-alice", "lnd-bob")]
    install_with_sidecars(release)
    expose_sidecars(release)
    with shop(release) as report:
        # A replica that has only just connected to a node leaves it out of the route hints.
        at_bob = [release.muxcli("invoice", "add", "2500sat")]
        assert release.run_backup()
    assert report.shop["paid"]

    at_bob += [release.muxcli("invoice", "add", "2500sat", *flags) for flags in ([], ["--stateless"])]
    at_alice, unpaid, held = (release.muxcli("invoice", command, "2500sat") for command in ("add", "add", "hold"))
    region.start_payment(held["payment_request"], ["alice"])
    until("alice holds a payment", lambda: show(release, [held], "state") == ["accepted"])
    kubectl("create", "job", "drill", "--from=cronjob/mux-dry-run")
    assert region.wait_job("drill")
    assert "Dry run: nothing was changed" in kubectl("logs", "job/drill", "--container=restore")
    # In a real loss, the last entries do not reach bob's copy of the Raft log. The replay stops here to the same effect, so
    # each of the following payments is only in the journal of its node.
    replay = f"restore.replayUntil={datetime.now(UTC).isoformat(timespec='seconds')}"
    for invoice in at_bob:
        region.pay(invoice["payment_request"], ["bob"])
    region.pay(at_alice["payment_request"], ["alice"])
    paid = [*at_bob, at_alice]
    until("the invoices are settled", lambda: all(show(release, paid, "settle_index")))
    indexes, invoices = show(release, paid, "settle_index"), release.invoice_hashes()

    region.destroy()
    with region.stopped_lnd("alice"):
        region.recreate()
        kubectl.apply(*kept)
        restored = restore_from_recovery_file(release, replay, has_gaps=True)
        output = kubectl("logs", "job/mux-b-restore", "--container=restore")
        assert "GAP alice," in output and "GAP bob," not in output and "not fenced at alice (" in output, output
        assert "), bob (" not in output, output
        restored.upgrade("replicas=1", wait=False)
        in_doubt = until("the held HTLC is in doubt", lambda: restored.muxcli("status")["restoration"]["in_doubt"], 240)
        assert until("the wait for alice ends", lambda: restored.muxcli("restore", "accept"))["given_up"] == in_doubt
        restored.wait_healthy(down=["alice"])
        restored.upgrade("replicas=3", wait=False)
        restored.wait_healthy(down=["alice"])
        assert restored.invoice_hashes() == invoices
        assert show(restored, paid, "settle_index") == [*indexes[:-1], 0]
        assert_refused(restored, [*paid, unpaid], ["bob"])
        restored.pay_invoice(["bob"])
        assert restored.run_backup()

    region.lnd_namespace.wait_ready("alice-0")
    restored.wait_healthy()
    # The assertion shows the cause of a gap that stays.
    with contextlib.suppress(TimeoutError):
        until("the gap has ended", lambda: restored.muxcli("status")["restoration"]["gaps"] == [])
    restoration = restored.muxcli("status")["restoration"]
    assert not restoration["gaps"], json.dumps(restoration)
    assert show(restored, paid, "settle_index") == indexes
    assert_refused(restored, paid, ["alice"])
    region.pay(unpaid["payment_request"], ["alice"])
    until("the hold invoice is decided", lambda: restored.muxcli("invoice", "settle", "--preimage", held["preimage"]))
    until("alice has collected both", lambda: show(restored, [unpaid, held], "state") == ["settled"] * 2)
    (new,) = restored.invoice_hashes() - invoices
    assert 10**14 < restored.muxcli("invoice", "show", new)["settle_index"] < 2**53
    books = check_books(restored)
    assert not books["differences"] and books["receipts"] >= books["payments"] > len(paid), books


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
