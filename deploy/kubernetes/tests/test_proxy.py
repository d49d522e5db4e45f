"""The proxy as a sidecar in LND's pod, set up as documented."""

import pytest

from harness.commands import CommandError
from harness.namespace import LNDS
from harness.payments import payments
from harness.sidecars import expose_sidecars, install_with_sidecars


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
