"""The cluster, programs and images that a test run uses."""

from dataclasses import dataclass
from pathlib import Path

from harness.images import Images
from harness.kubectl import Kubectl
from harness.local.cluster import LocalCluster


@dataclass(frozen=True)
class Settings:
    kubectl: Kubectl
    # None on a user's own cluster.
    local: LocalCluster | None
    helm: str
    chart: Path
    muxd: Path
    images: Images
