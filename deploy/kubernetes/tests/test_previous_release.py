"""Upgrading a release of version 0.6.0 (commit 0806d4a)."""

import pytest

from harness.commands import until
from harness.images import image_values
from harness.payments import payments
from harness.release import Release
from harness.reporting import skip_missing


@pytest.fixture(scope="module")
def previous(pytestconfig):
    option = pytestconfig.option
    if not (option.previous_chart and option.previous_muxd):
        skip_missing("pass --previous-chart and --previous-muxd")
    return option.previous_chart, option.previous_muxd


@pytest.fixture
def old_release(previous, settings, namespace):
    chart, muxd = previous
    namespace.init_cluster(muxd)
    release = Release(namespace)
    release.chart = chart
    release.values["image"] = image_values(settings.images.released("0.6.0"))
    release.values["cluster"]["zones"] = ["zone-a", "zone-b", "zone-c"]
    release.values["config"] = {"links": {"rescue": True}}
    release.install()
    return release


def test_new_chart_with_the_old_image_and_roll_back_to_the_old_chart(old_release, settings):
    release = old_release
    with payments(release):
        release.helm("upgrade", release.name, settings.chart, "--reuse-values")
        release.wait_healthy()
        until("the members have their new addresses", lambda: all("-raft:" in member["address"] for member in release.members()))
        release.test()
        # This deletes the Services of the new addresses while the replicas still use them.
        release.helm("rollback", release.name)
        release.wait_healthy()
    assert {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()} == {settings.images.released("0.6.0")}


def test_upgrade_with_the_old_values_and_roll_back_a_later_change(old_release, settings):
    release = old_release
    release.chart = settings.chart
    with payments(release):
        release.upgrade(f"image.tag={image_values(settings.images.current)['tag']}")
    assert {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()} == {settings.images.current}

    template = release.stateful_set()["spec"]["template"]
    with payments(release):
        release.upgrade(once=["config.links.rescue=false"])
        assert release.stateful_set()["spec"]["template"] != template
        release.helm("rollback", release.name)
        release.wait_healthy()
    assert release.stateful_set()["spec"]["template"] == template
    release.test()
