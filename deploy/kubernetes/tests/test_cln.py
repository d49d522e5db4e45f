"""The proxy as a sidecar in the pod of a simulated Core Lightning node, which the chart gets as a join file."""

import json

from harness import tool_pods
from harness.commands import until
from harness.kubectl import secret
from harness.payments import payments

PROXY_TOML = b"""
[cln]
socket = "/run/mux/mux.sock"

[cluster]
listen = "0.0.0.0:10019"
"""

JOIN_FILE = """
version = 1
network = "regtest"
kind = "cln"
pubkey = "{pubkey}"
alias = "carol"
ports = [10019]
macaroon = "{macaroon}"

[[endpoints]]
address = "carol:10019"
tls_cert = '''{certificate}'''
"""


def test_cln_sidecar(new_release):
    release, namespace, kubectl = new_release, new_release.namespace, new_release.kubectl
    kubectl.apply(*tool_pods.lnd(namespace.settings, "carol", "--cln"))
    release.install(
        "clnProxy.enabled=true", f"clnProxy.runAsUser={tool_pods.USER}", "clnProxy.container=main", "clnProxy.volume=lnd"
    )
    patches = kubectl.get("configmap", "mux-cln-proxy")["data"]
    kubectl.apply(secret("mux-cln-proxy", {"proxy.toml": PROXY_TOML}))
    kubectl("patch", "statefulset", "carol", "--patch", patches["patch.yaml"])
    kubectl("patch", "service", "carol", "--patch", patches["service-patch.yaml"])
    # The pod must start although the plugin's socket does not exist yet.
    kubectl("rollout", "status", "statefulset/carol", "--timeout=3m")
    flag = {"op": "add", "path": "/spec/template/spec/containers/0/command/-", "value": "--plugin-socket=/run/mux/mux.sock"}
    kubectl("patch", "statefulset", "carol", "--type=json", "--patch", json.dumps([flag]))
    kubectl("rollout", "status", "statefulset/carol", "--timeout=3m")

    files = {name: namespace.lnd_file("carol", f"mux-proxy/credentials/{name}") for name in ("tls.cert", "mux.macaroon")}
    pubkey = json.loads(namespace.lnd_file("carol", "ready.json"))["identity_pubkey"]
    join = JOIN_FILE.format(pubkey=pubkey, macaroon=files["mux.macaroon"].hex(), certificate=files["tls.cert"].decode())
    kubectl.apply(secret("mux-join", {"carol.join": join.encode()}))
    carol = {"alias": "carol", "joinSecret": "mux-join"}
    release.values["frontNodes"] = [*release.values["frontNodes"], carol]
    release.upgrade()

    def kinds():
        return {node["alias"]: node["kind"] for node in release.muxcli("front-node", "list")["front_nodes"] if node["healthy"]}

    until("carol is a healthy CLN node", lambda: kinds() == {"alice": "lnd", "bob": "lnd", "carol": "cln"})
    with payments(release, lnds=["carol"]) as report:
        kubectl("delete", "pod", "mux-0")
        release.wait_healthy()
    assert namespace.metrics("carol-0", 9102)['mux_proxy_answers_total{action="settle"}'] >= report.shop["paid"]

    # The credentials are on CLN's volume, so the cluster reconnects to a new pod.
    kubectl("delete", "pod", "carol-0")
    namespace.wait_ready("carol-0")
    release.wait_healthy()
    release.pay_invoice(["carol"])
