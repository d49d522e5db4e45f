"""Changing the number of replicas."""

import dataclasses

import pytest
import yaml

from harness.commands import until
from harness.kubectl import volume_claim
from harness.local.layout import HOST_LABEL, NODES
from harness.payments import payments
from harness.reporting import skip_missing


@pytest.fixture(scope="module", autouse=True)
def five_nodes(settings):
    if len(settings.kubectl.items("nodes")) < 5:
        skip_missing("five replicas need five nodes")


def test_grow_and_shrink_twice(new_release):
    release = new_release
    release.install()
    before = release.incarnations()
    with payments(release):
        # The second time, the new replicas start on the volumes that they left behind.
        for count in (5, 3, 5, 3):
            release.upgrade(f"replicas={count}")
            assert len(release.members()) == count
    assert release.incarnations() == before


def test_scaling_down_into_a_zone_majority_is_refused(prometheus, new_release):
    release = new_release
    # Zones b, b, a, c, a.
    placement = [NODES[index] for index in (1, 4, 0, 2, 3)]
    for ordinal, node in enumerate(placement):
        release.kubectl.apply(volume_claim(f"data-mux-{ordinal}", selector={"matchLabels": {HOST_LABEL: node.name}}))
    release.install("replicas=5")

    def zones():
        return {member["address"].removesuffix("-raft:7401"): member["zone"] for member in release.members()}

    expected = {f"mux-{ordinal}": node.zone for ordinal, node in enumerate(placement)}
    until("the members report the zones of their nodes", lambda: zones() == expected, 60)

    def alert_active():
        return "MuxZoneMajority" in prometheus.alerts(release.namespace.name, "pending|firing")

    prometheus.wait_scraped(release.namespace.name, 5)
    with payments(release):
        reason = release.refused_upgrade("replicas=3")
        assert "majority" in reason
        assert "zone" in reason
        assert len(release.members()) == 5
        assert not alert_active()
        release.upgrade("replicas=3", "rollout.allowZoneMajority=true")
    until("MuxZoneMajority is pending or firing", alert_active, 60)


def test_helm_template_and_kubectl_apply(new_release, tmp_path):
    release = new_release

    def apply(replicas):
        arguments = release.chart_arguments(f"replicas={replicas}")
        manifests = release.helm("template", *arguments, "--skip-tests")
        # Checked first, because kubectl would create an object without a namespace outside the test's namespace.
        for manifest in filter(None, yaml.safe_load_all(manifests)):
            assert manifest["metadata"].get("namespace") == release.namespace.name, manifest["metadata"]["name"]
        dataclasses.replace(release.kubectl, namespace=None)("apply", "-f", "-", stdin=manifests)
        release.wait_healthy()
        assert len(release.members()) == replicas

    apply(3)
    with payments(release):
        apply(5)
        apply(3)
        apply(5)
        # The README's procedure runs the hooks first, so the surplus replicas leave before their pods are deleted.
        hooks = tmp_path / "hooks.yaml"
        hooks.write_text(release.helm("template", *release.chart_arguments("replicas=3"), "--show-only=templates/hooks.yaml"))
        release.kubectl("create", "-f", hooks)
        release.kubectl("wait", "--for=condition=complete", "--timeout=2m", "-f", hooks)
        assert len(release.members()) == 3
        apply(3)
