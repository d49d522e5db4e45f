"""A test's own Kubernetes namespace, prepared as in the chart's README."""

import contextlib
import dataclasses
import json
import secrets
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness import tool_pods
from harness.commands import CommandError, run, until
from harness.images import image_values
from harness.kubectl import Manifest, is_ready, secret
from harness.settings import Settings

LNDS = ("alice", "bob")


class Namespace:
    """Contains two simulated LND nodes with their Secrets, and enforces the `restricted` Pod Security level.

    With `lnd_namespace`, it has only the Secrets, and uses the nodes and the toolbox of that namespace.
    """

    def __init__(self, settings: Settings, directory: Path, lnd_namespace: Namespace | None = None) -> None:
        self.settings, self.directory = settings, directory
        self.lnd_namespace: Namespace = lnd_namespace or self
        self.name = f"mux-test-{secrets.token_hex(4)}"
        self.kubectl = dataclasses.replace(settings.kubectl, namespace=self.name)
        # The files that `muxd init` writes.
        self.files = directory / "mux-cluster"
        self.front_nodes: list[Manifest] = []

    @contextlib.contextmanager
    def created(self) -> Iterator[Namespace]:
        self.kubectl("create", "namespace", self.name)
        try:
            self._prepare()
            if self.lnd_namespace is self:
                toolbox = tool_pods.pod(self.settings, "toolbox", ["sleep", "86400"])
                self.kubectl.apply(toolbox, *(manifest for alias in LNDS for manifest in tool_pods.lnd(self.settings, alias)))
                self.wait_ready("toolbox", *(f"{alias}-0" for alias in LNDS))
            self.front_nodes = [self.register(alias) for alias in LNDS]
            yield self
        finally:
            self.kubectl("delete", "namespace", self.name, "--ignore-not-found", f"--wait={self.settings.local is None}")

    def destroy(self) -> None:
        """Starts to delete the namespace with its volumes and Secrets, and gives its pods no time to shut down."""
        self.kubectl("delete", "namespace", self.name, "--wait=false")
        self.kubectl("delete", "pods", "--all", "--now", "--ignore-not-found", "--wait=false")

    def recreate(self) -> None:
        """Waits until the destroyed namespace is gone, and creates an empty one with its name."""
        until("the namespace is gone", lambda: not self.kubectl("get", "namespace", self.name, "--ignore-not-found"), 300)
        self.kubectl("create", "namespace", self.name)
        self._prepare()

    @contextlib.contextmanager
    def stopped_lnd(self, alias: str) -> Iterator[None]:
        """Stops a node's pod during the block. The node keeps its volume."""
        kubectl = self.lnd_namespace.kubectl
        kubectl("scale", "statefulset", alias, "--replicas=0")
        try:
            until(f"{alias} has stopped", lambda: not kubectl.items("pods", f"lnd={alias}"))
            yield
        finally:
            kubectl("scale", "statefulset", alias, "--replicas=1")

    def init_cluster(self, muxd: Path | None = None) -> None:
        """Creates the Secret `mux-cluster`."""
        manifest = run(muxd or self.settings.muxd, "init", "--kubernetes", "--namespace", self.name, "--dir", self.files)
        self.kubectl("create", "-f", "-", stdin=manifest)

    def add_replica_certificate(self, replica_id: int) -> None:
        run(self.settings.muxd, "add-replica", "--dir", self.files, "--id", replica_id)
        self.kubectl("replace", "-f", "-", stdin=self.cluster_secret())

    def cluster_secret(self) -> str:
        return run(self.settings.muxd, "kubernetes-secret", "--dir", self.files, "--namespace", self.name)

    def values(self) -> Manifest:
        """Returns the smallest set of chart values that can receive payments here."""
        return {
            "image": image_values(self.settings.images.current),
            "cluster": {"network": "regtest", "existingSecret": "mux-cluster"},
            "frontNodes": self.front_nodes,
            "backup": {"image": self.settings.images.tools},
        }

    def wait_ready(self, *pods: str) -> None:
        def ready() -> bool:
            return set(pods) <= {pod["metadata"]["name"] for pod in self.kubectl.items("pods") if is_ready(pod)}

        until(f"{', '.join(pods)} are ready", ready, 180)

    def wait_job(self, name: str) -> bool:
        """Waits for a Job to finish, and returns whether it succeeded."""

        def result() -> set[str]:
            conditions = self.kubectl.get("job", name)["status"].get("conditions", [])
            return {condition["type"] for condition in conditions if condition["status"] == "True"} & {"Complete", "Failed"}

        return "Complete" in until(f"the Job {name} finishes", result, 180)

    def service_address(self, name: str, port: int) -> str:
        return f"{self.kubectl.get('service', name)['spec']['clusterIP']}:{port}"

    def lnd_flags(self, lnds: Sequence[str] = LNDS) -> list[str]:
        """Returns the flags that make `demo` pay through these LND nodes."""
        return [f"--lnd={self.lnd_namespace.service_address(alias, tool_pods.CONTROL_PORT)}" for alias in lnds]

    def pay(self, payment_request: str, lnds: Sequence[str] = LNDS) -> None:
        self._in_toolbox("demo", "pay", *self.lnd_flags(lnds), payment_request)

    def start_payment(self, payment_request: str, lnds: Sequence[str] = LNDS) -> None:
        """Pays an invoice without waiting for the result."""
        command = shlex.join(["demo", "pay", *self.lnd_flags(lnds), payment_request])
        self._in_toolbox("sh", "-c", f"{command} >/dev/null 2>&1 &")

    def metrics(self, pod: str, port: int = 9101) -> dict[str, float]:
        """Scrapes a pod. The keys include the labels, as in the exposition format."""
        url = f"http://{self.kubectl.get('pod', pod)['status']['podIP']}:{port}/metrics"
        lines = self._in_toolbox("timeout", "10", "wget", "-qO-", url).splitlines()
        samples = (line.rpartition(" ") for line in lines if line and not line.startswith("#"))
        return {series: float(value) for series, _, value in samples}

    def diagnostics(self) -> str:
        """Returns the state of the pods, their latest log output, and the warning events."""
        commands = [["get", "pods,pvc,jobs", "--output=wide"], ["get", "events", "--field-selector=type=Warning"]]
        commands += [["logs", pod, "--all-containers", "--tail=12"] for pod in self.kubectl("get", "pods", "-oname").split()]
        sections = []
        for command in commands:
            try:
                sections.append(f"$ kubectl {' '.join(command)}\n{self.kubectl(*command)}")
            except CommandError as error:
                sections.append(str(error))
        return "\n".join(sections)

    def lnd_file(self, alias: str, name: str) -> bytes:
        kubectl = self.lnd_namespace.kubectl
        return bytes.fromhex(kubectl("exec", f"{alias}-0", "--container=main", "--", "xxd", "-p", f"/lnd/{name}"))

    def _prepare(self) -> None:
        self.kubectl("label", "namespace", self.name, "pod-security.kubernetes.io/enforce=restricted")
        until("the default service account exists", lambda: self.kubectl("get", "serviceaccount", "default"))

    def _in_toolbox(self, *command: str) -> str:
        return self.lnd_namespace.kubectl("exec", "toolbox", "--", *command)

    def register(self, alias: str) -> Manifest:
        """Creates the Secret of a running node, and returns its entry for `frontNodes`."""
        files = {"mux.macaroon": self.lnd_file(alias, "admin.macaroon"), "tls.cert": self.lnd_file(alias, "tls.cert")}
        self.kubectl.apply(secret(f"lnd-{alias}", files))
        pubkey = json.loads(self.lnd_file(alias, "ready.json"))["identity_pubkey"]
        host = alias if self.lnd_namespace is self else f"{alias}.{self.lnd_namespace.name}.svc"
        return {"alias": alias, "pubkey": pubkey, "existingSecret": f"lnd-{alias}", "endpoints": [f"{host}:10009"]}
