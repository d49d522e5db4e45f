"""The proxy as a sidecar in LND's pod, set up as documented."""

import pytest

from harness.commands import CommandError
from harness.kubectl import secret
from harness.namespace import LNDS
from harness.payments import payments
from harness.tool_pods import USER

# The nodes share the Secret `mux-proxy`, so each proxy uses the macaroon on its own LND's volume.
PROXY_TOML = b"""
[lnd]
address = "127.0.0.1:10009"
tls_cert = "/lnd/tls.cert"
tls_key = "/lnd/tls.key"
macaroon = "/lnd/admin.macaroon"

[cluster]
listen = "0.0.0.0:10019"
"""


def test_proxy_sidecar(new_release):
    release, kubectl = new_release, new_release.kubectl
    for node in release.values["frontNodes"]:
        node["endpoints"] = [f"{node['alias']}:10019"]
    release.install("lndProxy.enabled=true", f"lndProxy.runAsUser={USER}", wait=False)
    patches = kubectl.get("configmap", "mux-lnd-proxy")["data"]
    kubectl.apply(secret("mux-proxy", {"proxy.toml": PROXY_TOML}))
    for alias in LNDS:
        kubectl("patch", "statefulset", alias, "--patch", patches["patch.yaml"])
    for alias in LNDS:
        kubectl("rollout", "status", f"statefulset/{alias}", "--timeout=3m")
    release.wait_rollout()

    # LND's Service does not expose the proxy's port yet.
    with pytest.raises(CommandError, match="mux-test"):
        release.test()

    for alias in LNDS:
        kubectl("patch", "service", alias, "--patch", patches["service-patch.yaml"])
    release.wait_healthy()
    release.test()
    with payments(release) as report:
        release.kubectl("delete", "pod", "mux-0")
        release.wait_healthy()
    settled = sum(release.namespace.metrics(f"{alias}-0", 9102)['mux_proxy_answers_total{action="settle"}'] for alias in LNDS)
    assert settled >= report.shop["paid"]
