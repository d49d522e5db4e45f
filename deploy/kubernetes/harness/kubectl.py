"""Runs kubectl against one explicitly named cluster."""

import base64
import contextlib
import json
import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.commands import Argument, run

Manifest = dict[str, Any]


@dataclass(frozen=True)
class Kubectl:
    kubeconfig: Path
    cache: Path
    namespace: str | None = None

    @property
    def environment(self) -> dict[str, str]:
        """The environment for kubectl and Helm, without variables that could select another cluster."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("HELM_", "KUBE"))}
        return {**inherited, "KUBECONFIG": str(self.kubeconfig), "KUBECACHEDIR": str(self.cache)}

    @property
    def flags(self) -> list[str]:
        """The flags that select the cluster and the namespace, in both kubectl and Helm."""
        return [f"--kubeconfig={self.kubeconfig}", *([f"--namespace={self.namespace}"] if self.namespace else [])]

    def __call__(self, *arguments: Argument, stdin: str = "") -> str:
        return run("kubectl", *self.flags, *arguments, stdin=stdin, env=self.environment)

    def get(self, kind: str, name: str) -> Manifest:
        return dict(json.loads(self("get", kind, name, "--output=json")))

    def items(self, kind: str, selector: str = "") -> list[Manifest]:
        return list(json.loads(self("get", kind, f"--selector={selector}", "--output=json"))["items"])

    def apply(self, *manifests: Manifest) -> None:
        self("apply", "--server-side", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests}))

    def secret_value(self, name: str, key: str) -> bytes:
        return base64.b64decode(self.get("secret", name)["data"][key])

    @contextlib.contextmanager
    def port_forward(self, target: str, port: int) -> Iterator[str]:
        """Forwards a free port on loopback during the block, and yields its address."""
        command = ["kubectl", *self.flags, "port-forward", "--address=127.0.0.1", target, f":{port}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=self.environment, text=True) as process:
            try:
                first_line = process.stdout.readline() if process.stdout else ""
                if not (found := re.search(r"127\.0\.0\.1:(\d+)", first_line)):
                    raise RuntimeError(f"kubectl did not forward a port to {target}: {first_line}")
                yield f"localhost:{found[1]}"
            finally:
                process.kill()


def is_ready(pod_or_node: Manifest) -> bool:
    conditions = pod_or_node["status"].get("conditions", [])
    ready = any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)
    return ready and "deletionTimestamp" not in pod_or_node["metadata"]


def secret(name: str, files: Mapping[str, bytes]) -> Manifest:
    data = {key: base64.b64encode(value).decode() for key, value in files.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}


def service(name: str, selector: Mapping[str, str], ports: Mapping[str, int], **spec: object) -> Manifest:
    spec |= {"selector": selector, "ports": [{"name": key, "port": port} for key, port in ports.items()]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def volume_claim(name: str, **spec: object) -> Manifest:
    spec |= {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
