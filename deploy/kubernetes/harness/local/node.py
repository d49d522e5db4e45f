"""Configures, starts and kills one node. node.sh runs inside the node's namespaces."""

import json
import os
import subprocess
from pathlib import Path

from harness.commands import run, until
from harness.images import PAUSE_IMAGE
from harness.local import cgroups
from harness.local.layout import CNI_PLUGINS, CONTROL_ADDRESS, NODES, POD_RANGE, ZONE_LABEL, Node

CONTAINERD = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
address = "{home}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
disable_apparmor = true
# Root may lack CAP_SYS_RESOURCE.
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{plugins}"
conf_dir = "{home}/cni"
"""
ENTER = """
for group; do echo 0 >"$group/cgroup.procs"; done
exec unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc sh "$0"
"""


class NodeProcess:
    def __init__(self, node: Node, directory: Path, cgroup: str) -> None:
        self._node, self._directory, self._home = node, directory, directory / node.name
        self._cgroup = f"{cgroup}/{node.name}"
        self._oom_score = int(Path("/proc/self/oom_score_adj").read_text())
        self._process: subprocess.Popen[bytes] | None = None
        self._configure()

    def reconcile(self) -> None:
        """Keeps the node powered off while the file `off` exists in its directory."""
        off = (self._home / "off").exists()
        if off and self._process:
            # The link goes first, so that peers see silence instead of closed connections.
            run("ip", "link", "delete", self._node.name)
            self._process.kill()
            self._process.wait()
            self._process = None
            cgroups.remove(self._cgroup)
            (self._home / "running").unlink()
        elif not off and not self._process:
            self._start()
            (self._home / "running").touch()

    def _configure(self) -> None:
        home = self._home
        for name in ("cni", "lib", "log"):
            (home / name).mkdir(parents=True)
        (home / "containerd.toml").write_text(CONTAINERD.format(home=home, pause=PAUSE_IMAGE, plugins=CNI_PLUGINS))
        ipam = {"type": "host-local", "subnet": self._node.pod_range, "routes": [{"dst": "0.0.0.0/0"}]}
        bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "hairpinMode": True, "ipam": ipam}
        (home / "cni/pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{home}/containerd.sock",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "cgroupDriver": "cgroupfs",
            "clusterDNS": [CONTROL_ADDRESS],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "failSwapOn": False,
            "volumePluginDir": f"{home}/volume-plugins",
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "100Mi"},
            "oomScoreAdj": self._oom_score,
        }
        (home / "kubelet.json").write_text(json.dumps(kubelet))

    def _start(self) -> None:
        node = self._node
        environment = {
            "PATH": os.environ["PATH"],
            "NODE_NAME": node.name,
            "NODE_HOME": str(self._home),
            "NODE_ADDRESS": node.address,
            "NODE_LABELS": f"{ZONE_LABEL}={node.zone}",
            "KUBECONFIG": str(self._directory / "kubeconfig-internal"),
            "GATEWAY": CONTROL_ADDRESS,
            "POD_RANGE": POD_RANGE,
            "ROUTES": " ".join(f"{other.pod_range},{other.address}" for other in NODES if other != node),
            "HIERARCHIES": " ".join(cgroups.hierarchies()),
            "OOM_SCORE": str(self._oom_score),
        }
        command = ["sh", "-ec", ENTER, str(Path(__file__).with_suffix(".sh")), *map(str, cgroups.create(self._cgroup))]
        with (self._home / "node.log").open("a") as log:
            self._process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        pid = self._process.pid
        own = os.readlink("/proc/self/ns/net")
        until(f"{node.name} has a network namespace", lambda: os.readlink(f"/proc/{pid}/ns/net") != own, 30, 0.05)
        peer = ["name", "eth0", "address", f"02:00:00:00:00:{node.number:02x}", "netns", str(pid)]
        run("ip", "link", "add", node.name, "type", "veth", "peer", *peer)
        run("ip", "link", "set", node.name, "master", "bridge0", "up")
