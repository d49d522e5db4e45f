"""Losing a pod, a zone, an LND node, the quorum or a volume."""

import contextlib
import time
from datetime import datetime

from harness.commands import until
from harness.local.layout import NODES
from harness.payments import payments, shop


def test_restarted_replica_does_not_wait_for_the_dns_cache(release, pytestconfig, record_property):
    with payments(release):
        release.kubectl("delete", "pod", "mux-1")
        release.wait_healthy()
    status = release.pods()["mux-1"]["status"]
    started = status["containerStatuses"][0]["state"]["running"]["startedAt"]
    ready = next(condition["lastTransitionTime"] for condition in status["conditions"] if condition["type"] == "Ready")
    seconds = (datetime.fromisoformat(ready) - datetime.fromisoformat(started)).total_seconds()
    record_property("container start to Ready", f"{seconds:.0f} s (target: 5 s)")
    assert seconds <= (5 if pytestconfig.option.timing else 15)


def test_overlapping_restarts_keep_the_quorum(release):
    before = release.incarnations()
    with payments(release):
        release.kubectl("delete", "pod", "mux-0", "--wait=false")
        # Less than the preStop delay, so mux-1 receives SIGTERM while mux-0 is down.
        time.sleep(1.5)
        release.kubectl("delete", "pod", "mux-1", "--wait=false")
        until("mux-1 delays its shutdown", lambda: "delaying the shutdown" in release.kubectl("logs", "mux-1"), 20)
        release.wait_healthy()
    assert dict(before.items() & release.incarnations().items()).keys() == {"mux-2"}


def test_lost_zone(local_cluster, release):
    (node,) = (node.name for node in NODES if node.zone == "zone-c")
    (pod,) = (name for name, pod in release.pods().items() if pod["spec"]["nodeName"] == node)
    before = release.incarnations()[pod]
    # An AddInvoice call to the dead replica times out after 8 s, and LND drops a dead stream after 10 s.
    with payments(release, limit_seconds=20, per_replica=True):
        with local_cluster.node_powered_off(node):
            # Longer than the limit, so payments must recover without the node.
            time.sleep(25)
        until(f"{pod} has restarted", lambda: release.incarnations().get(pod, before) != before)
        release.wait_healthy()


def test_lost_lnd(release, expect_alert):
    with payments(release, lnds=["bob"]):
        with contextlib.ExitStack() as outage, expect_alert(release, "MuxNoStream"):
            outage.enter_context(release.namespace.stopped_lnd("alice"))
        release.namespace.wait_ready("alice-0")
        release.wait_healthy()
    release.pay_invoice(["alice"])


def test_lost_volume(release):
    before = release.kubectl.get("pvc", "data-mux-1")["metadata"]["uid"]
    with payments(release):
        release.replace_volume(1)
        release.wait_healthy()
    assert release.kubectl.get("pvc", "data-mux-1")["metadata"]["uid"] != before


def test_outage(release, expect_alert, record_property):
    with shop(release) as report:
        try:
            with expect_alert(release, "MuxNoQuorum"):
                release.scale_pods(1)
                time.sleep(12)
        finally:
            release.scale_pods(3)
        release.wait_healthy()
    record_property("outage", f"no endpoint for {report.seconds_without_endpoints:.0f} s; {report}")
    # This also shows that the checks of the other tests would notice an outage.
    assert report.seconds_without_endpoints > 0
    assert report.shop["longest_invoice_ms"] > 10_000
    with payments(release):
        release.pay_invoice()


def test_zone_that_is_gone_for_good(local_cluster, new_release):
    release = new_release
    release.install()
    (node,) = (node.name for node in NODES if node.zone == "zone-c")
    (pod,) = (name for name, pod in release.pods().items() if pod["spec"]["nodeName"] == node)
    with local_cluster.node_powered_off(node), payments(release, limit_seconds=20, per_replica=True):
        release.kubectl("delete", "node", node)
        release.kubectl("delete", "pvc", f"data-{pod}", "--wait=false")
        release.kubectl("delete", "pod", pod, "--force", "--ignore-not-found")
        release.wait_healthy()
        until("the replicas are in two zones", lambda: {member["zone"] for member in release.members()} == {"zone-a", "zone-b"})
