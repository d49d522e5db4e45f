"""The proxy as a sidecar in LND's pod, set up as documented."""

import time

import pytest

from harness.commands import CommandError, until
from harness.kubectl import is_ready
from harness.namespace import LNDS
from harness.payments import payments
from harness.sidecars import expose_sidecars, install_with_sidecars
from harness.watch import seconds_without_endpoints, watch


def test_proxy_sidecar(new_release):
    release = new_release
    install_with_sidecars(release)

    # LND's Service does not expose the proxy's port yet.
    with pytest.raises(CommandError, match="mux-test"):
        release.test()

    expose_sidecars(release)
    release.test()
    with payments(release) as report:
        release.kubectl("delete", "pod", "mux-0")
        release.wait_healthy()
    settled = sum(release.namespace.metrics(f"{alias}-0", 9102)['mux_proxy_answers_total{action="settle"}'] for alias in LNDS)
    assert settled >= report.shop["paid"]
    for alias in LNDS:
        metrics = release.namespace.metrics(f"{alias}-0", 9102)
        assert metrics["mux_proxy_journal_bytes"] > 0 and metrics["mux_proxy_journal_volatile"] == 0


def test_crashing_standby_leaves_lnd_and_the_active_proxy_in_their_service(local_cluster, new_release):
    release, kubectl = new_release, new_release.kubectl
    install_with_sidecars(release)
    expose_sidecars(release)

    def standby():
        return kubectl.get("pod", "alice-0")["status"]["initContainerStatuses"][1]

    def crash():
        count = until("the standby runs", lambda: "running" in (status := standby())["state"] and status)["restartCount"]
        local_cluster.kill_container(kubectl.get("pod", "alice-0"), "mux-proxy-2")
        until("the standby has exited", lambda: (status := standby())["restartCount"] > count or not status["ready"])

    # The payer also reaches alice through her Service.
    with watch(kubectl, "endpointslices", "kubernetes.io/service-name=alice") as events, payments(release, lnds=["alice"]):
        for _ in range(3):
            crash()
        # The kubelet now delays the restart, so new connections go to a pod that is not ready.
        until("alice's pod is not ready", lambda: not is_ready(kubectl.get("pod", "alice-0")))
        release.pay_invoice(["alice"])
        kubectl("delete", "pod", "mux-0")
        release.wait_healthy()
    assert seconds_without_endpoints(events, time.monotonic()) == 0
