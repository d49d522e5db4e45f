"""Runs Prometheus with the chart's alert rules in the local cluster's network, and queries it."""

import contextlib
import json
import secrets
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import yaml

from harness.commands import until
from harness.kubectl import Manifest
from harness.local.cluster import LocalCluster
from harness.local.layout import API_URL

POD = "__meta_kubernetes_pod"


class Prometheus:
    """Scrapes replicas and proxies every 2 s. Replicas get the labels that the chart's PodMonitor would set."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        # Several test runs may share one cluster.
        self._address = f"127.1.{secrets.randbelow(250)}.{1 + secrets.randbelow(250)}:9090"

    @contextlib.contextmanager
    def running(self, rules: Path, directory: Path) -> Iterator["Prometheus"]:
        replicas = [
            {"action": "keep", "source_labels": [f"{POD}_label_app_kubernetes_io_component"], "regex": "replica"},
            {"source_labels": [f"{POD}_label_app_kubernetes_io_instance"], "target_label": "job"},
        ]
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(rules)],
            "scrape_configs": [self._job("replicas", "metrics", replicas), self._job("mux-proxy", "mux-metrics", [])],
        }
        (directory / "prometheus.yaml").write_text(yaml.safe_dump(config))
        flags = [f"--config.file={directory}/prometheus.yaml", f"--storage.tsdb.path={directory}/data"]
        with self._cluster.process("prometheus", *flags, f"--web.listen-address={self._address}", log=directory / "log"):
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

    def _job(self, name: str, port: str, relabelings: list[Manifest]) -> Manifest:
        discovery = {
            "role": "pod",
            "api_server": API_URL,
            "authorization": {"credentials_file": str(self._cluster.directory / "token")},
            "tls_config": {"ca_file": str(self._cluster.directory / "api.pem")},
        }
        common = [
            {"action": "keep", "source_labels": [f"{POD}_container_port_name"], "regex": port},
            {"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"},
            {"source_labels": [f"{POD}_name"], "target_label": "instance"},
        ]
        return {"job_name": name, "kubernetes_sd_configs": [discovery], "relabel_configs": [*common, *relabelings]}
