"""Reads the alert rules and the queries of the dashboards."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).resolve().parents[1]
RULES = DEPLOY / "prometheus" / "mux.rules.yaml"
# Values for the variables that Grafana substitutes.
VARIABLES = {"$namespace": "", "$job": "mux", "$__rate_interval": "1m", "$__range": "1h"}
# Metrics that Prometheus and kube-state-metrics provide.
FOREIGN = {"up", "kube_cronjob_status_last_successful_time", "kube_cronjob_created"}


def alerts() -> list[dict[str, Any]]:
    return [rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]


def dashboards() -> dict[str, Any]:
    return {path.name: json.loads(path.read_text()) for path in sorted((DEPLOY / "grafana").glob("*.json"))}


def filled(query: str) -> str:
    """Substitutes the dashboard variables in a query."""
    for variable, value in VARIABLES.items():
        query = query.replace(variable, value)
    return query


def panels() -> Iterator[tuple[str, str]]:
    """Yields the location and the text of every panel query."""
    for name, dashboard in dashboards().items():
        for panel in dashboard["panels"]:
            for target in panel["targets"]:
                yield f"{name}: {panel['title']}", filled(target["expr"])


def series_of(query: str) -> set[str]:
    """Returns the metric names that a query uses. `mux_cluster` is a label."""
    return set(re.findall(r"\b(?:mux|process|kube)_\w+|\bup\b", query)) - {"mux_cluster"}
