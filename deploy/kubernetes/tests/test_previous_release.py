"""Upgrading from version 0.10.0, and rolling back to it while the feature level is held."""

import pytest

from harness.commands import until
from harness.images import image_values
from harness.namespace import LNDS
from harness.payments import payments
from harness.release import Release
from harness.reporting import skip_missing
from harness.sidecars import expose_sidecars, install_with_sidecars, update_sidecars


@pytest.fixture(scope="module")
def previous(pytestconfig):
    option = pytestconfig.option
    if not (option.previous_chart and option.previous_muxd):
        skip_missing("pass --previous-chart and --previous-muxd")
    return option.previous_chart, option.previous_muxd


@pytest.fixture
def old_release(previous, settings, namespace):
    """A release with the previous chart and image, for the test to install."""
    chart, muxd = previous
    namespace.init_cluster(muxd)
    release = Release(namespace)
    release.chart, release.values["image"] = chart, image_values(settings.images.previous)
    return release


def use_current_version(release):
    settings = release.namespace.settings
    release.chart, release.values["image"] = settings.chart, image_values(settings.images.current)


def level(release):
    return release.muxcli("status")["feature_level"]


def wait_level(release, expected):
    until(f"the feature level is {expected}", lambda: level(release) == expected)


def test_upgrade_with_a_hold_roll_back_and_upgrade_again(old_release, settings):
    release, old, new = old_release, settings.images.previous, settings.images.current
    install_with_sidecars(release)
    expose_sidecars(release)
    wait_level(release, 14)

    def move_proxies_and_pay(image):
        update_sidecars(release)
        release.wait_healthy()
        proxies = [container for lnd in LNDS for container in release.kubectl.get("pod", f"{lnd}-0")["spec"]["initContainers"]]
        replicas = [pod["spec"]["containers"][0] for pod in release.pods().values()]
        assert {container["image"] for container in proxies + replicas} == {image}
        with payments(release):
            release.pay_invoice()

    use_current_version(release)
    with payments(release):
        release.upgrade(once=["featureLevelHold=14"])
    move_proxies_and_pay(new)
    assert level(release) == 14
    invoices = release.invoice_hashes()

    with payments(release):
        release.helm("rollback", release.name)
        release.wait_healthy()
    move_proxies_and_pay(old)
    assert invoices <= release.invoice_hashes()

    # Revision 4 has the new chart and the old image.
    old_image = f"image.tag={image_values(old)['tag']}"
    release.upgrade(once=[old_image])
    with payments(release):
        release.upgrade()
        wait_level(release, 15)
    move_proxies_and_pay(new)

    assert "is at feature level 15" in release.refused_upgrade(old_image)
    assert "is at feature level 15" in release.refused("rollback", release.name, 4)
    # Helm leaves a refused rollback pending, which blocks upgrades. This is the README's remedy.
    release.helm("rollback", release.name, 5)
    release.upgrade()
    release.test()


def test_upgrade_with_reused_values(old_release, settings):
    release = old_release
    release.install()
    wait_level(release, 14)
    tag = image_values(settings.images.current)["tag"]
    with payments(release):
        release.helm("upgrade", release.name, settings.chart, "--reuse-values", f"--set=image.tag={tag}")
        release.wait_healthy()
        wait_level(release, 15)
    release.test()


def test_cluster_below_level_14_is_upgraded_only_after_all_replicas_have_stopped(old_release):
    """Follows the README's steps for an older release. The hold gives this cluster the level of one."""
    release = old_release
    release.values["featureLevelHold"] = 13
    release.install()
    wait_level(release, 13)
    release.pay_invoice()
    invoices = release.invoice_hashes()

    use_current_version(release)
    del release.values["featureLevelHold"]
    assert "the running replicas hold feature level 13" in release.refused_upgrade()

    release.kubectl("delete", "statefulset", release.name, "--cascade=foreground")
    assert not release.pods()
    release.upgrade()
    wait_level(release, 15)
    assert release.invoice_hashes() == invoices
    release.pay_invoice()
    release.test()
