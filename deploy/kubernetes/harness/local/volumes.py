"""Provides the default storage class, with a stock of local volumes on each node."""

import itertools
import shutil
from pathlib import Path

from harness.local.control_plane import Api
from harness.local.layout import HOST_LABEL, NODES

STOCK_PER_NODE = 4
VOLUMES = "/api/v1/persistentvolumes"


class VolumeProvisioner:
    def __init__(self, api: Api, directory: Path) -> None:
        self._api, self._directory, self._numbers = api, directory, itertools.count()
        storage_class = {
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        api.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)

    def reconcile(self) -> None:
        """Deletes released volumes and replenishes the stock."""
        volumes = self._api.request("GET", VOLUMES)["items"]
        for volume in volumes:
            if volume["status"].get("phase") == "Released":
                self._api.request("DELETE", f"{VOLUMES}/{volume['metadata']['name']}")
                shutil.rmtree(volume["spec"]["local"]["path"], ignore_errors=True)
        free = [volume["metadata"].get("labels", {}).get(HOST_LABEL) for volume in volumes if "claimRef" not in volume["spec"]]
        for node in NODES:
            for _ in range(STOCK_PER_NODE - free.count(node.name)):
                self._create(node.name)

    def _create(self, node: str) -> None:
        path = self._directory / f"{node}-{next(self._numbers)}"
        path.mkdir(parents=True)
        on_node = {"matchExpressions": [{"key": HOST_LABEL, "operator": "In", "values": [node]}]}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
        }
        self._api.request("POST", VOLUMES, {"metadata": {"name": path.name, "labels": {HOST_LABEL: node}}, "spec": spec})
