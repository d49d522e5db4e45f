"""Rolling upgrades, and the checks that protect the quorum from them."""

import time

import pytest

from harness import tool_pods
from harness.commands import CommandError, until
from harness.kubectl import is_ready
from harness.payments import payments


def test_rolling_upgrade(release, pytestconfig, record_property):
    before, image = release.incarnations(), release.other_image()
    with payments(release) as report:
        started = time.monotonic()
        release.upgrade(image, wait=False)
        release.wait_rollout()
        seconds = time.monotonic() - started
        record_property("rolling upgrade", f"{seconds:.0f} s (target: 60 s)")
    record_property("payments during the rolling upgrade", str(report))
    assert not before.items() & release.incarnations().items()
    if pytestconfig.option.timing:
        assert seconds <= 60


def test_rollout_is_refused_during_another_one(release):
    def last_pod_is_upgraded():
        pod = release.pods().get("mux-2")
        return pod and is_ready(pod) and "restart" in pod["metadata"]["annotations"]

    with payments(release):
        release.upgrade("podAnnotations.restart=first", wait=False)
        until("mux-2 is upgraded", last_pod_is_upgraded)
        with pytest.raises(CommandError, match="a rollout is in progress"):
            release.upgrade("podAnnotations.restart=second", wait=False)
        release.wait_healthy()


def test_stateful_set_is_recreated_with_a_larger_volume_size(release):
    """Follows the README, except for expanding the PVCs, which depends on the storage class."""
    before = release.incarnations()
    with payments(release):
        release.kubectl("delete", "statefulset", "mux", "--cascade=orphan")
        release.upgrade("persistence.size=20Gi")
        release.wait_healthy()
    [claim] = release.stateful_set()["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "20Gi"
    assert release.incarnations() == before


def test_invalid_configuration_changes_nothing(release):
    def config_maps():
        return {item["metadata"]["name"]: item.get("data") for item in release.kubectl.items("configmaps")}

    before = config_maps()
    with payments(release):
        assert "resque" in release.refused_upgrade("updatePartition=2", "config.links.resque=false")
        nodes = release.values["frontNodes"]
        release.values["frontNodes"] = [nodes[0], {**nodes[1], "existingSecret": "typo"}]
        try:
            assert "bob/mux.macaroon" in release.refused_upgrade()
        finally:
            release.values["frontNodes"] = nodes
    assert before.items() <= config_maps().items()


def test_partitioned_change_reaches_only_the_last_pod(release):
    def configuration():
        containers = {name: pod["spec"]["containers"][0] for name, pod in release.pods().items()}
        return {name: (container["args"], container["env"]) for name, container in containers.items()}

    before = configuration()
    with payments(release):
        release.upgrade(once=["updatePartition=2", "config.links.rescue=false"])
        release.kubectl("delete", "pod", "mux-0")
        release.wait_healthy()
        after = configuration()
        release.upgrade()
    assert {name for name in before if before[name] != after[name]} == {"mux-2"}


def test_rollout_is_refused_when_no_replica_can_be_spared(local_cluster, release):
    image = release.other_image()
    with release.pending_replica("mux-0"):
        with payments(release):
            assert "cannot be spared" in release.refused_upgrade(image)
            before = release.incarnations()
            release.upgrade(wait=False)
            assert release.incarnations() == before
        # The override may cost the quorum, so no payments run.
        release.upgrade(image, once=["rollout.allowWithoutSpare=true"], wait=False)
    release.wait_healthy()
    assert release.other_image() != image
    release.pay_invoice()


def test_front_node_that_a_rollback_takes_out_of_the_values_is_disabled(new_release):
    release, namespace = new_release, new_release.namespace
    namespace.kubectl.apply(*tool_pods.lnd(namespace.settings, "carol"))
    release.install()
    namespace.wait_ready("carol-0")
    release.values["frontNodes"] = [*release.values["frontNodes"], namespace.register("carol")]
    release.upgrade()

    def nodes():
        return {node["alias"]: node for node in release.muxcli("front-node", "list")["front_nodes"]}

    until("carol is healthy", lambda: nodes().get("carol", {}).get("healthy"))
    release.pay_invoice(["carol"])
    with payments(release):
        release.helm("rollback", release.name)
        release.wait_healthy(down=["carol"])
        until("carol is disabled", lambda: nodes()["carol"]["disabled"])
    assert [alias for alias, node in nodes().items() if node["disabled"]] == ["carol"]
    release.test()

    def alarms():
        metrics = namespace.metrics("mux-0")
        return " ".join(series for series, value in metrics.items() if series.startswith("mux_alarm_active") and value)

    until("the alarm names the cause", lambda: "MuxNodeLeftConfiguration" in alarms() and "MuxNoStream" not in alarms())
