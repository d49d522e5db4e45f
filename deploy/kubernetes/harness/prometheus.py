"""Runs Prometheus with the chart's alert rules in the local cluster's network, and queries it."""

import contextlib
import json
import secrets
import threading
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness.commands import CommandError, until
from harness.kubectl import Manifest
from harness.local.cluster import LocalCluster


class Prometheus:
    """Scrapes replicas and proxies every 2 s. Replicas get the labels that the chart's PodMonitor would set."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        # Several test runs may share one cluster.
        self._address = f"127.1.{secrets.randbelow(250)}.{1 + secrets.randbelow(250)}:9090"

    @contextlib.contextmanager
    def running(self, rules: Path, directory: Path) -> Iterator[Prometheus]:
        targets = directory / "targets.json"
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(rules)],
            "scrape_configs": [{"job_name": "pods", "file_sd_configs": [{"files": [str(targets)], "refresh_interval": "2s"}]}],
        }
        (directory / "prometheus.yaml").write_text(yaml.safe_dump(config))
        flags = [f"--config.file={directory}/prometheus.yaml", f"--storage.tsdb.path={directory}/data"]
        flags.append(f"--web.listen-address={self._address}")
        with self._discovery(targets), self._cluster.process("prometheus", *flags, log=directory / "log"):
            until("Prometheus is ready", lambda: self._cluster.fetch(f"http://{self._address}/-/ready"))
            yield self

    def query(self, query: str) -> list[Manifest]:
        return self._get("query", query=query)

    def query_range(self, query: str, start: float, end: float, step: float = 2) -> list[Manifest]:
        return self._get("query_range", query=query, start=start, end=end, step=step)

    def alerts(self, namespace: str, state: str = "firing") -> set[str]:
        """Returns the names of a namespace's active alerts. `state` is a regular expression, such as `pending|firing`."""
        return {alert["metric"]["alertname"] for alert in self.query(f'ALERTS{{namespace="{namespace}",alertstate=~"{state}"}}')}

    def wait_scraped(self, namespace: str, count: int = 3) -> None:
        query = f'mux_raft_has_quorum{{namespace="{namespace}"}}'
        until(f"Prometheus scrapes {count} replicas", lambda: len(self.query(query)) == count)

    def _get(self, path: str, **parameters: str | float) -> list[Manifest]:
        response = self._cluster.fetch(f"http://{self._address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        return list(json.loads(response)["data"]["result"])

    @contextlib.contextmanager
    def _discovery(self, path: Path) -> Iterator[None]:
        """Keeps a file of targets up to date, because Debian builds Prometheus without Kubernetes service discovery."""
        stopping = threading.Event()

        def refresh() -> None:
            while not stopping.is_set():
                with contextlib.suppress(CommandError):
                    pods = json.loads(self._cluster.kubectl("get", "--raw", "/api/v1/pods"))["items"]
                    path.with_suffix(".new").write_text(json.dumps([target for pod in pods for target in _targets(pod)]))
                    path.with_suffix(".new").replace(path)
                stopping.wait(2)

        thread = threading.Thread(target=refresh, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()


def _targets(pod: Manifest) -> Iterator[Manifest]:
    metadata, labels = pod["metadata"], pod["metadata"].get("labels", {})
    jobs = {"mux-metrics": "mux-proxy"}
    if labels.get("app.kubernetes.io/component") == "replica":
        jobs["metrics"] = labels["app.kubernetes.io/instance"]
    for container in pod["spec"]["containers"] + pod["spec"].get("initContainers", []):
        for port in container.get("ports", []):
            if port.get("name") in jobs and "podIP" in pod["status"]:
                yield {
                    "targets": [f"{pod['status']['podIP']}:{port['containerPort']}"],
                    "labels": {"job": jobs[port["name"]], "namespace": metadata["namespace"], "instance": metadata["name"]},
                }
