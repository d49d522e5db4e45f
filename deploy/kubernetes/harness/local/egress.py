"""Enforces the egress rules of NetworkPolicies with iptables, which the local cluster's network plugin does not."""

import contextlib
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.commands import run
from harness.kubectl import Manifest
from harness.local.cluster import LocalCluster
from harness.local.layout import NODES, POD_RANGE


@contextlib.contextmanager
def enforced_egress(cluster: LocalCluster) -> Iterator[None]:
    """Follows the policies during the block. A new pod has no egress for about a second, as with some network plugins."""
    networks = [cluster.node_network(node.name) for node in NODES]
    stopping = threading.Event()

    def install(rules: list[str]) -> None:
        # The mangle table sees a packet after the translation of a Service's address, and before kube-proxy accepts it.
        table = ["*mangle", "-F FORWARD", *(f"-A FORWARD {rule}" for rule in rules), "COMMIT", ""]
        for network in networks:
            run("nsenter", f"--net={network}", "iptables-restore", "--noflush", "--wait", stdin="\n".join(table))

    def follow() -> None:
        installed: list[str] = []
        while not stopping.wait(0.7):
            objects = json.loads(cluster.kubectl("get", "pods,networkpolicies", "--all-namespaces", "--output=json"))["items"]
            if (rules := list(_rules(objects))) != installed:
                install(installed := rules)

    with ThreadPoolExecutor(1) as thread:
        following = thread.submit(follow)
        try:
            yield
        finally:
            stopping.set()
            following.result()
            install([])


def _rules(objects: list[Manifest]) -> Iterator[str]:
    pods = [item for item in objects if item["kind"] == "Pod" and item["status"].get("podIP")]
    policies = [item for item in objects if item["kind"] == "NetworkPolicy" and "Egress" in item["spec"]["policyTypes"]]
    yield "-m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
    for pod in pods:
        neighbors = [other for other in pods if other["metadata"]["namespace"] == pod["metadata"]["namespace"]]
        specs = [policy["spec"] for policy in policies if policy["metadata"]["namespace"] == pod["metadata"]["namespace"]]
        specs = [spec for spec in specs if _selects(spec["podSelector"], pod)]
        for rule in [rule for spec in specs for rule in spec.get("egress", [])] if specs else [{}]:
            peers = [other for peer in rule.get("to", []) for other in neighbors if _selects(peer["podSelector"], other)]
            destinations = [f"-d {peer['status']['podIP']}" for peer in peers] if "to" in rule else [""]
            ports = [f"-p {port['protocol']} --dport {port['port']}" for port in rule.get("ports", [])] or [""]
            yield from (f"-s {pod['status']['podIP']} {to} {port} -j ACCEPT" for to in destinations for port in ports)
    yield f"-s {POD_RANGE} -j DROP"


def _selects(selector: Manifest, pod: Manifest) -> bool:
    """Supports only what the chart uses: labels, and the operator In."""
    wanted = [(key, [value]) for key, value in selector.get("matchLabels", {}).items()]
    wanted += [(expression["key"], expression["values"]) for expression in selector.get("matchExpressions", [])]
    return all(pod["metadata"].get("labels", {}).get(key) in values for key, values in wanted)
