"""The restore procedure of the chart's README."""

from collections.abc import Sequence

from harness.commands import run, until
from harness.release import Release


def restore_from_recovery_file(old: Release, *overrides: str) -> Release:
    """Replaces a release whose nodes have proxies, and its Secret, with `mux-b`, which has as many replicas."""
    namespace = old.namespace
    old.helm("uninstall", old.name)
    until("the old replicas have stopped", lambda: not old.pods())
    old.kubectl("delete", "secret", "mux-cluster")
    recovery_file = f"--recovery-file={namespace.files}/recovery.toml"
    old.kubectl("create", "-f", "-", stdin=run(namespace.settings.muxd, "kubernetes-secret", recovery_file))

    new = Release(namespace, "mux-b")
    new.values = old.values
    new.overrides = ["cluster.name=mux-b", *overrides]
    arguments = new.chart_arguments("restore.enabled=true", "restore.replayUntil=2100-01-01T00:00:00Z")
    new.helm("install", *arguments, "--wait", "--wait-for-jobs")
    assert namespace.wait_job("mux-b-restore")
    output = new.kubectl("logs", "job/mux-b-restore", "--container=restore")
    assert "Every proxy is fenced" in output and "WARNING" not in output, output
    new.upgrade("replicas=1")
    new.upgrade("replicas=3")
    return new


def restore(old: Release, invoices: set[str], *overrides: str, source: Sequence[str] = ()) -> Release:
    """Replaces a release without proxies with `mux-b`, which has one replica, and compares the invoices."""
    namespace = old.namespace
    old.helm("uninstall", old.name)
    until("the old replicas have stopped", lambda: not old.pods())
    namespace.add_replica_certificate(11)
    annotations = old.kubectl.get("secret", "mux-cluster")["metadata"].get("annotations", {})
    assert "kubectl.kubernetes.io/last-applied-configuration" not in annotations

    new = Release(namespace, "mux-b")
    new.values = old.values
    new.overrides = ["cluster.name=mux-b", *overrides]
    new.helm("install", *new.chart_arguments("restore.enabled=true", *source))
    assert namespace.wait_job("mux-b-restore")
    output = new.kubectl("logs", "job/mux-b-restore", "--container=restore")
    assert " GAP " in output, output
    new.upgrade("replicas=1")
    new.muxcli("restore", "accept", "--gaps")
    assert new.invoice_hashes() == invoices
    new.pay_invoice()
    return new
