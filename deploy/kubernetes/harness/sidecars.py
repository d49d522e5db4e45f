"""Puts the proxy into each LND's pod, as docs/proxy.md describes."""

from harness.kubectl import secret
from harness.namespace import LNDS
from harness.release import Release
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


def install_with_sidecars(release: Release) -> None:
    """Installs the release and patches LND's pods. The replicas cannot reach the proxies before `expose_sidecars`."""
    kubectl = release.namespace.lnd_namespace.kubectl
    for node in release.values["frontNodes"]:
        node["endpoints"] = [endpoint.replace(":10009", ":10019") for endpoint in node["endpoints"]]
    release.install("lndProxy.enabled=true", f"lndProxy.runAsUser={USER}", wait=False)
    kubectl.apply(secret("mux-proxy", {"proxy.toml": PROXY_TOML}))
    update_sidecars(release)


def update_sidecars(release: Release) -> None:
    """Restarts LND's pods with proxies of the release's image."""
    _patch(release, "statefulset", "patch.yaml")
    for alias in LNDS:
        release.namespace.lnd_namespace.kubectl("rollout", "status", f"statefulset/{alias}", "--timeout=3m")
    release.wait_rollout()


def expose_sidecars(release: Release) -> None:
    _patch(release, "service", "service-patch.yaml")
    release.wait_healthy()


def _patch(release: Release, kind: str, file: str) -> None:
    patch = release.kubectl.get("configmap", f"{release.name}-lnd-proxy")["data"][file]
    for alias in LNDS:
        release.namespace.lnd_namespace.kubectl("patch", kind, alias, "--patch", patch)
