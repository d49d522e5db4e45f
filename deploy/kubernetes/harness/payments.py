"""Sends payments at a steady rate while a test operates on the cluster, and checks the results."""

import contextlib
import json
import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from harness import tool_pods
from harness.commands import until
from harness.kubectl import Manifest, secret, service
from harness.namespace import LNDS
from harness.release import Release
from harness.watch import seconds_without_endpoints, watch

RATE = 5
# Generous enough for a busy machine, and well below the 30 s that a cached DNS record can cost.
LIMIT_SECONDS = 10


@dataclass
class PaymentReport:
    """The results of a run of `demo shop`, available once it has stopped."""

    shop: Manifest = field(default_factory=dict)
    seconds_without_endpoints: float = 0

    def problems(self, limit_seconds: float) -> list[str]:
        shop = self.shop
        checks = {
            "no payment succeeded": shop["paid"] == 0,
            f"{len(shop['unpaid'])} payments failed, for example {json.dumps(shop['unpaid'][:2])}": shop["unpaid"],
            f"some orders got no invoice: {shop['no_invoice']}": shop["no_invoice"],
            f"an invoice took {shop['longest_invoice_ms']} ms": (shop["longest_invoice_ms"] or 0) > limit_seconds * 1000,
            f"a payment took {shop['longest_ms']} ms": (shop["longest_ms"] or 0) > limit_seconds * 1000,
            f"the Service had no ready endpoint for {self.seconds_without_endpoints:.1f} s": self.seconds_without_endpoints,
        }
        return [problem for problem, found in checks.items() if found]

    def __str__(self) -> str:
        shop = self.shop
        return f"{shop['paid']} paid, slowest payment {shop['longest_ms']} ms, slowest invoice {shop['longest_invoice_ms']} ms"


@contextlib.contextmanager
def payments(
    release: Release, limit_seconds: float = LIMIT_SECONDS, lnds: Sequence[str] = LNDS, per_replica: bool = False
) -> Iterator[PaymentReport]:
    """Runs `shop`, and fails on a failed or slow payment, a slow invoice, or any time without a ready endpoint."""
    with shop(release, lnds, per_replica) as report:
        yield report
    print(f"payments: {report}")
    if problems := report.problems(limit_seconds):
        raise AssertionError(f"{'; '.join(problems)} (limit: {limit_seconds} s; {report})")


@contextlib.contextmanager
def shop(release: Release, lnds: Sequence[str] = LNDS, per_replica: bool = False) -> Iterator[PaymentReport]:
    """Runs `demo shop` in a pod during the block, without checking the results.

    The shop calls the release's Service. With `per_replica` it has one connection to each replica instead, so it can avoid a
    dead node before Kubernetes notices the failure.
    """
    namespace, kubectl = release.namespace, release.kubectl
    name = f"shop-{secrets.token_hex(2)}"
    services = _replica_services(release) if per_replica else [release.service]
    command = ["demo", "shop", "--files=/files", f"--rate={RATE}", *namespace.lnd_flags(lnds)]
    command += [f"--replica={namespace.service_address(service, 10009)}" for service in services]
    files = {file: (namespace.files / file).read_bytes() for file in ("api.pem", "admin.macaroon")}
    kubectl.apply(secret(name, files), tool_pods.pod(namespace.settings, name, command, secret=name))
    report = PaymentReport()
    try:
        until("the shop has started", lambda: kubectl.get("pod", name)["status"]["phase"] != "Pending")
        with watch(kubectl, "endpointslices", f"kubernetes.io/service-name={release.service}") as events:
            # Payments must flow before and after the operation, however short it is.
            time.sleep(1)
            yield report
            time.sleep(1)
        report.seconds_without_endpoints = seconds_without_endpoints(events, time.monotonic())
        if kubectl.get("pod", name)["status"]["phase"] != "Running":
            raise AssertionError(f"the shop exited early: {kubectl('logs', name)}")
        # The delay lets `kill` exit before the container does.
        kubectl("exec", name, "--", "sh", "-c", "(sleep 0.5; kill 1) >&- 2>&- &")
        until("the shop has exited", lambda: kubectl.get("pod", name)["status"]["phase"] != "Running", 240)
        report.shop = json.loads(kubectl("logs", name).splitlines()[-1])
    finally:
        kubectl("delete", f"pod/{name}", f"secret/{name}", "--wait=false")


def _replica_services(release: Release) -> list[str]:
    pods = {f"only-{pod}": pod for pod in release.pods()}
    label = "statefulset.kubernetes.io/pod-name"
    release.kubectl.apply(*(service(name, {label: pod}, {"api": 10009}) for name, pod in pods.items()))
    return list(pods)
