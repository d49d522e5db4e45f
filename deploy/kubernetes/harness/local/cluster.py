"""Controls a local cluster from outside its namespaces."""

import contextlib
import ctypes
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import images
from harness.commands import Argument, MissingPrerequisiteError, require, run, until
from harness.kubectl import Kubectl, Manifest, is_ready
from harness.local import cgroups
from harness.local.layout import CNI_PLUGINS, NODES

CLONE_NEWNET = 0x40000000
# The chart creates objects of these kinds. No operator acts on them in this cluster.
CUSTOM_KINDS = {
    "Certificate": "cert-manager.io",
    "PodMonitor": "monitoring.coreos.com",
    "PrometheusRule": "monitoring.coreos.com",
}


def check_prerequisites() -> None:
    if os.geteuid() != 0:
        raise MissingPrerequisiteError("the local cluster needs root")
    require("etcd", "coredns", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kubectl")
    require("containerd", "ctr", "runc", "iptables", "conntrack", "ip", "unshare", "nsenter", "setpriv", "openssl")
    require("busybox", "restic", "strip", str(CNI_PLUGINS / "bridge"))
    if "memory" not in cgroups.hierarchies() or not os.access(cgroups.hierarchies()["memory"], os.W_OK):
        raise MissingPrerequisiteError("the local cluster needs writable cgroups v1: use --kubeconfig with a test cluster")
    probe = ["unshare", "--net", "--mount", "--pid", "--fork", "test", "-e", "/proc/sys/net/bridge/bridge-nf-call-iptables"]
    if subprocess.run(probe, check=False).returncode:
        raise MissingPrerequisiteError("the local cluster needs Linux namespaces and the kernel module br_netfilter")


class LocalCluster:
    """A cluster whose files and logs are all in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.kubeconfig = directory / "kubeconfig"
        self.kubectl = Kubectl(self.kubeconfig, directory / "cache")
        self._keeper: subprocess.Popen[bytes] | None = None

    def start(self, names: images.Images, programs: Path, previous_muxd: Path | None, detach: bool = False) -> None:
        """Starts the cluster and loads the images. Without `detach`, the cluster stops when this process exits."""
        check_prerequisites()
        self.directory.mkdir(mode=0o700)
        self._keeper = subprocess.Popen(
            [sys.executable, "-m", "harness.local.keeper", self.directory, *(["--detach"] if detach else [])],
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(Path(__file__).parents[2])},
            stdin=subprocess.PIPE,
            stdout=(log := (self.directory / "supervisor.log").open("a+")),
            stderr=log,
            start_new_session=True,
        )
        try:
            archives = [images.build_pause(self.directory), *images.build(names, programs, previous_muxd, self.directory)]
            until("all nodes are ready", self._nodes_ready, 240)
            self._import(archives)
            self.kubectl.apply(*(_definition(kind, group) for kind, group in CUSTOM_KINDS.items()))
        except BaseException as error:
            log.seek(0)
            error.add_note(log.read() + self._log_tails())
            self.stop()
            raise
        finally:
            log.close()

    def stop(self) -> None:
        if self._keeper:
            self._keeper.terminate()
            self._keeper.communicate()
            return
        pid = int((self.directory / "keeper.pid").read_text())
        if b"harness.local.keeper" not in Path(f"/proc/{pid}/cmdline").read_bytes():
            raise ProcessLookupError(f"the cluster in {self.directory} is not running: delete the directory")
        os.kill(pid, signal.SIGTERM)
        until("the cluster is removed", lambda: not self.directory.exists(), interval=0.2)

    def load_images(self, names: images.Images, programs: Path, previous_muxd: Path | None) -> None:
        self._import(images.build(names, programs, previous_muxd, self.directory))

    @contextlib.contextmanager
    def node_powered_off(self, node: str) -> Iterator[None]:
        """Disconnects a node and kills all its processes. Afterwards the node boots with its old disk."""
        home = self.directory / node
        (home / "off").touch()
        try:
            until(f"{node} is off", lambda: not (home / "running").exists())
            yield
        finally:
            (home / "off").unlink()
            until(f"{node} is on", (home / "running").exists)

    def kill_container(self, pod: Manifest, name: str) -> None:
        """Sends SIGKILL to a running container of a pod."""
        statuses = pod["status"].get("initContainerStatuses", []) + pod["status"]["containerStatuses"]
        (container,) = (status["containerID"].removeprefix("containerd://") for status in statuses if status["name"] == name)
        self._ctr(pod["spec"]["nodeName"], "tasks", "kill", "--signal=SIGKILL", container)

    def node_network(self, node: str) -> Path:
        """Returns the network namespace of a node, which is that of its containerd."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.directory / node / "containerd.sock"))
            return Path(f"/proc/{connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)}/ns/net")

    @contextlib.contextmanager
    def process(self, *command: Argument, log: Path) -> Iterator[None]:
        """Runs a program in the network namespace of the control plane, which has routes to all pods."""
        words = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={self._network()}", *map(str, command)]
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        with log.open("w") as file, subprocess.Popen(words, stdout=file, stderr=file, env=environment) as process:
            try:
                yield
            finally:
                process.kill()

    def fetch(self, url: str, method: str = "GET") -> str:
        """Sends an HTTP request from the network namespace of the control plane."""

        def request() -> str:
            with self._network().open() as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                    raise OSError(ctypes.get_errno(), "failed to enter the cluster's network namespace")
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(urllib.request.Request(url, method=method), timeout=20) as response:
                return str(response.read().decode())

        # setns affects only the calling thread.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(request).result()

    def _network(self) -> Path:
        return Path(f"/proc/{(self.directory / 'namespaces.pid').read_text()}/ns/net")

    def _nodes_ready(self) -> bool:
        if self._keeper and self._keeper.poll() is not None:
            raise RuntimeError("the cluster's supervisor exited")
        return self.kubeconfig.exists() and sum(map(is_ready, self.kubectl.items("nodes"))) == len(NODES)

    def _ctr(self, node: str, *arguments: Argument) -> None:
        run("ctr", "--address", self.directory / node / "containerd.sock", "-n", "k8s.io", *arguments)

    def _import(self, archives: list[Path]) -> None:
        def load(node: str) -> None:
            for archive in archives:
                self._ctr(node, "images", "import", archive)

        with ThreadPoolExecutor() as threads:
            list(threads.map(load, [node.name for node in NODES]))
        for archive in archives:
            archive.unlink()

    def _log_tails(self) -> str:
        logs = [*self.directory.glob("*.log"), *self.directory.glob("node-1/*.log")]
        return "".join(f"\n--- {log.name}\n{log.read_text()[-1000:]}" for log in logs)


def _definition(kind: str, group: str) -> Manifest:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
