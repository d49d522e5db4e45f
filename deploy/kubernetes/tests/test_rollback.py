"""Rolling back to version 0.9.0 (commit 0e904861), which the hold on the feature level allows."""

from harness.commands import until
from harness.images import image_values
from harness.namespace import LNDS
from harness.payments import payments
from harness.release import Release
from harness.reporting import skip_missing
from harness.sidecars import expose_sidecars, install_with_sidecars, update_sidecars


def test_upgrade_with_a_hold_roll_back_and_upgrade_again(pytestconfig, settings, namespace):
    option = pytestconfig.option
    if not (option.rollback_chart and option.rollback_muxd):
        skip_missing("pass --rollback-chart and --rollback-muxd")
    old, new = settings.images.released("0.9.0"), settings.images.current
    namespace.init_cluster(option.rollback_muxd)
    release = Release(namespace)
    release.chart, release.values["image"] = option.rollback_chart, image_values(old)
    install_with_sidecars(release)
    expose_sidecars(release)

    def level():
        return release.muxcli("status")["feature_level"]

    def move_proxies_and_pay(image):
        update_sidecars(release)
        release.wait_healthy()
        proxies = [container for lnd in LNDS for container in release.kubectl.get("pod", f"{lnd}-0")["spec"]["initContainers"]]
        replicas = [pod["spec"]["containers"][0] for pod in release.pods().values()]
        assert {container["image"] for container in proxies + replicas} == {image}
        with payments(release):
            release.pay_invoice()

    release.chart, release.values["image"] = settings.chart, image_values(new)
    with payments(release):
        release.upgrade(once=["featureLevelHold=13"])
    move_proxies_and_pay(new)
    assert level() == 13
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
        until("the feature level has risen", lambda: level() > 13)
    move_proxies_and_pay(new)

    assert "IMAGE_MUST_SUPPORT_FEATURE_LEVEL" in release.refused_upgrade(old_image)
    assert "IMAGE_MUST_SUPPORT_FEATURE_LEVEL" in release.refused("rollback", release.name, 4)
    # Helm leaves a refused rollback pending, which blocks upgrades. This is the README's remedy.
    release.helm("rollback", release.name, 5)
    release.upgrade()
    release.test()
