"""The nodes and addresses of the local cluster. The addresses exist only in the cluster's network namespaces."""

from dataclasses import dataclass
from pathlib import Path

CONTROL_ADDRESS = "10.200.0.1"
API_PORT = 6443
API_URL = f"https://{CONTROL_ADDRESS}:{API_PORT}"
POD_RANGE = "10.201.0.0/16"
SERVICE_RANGE = "10.202.0.0/16"
CNI_PLUGINS = Path("/usr/lib/cni")
HOST_LABEL = "kubernetes.io/hostname"
ZONE_LABEL = "topology.kubernetes.io/zone"


@dataclass(frozen=True)
class Node:
    number: int
    zone: str

    @property
    def name(self) -> str:
        return f"node-{self.number}"

    @property
    def address(self) -> str:
        return f"10.200.0.{10 + self.number}"

    @property
    def pod_range(self) -> str:
        return f"10.201.{self.number}.0/24"


NODES = [Node(number, f"zone-{letter}") for number, letter in enumerate("abcab", start=1)]
# Runs the simulated LND nodes and the payers. Tests never stop this node.
TOOLS_NODE = NODES[3]
