"""PID 1 of the cluster's namespaces. Starts the control plane and the nodes, and provisions volumes.

Usage: python3 -m harness.local.supervisor DIR LISTENER_FD CGROUP
"""

import socket
import sys
import time
from pathlib import Path

from harness.commands import run
from harness.local import cgroups, control_plane, forwarder
from harness.local.layout import API_PORT, CONTROL_ADDRESS, NODES
from harness.local.node import NodeProcess
from harness.local.volumes import VolumeProvisioner


def create_network() -> None:
    run("ip", "link", "set", "lo", "up")
    # Without a fixed address, the bridge's address changes when a node is removed.
    run("ip", "link", "add", "bridge0", "address", "02:00:00:00:00:ff", "type", "bridge")
    run("ip", "address", "add", f"{CONTROL_ADDRESS}/24", "dev", "bridge0")
    run("ip", "link", "set", "bridge0", "up")
    for node in NODES:
        run("ip", "route", "add", node.pod_range, "via", node.address)


def main(directory: Path, listener: socket.socket, cgroup: str) -> None:
    create_network()
    forwarder.start(listener, (CONTROL_ADDRESS, API_PORT))
    api = control_plane.start(directory, listener.getsockname()[1])
    cgroups.create(cgroup)
    nodes = [NodeProcess(node, directory, cgroup) for node in NODES]
    volumes = VolumeProvisioner(api, directory / "volumes")
    while True:
        for node in nodes:
            node.reconcile()
        try:
            volumes.reconcile()
        except OSError as error:
            print(f"failed to provision volumes, retrying: {error}", flush=True)
        time.sleep(1)


if __name__ == "__main__":
    main(Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2])), sys.argv[3])
