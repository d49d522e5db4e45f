"""Manifests for the pods that surround a release: simulated LND nodes, payers and a toolbox."""

from harness.kubectl import Manifest, service, volume_claim
from harness.local.layout import HOST_LABEL, TOOLS_NODE
from harness.settings import Settings

USER = 65532
CONTROL_PORT = 10010
POD_SECURITY = {
    "runAsNonRoot": True,
    "runAsUser": USER,
    "runAsGroup": USER,
    "fsGroup": USER,
    "seccompProfile": {"type": "RuntimeDefault"},
}
CONTAINER_SECURITY = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def _pod_spec(settings: Settings, command: list[str], **container: object) -> Manifest:
    container |= {
        "name": "main",
        "image": settings.images.tools,
        "command": command,
        "securityContext": CONTAINER_SECURITY,
        "resources": {"requests": {"cpu": "50m", "memory": "32Mi"}, "limits": {"memory": "512Mi"}},
    }
    spec: Manifest = {
        "containers": [container],
        "securityContext": POD_SECURITY,
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": 2,
    }
    if settings.local:
        spec["nodeSelector"] = {HOST_LABEL: TOOLS_NODE.name}
        spec["tolerations"] = [{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}]
    return spec


def pod(settings: Settings, name: str, command: list[str], secret: str | None = None) -> Manifest:
    """Returns a pod that runs a command once, with an optional Secret mounted at /files."""
    spec = _pod_spec(settings, command, volumeMounts=[{"name": "files", "mountPath": "/files"}] if secret else [])
    spec["volumes"] = [{"name": "files", "secret": {"secretName": secret}}] if secret else []
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {**spec, "restartPolicy": "Never"}}


def lnd(settings: Settings, alias: str, *flags: str) -> list[Manifest]:
    """Returns the StatefulSet and the Service of a simulated front node, whose files are under /lnd."""
    command = ["demo", "__lndsim", "--dir=/lnd", f"--alias={alias}", "--listen=0.0.0.0:10009", *flags]
    spec = _pod_spec(
        settings,
        [*command, f"--control=0.0.0.0:{CONTROL_PORT}"],
        # The simulator exits when its standard input closes.
        stdin=True,
        volumeMounts=[{"name": "lnd", "mountPath": "/lnd"}],
        readinessProbe={"tcpSocket": {"port": CONTROL_PORT}, "periodSeconds": 2},
    )
    labels = {"lnd": alias}
    stateful_set = {
        "serviceName": alias,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": spec},
        "volumeClaimTemplates": [volume_claim("lnd")],
    }
    return [
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": alias}, "spec": stateful_set},
        service(alias, labels, {"grpc": 10009, "control": CONTROL_PORT}),
    ]
