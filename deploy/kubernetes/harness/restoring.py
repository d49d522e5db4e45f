"""The restore procedure of the chart's README."""

from collections.abc import Sequence

from harness.commands import until
from harness.release import Release


def restore(
    old: Release, invoices: set[str], *overrides: str, source: Sequence[str] = (), recovered: int | None = None
) -> Release:
    """Replaces a release with `mux-b`, which has one replica, and checks that it has the same invoices.

    `recovered` is the number of payments that the journals must supply, or None if the nodes have no proxies.
    """
    namespace = old.namespace
    old.helm("uninstall", old.name)
    until("the old replicas have stopped", lambda: not old.pods())
    namespace.add_replica_certificate(11)
    annotations = old.kubectl.get("secret", "mux-cluster")["metadata"].get("annotations", {})
    assert "kubectl.kubernetes.io/last-applied-configuration" not in annotations

    new = Release(namespace, "mux-b")
    new.values = old.values
    new.overrides = ["cluster.name=mux-b", "cluster.replicaIds={11}", *overrides]
    new.helm("install", *new.chart_arguments("restore.enabled=true", *source))
    assert namespace.wait_job("mux-b-restore")
    output = new.kubectl("logs", "job/mux-b-restore", "--container=restore")
    assert (" GAP " in output) == (recovered is None), output
    assert recovered is None or f"Recovered payments: {recovered} " in output, output
    new.upgrade("replicas=1")
    if recovered is None:
        new.muxcli("restore", "accept", "--gaps")
    assert new.invoice_hashes() == invoices
    new.pay_invoice()
    return new
