"""The restore procedure of the chart's README."""

from collections.abc import Sequence

from harness.commands import run, until
from harness.release import Release


def restore_from_recovery_file(old: Release, *source: str, has_gaps: bool = False) -> Release:
    """Restores a release that was lost with its Secret as `mux-b`, which runs no replica yet."""
    namespace = old.namespace
    flags = [f"--recovery-file={namespace.files}/recovery.toml", f"--namespace={namespace.name}"]
    old.kubectl("create", "-f", "-", stdin=run(namespace.settings.muxd, "kubernetes-secret", *flags))

    new = Release(namespace, "mux-b")
    new.values, new.service = old.values, old.service
    new.overrides = ["cluster.name=mux-b", f"service.name={old.service}"]
    new.helm("install", *new.chart_arguments("restore.enabled=true", *source))
    assert namespace.wait_job("mux-b-restore") != has_gaps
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
    assert not namespace.wait_job("mux-b-restore"), "a restore with gaps must fail its Job"
    output = new.kubectl("logs", "job/mux-b-restore", "--container=restore")
    assert " GAP " in output, output
    new.upgrade("replicas=1")
    new.muxcli("restore", "accept", "--gaps")
    assert new.invoice_hashes() == invoices
    new.pay_invoice()
    return new
