"""Taking over a cluster that an operator deployed with their own manifests."""

from harness.commands import run
from harness.kubectl import secret, service, volume_claim
from harness.payments import payments
from harness.release import Release
from harness.tool_pods import CONTAINER_SECURITY, POD_SECURITY

PODS = ["mux-0", "mux-1", "mux-2"]
LABELS = {"app": "payments"}
FRONT_NODE = """
[[front_nodes]]
pubkey = "{pubkey}"
alias = "{alias}"
macaroon = "{alias}.macaroon"
[[front_nodes.endpoints]]
address = "{endpoints[0]}"
tls_cert = "{alias}.cert"
"""


def replica_secrets(namespace):
    """Runs `muxd init` without --kubernetes, and returns a Secret with the files of each replica."""
    addresses = [f"--raft-address={pod}.own-replicas:7401" for pod in PODS]
    run(namespace.settings.muxd, "init", "--dir", namespace.files, "--cluster-name=mux", "--network=regtest", *addresses)
    for replica_id, pod in enumerate(PODS, start=1):
        files = {path.name: path.read_bytes() for path in (namespace.files / f"replica-{replica_id}").iterdir() if path.is_file()}
        for node in namespace.front_nodes:
            files[f"{node['alias']}.macaroon"] = namespace.kubectl.secret_value(node["existingSecret"], "mux.macaroon")
            files[f"{node['alias']}.cert"] = namespace.kubectl.secret_value(node["existingSecret"], "tls.cert")
            files["muxd.toml"] += FRONT_NODE.format(**node).encode()
        yield secret(f"own-{pod}", files)


def stateful_set(image):
    variables = {
        "MUXD_CONFIG": "/etc/mux/$(POD_NAME)/muxd.toml",
        "MUXCLI_CONFIG": "/etc/mux/$(POD_NAME)/muxd.toml",
        "MUX__RAFT__DATA_DIR": "/var/lib/mux/data",
        "MUX__API__LISTEN": "0.0.0.0:10009",
        "MUX__METRICS__LISTEN": "0.0.0.0:9101",
    }
    container = {
        "name": "muxd",
        "image": image,
        "args": ["run"],
        "env": [
            {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            *({"name": name, "value": value} for name, value in variables.items()),
        ],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 9101}, "periodSeconds": 2},
        "securityContext": CONTAINER_SECURITY,
        "volumeMounts": [
            {"name": "data", "mountPath": "/var/lib/mux"},
            *({"name": pod, "mountPath": f"/etc/mux/{pod}"} for pod in PODS),
        ],
    }
    volumes = [{"name": pod, "secret": {"secretName": f"own-{pod}", "defaultMode": 0o440}} for pod in PODS]
    # The chart spreads its pods across zones, which local volumes only allow if they are spread already.
    spread = {"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    pod = {
        "securityContext": POD_SECURITY,
        "containers": [container],
        "volumes": volumes,
        "topologySpreadConstraints": [{**spread, "labelSelector": {"matchLabels": LABELS}}],
    }
    spec = {
        "replicas": len(PODS),
        "serviceName": "own-replicas",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": LABELS},
        "template": {"metadata": {"labels": LABELS}, "spec": pod},
        "volumeClaimTemplates": [volume_claim("data")],
    }
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "mux"}, "spec": spec}


def extend_api_certificate(namespace):
    """Adds the name of the chart's Service to the API certificate. Clients trust the old and the new certificate."""
    replica, names = namespace.files / "replica-1", namespace.directory / "names"
    names.write_text(f"subjectAltName = DNS:localhost, IP:127.0.0.1, DNS:*.{namespace.name}.svc\n")
    old = (replica / "api.pem").read_text()
    new = run("openssl", "x509", "-clrext", "-days", 1825, "-extfile", names, "-signkey", replica / "api.key", stdin=old)
    (replica / "api.pem").write_text(new)
    (namespace.files / "api.pem").write_text(new + old)


def test_takeover(settings, namespace):
    kubectl = namespace.kubectl
    kubectl.apply(
        *replica_secrets(namespace),
        service("own-replicas", LABELS, {"raft": 7401}, clusterIP="None", publishNotReadyAddresses=True),
        service("own-api", LABELS, {"api": 10009}),
        stateful_set(settings.images.current),
    )
    namespace.wait_ready(*PODS)
    release = Release(namespace)
    release.service = "own-api"
    release.values["podLabels"] = LABELS
    labels = ["app.kubernetes.io/name=mux", "app.kubernetes.io/instance=mux", "app.kubernetes.io/component=replica"]
    kubectl("label", "--overwrite", "pod", *PODS, *labels)
    release.wait_healthy()
    release.pay_invoice()
    invoices, before = release.invoice_hashes(), release.incarnations()

    extend_api_certificate(namespace)
    kubectl("create", "-f", "-", stdin=namespace.cluster_secret())
    with payments(release):
        kubectl("delete", "statefulset", "mux", "--cascade=orphan")
        release.install()
    assert not before.items() & release.incarnations().items()
    assert invoices <= release.invoice_hashes()
    release.upgrade()
    release.test()
