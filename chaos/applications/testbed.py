"""What each check gets: a cluster of its own behind a load balancer, and a directory."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster, Replica, running_cluster
from network import Balancer, OutsideCallTrap


@dataclass(frozen=True)
class Testbed:
    cluster: Cluster
    balancer: Balancer
    directory: Path
    # Sends an application's HTTP requests for other hosts to a trap.
    environment: dict[str, str]

    def victim(self, as_leader: bool) -> Replica:
        """Makes the applications' replica the leader or a follower, and returns it."""
        victim = self.balancer.current
        self.cluster.make_leader(victim if as_leader else next(other for other in self.cluster.replicas if other != victim))
        return victim


@contextlib.contextmanager
def testbed_for(cluster: Cluster, directory: Path) -> Iterator[Testbed]:
    with Balancer(cluster) as balancer, OutsideCallTrap() as trap:
        yield Testbed(cluster, balancer, directory, trap.environment())
        assert not trap.requests, f"an application tried to call other hosts: {trap.requests}"


@contextlib.contextmanager
def running_testbed(demo: Path, directory: Path) -> Iterator[Testbed]:
    directory.mkdir()
    with running_cluster(demo, directory / "cluster") as cluster, testbed_for(cluster, directory) as testbed:
        yield testbed
