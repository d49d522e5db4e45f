"""A Helm release of the chart, and the operations that the chart's README describes."""

import contextlib
import json
import secrets
from collections.abc import Iterator, Sequence
from typing import Any

import yaml

from harness.commands import Argument, CommandError, run, until
from harness.images import image_values
from harness.kubectl import Manifest, is_ready
from harness.namespace import LNDS, Namespace


class Release:
    def __init__(self, namespace: Namespace, name: str = "mux") -> None:
        self.namespace, self.name, self.kubectl = namespace, name, namespace.kubectl
        self.chart = namespace.settings.chart
        # The Service that applications call.
        self.service = name
        # The contents of values.yaml, and the `--set` arguments that every later command repeats.
        self.values = namespace.values()
        self.overrides: list[str] = []

    def helm(self, *arguments: Argument) -> str:
        return run(self.namespace.settings.helm, *self.kubectl.flags, *arguments, env=self.kubectl.environment)

    def chart_arguments(self, *overrides: str) -> list[Argument]:
        """Returns the arguments that `helm install`, `upgrade` and `template` have in common."""
        path = self.namespace.directory / f"{self.name}.yaml"
        path.write_text(yaml.safe_dump(self.values))
        return [self.name, self.chart, f"--values={path}", *(f"--set={item}" for item in (*self.overrides, *overrides))]

    def install(self, *overrides: str, wait: bool = True) -> None:
        self.helm("install", *self.chart_arguments(*overrides), *(["--wait", "--timeout=3m"] if wait else []))
        self.overrides += overrides
        if wait:
            self.wait_healthy()

    def upgrade(self, *overrides: str, once: Sequence[str] = (), wait: bool = True) -> None:
        """Runs `helm upgrade`. If it succeeds, later commands repeat `overrides`, but not those in `once`."""
        self.helm("upgrade", *self.chart_arguments(*overrides, *once))
        self.overrides += overrides
        if wait:
            self.wait_healthy()

    def refused_upgrade(self, *overrides: str) -> str:
        return self.refused("upgrade", *self.chart_arguments(*overrides))

    def refused(self, *arguments: Argument) -> str:
        """Checks that an upgrade or rollback fails without touching the pods, and returns the output of Helm and its hooks."""
        before = self.stateful_set()["spec"], self.incarnations()
        try:
            self.helm(*arguments)
        except CommandError as error:
            output = error.output
        else:
            raise AssertionError(f"Helm accepted {arguments}")
        if (self.stateful_set()["spec"], self.incarnations()) != before:
            raise AssertionError(f"Helm failed, but changed the StatefulSet or restarted a pod: {output}")
        # Helm before 3.18 does not print the output of a failed hook.
        for hook in ("check", "members"):
            with contextlib.suppress(CommandError):
                output += self.kubectl("logs", f"job/{self.name}-{hook}", "--all-containers")
        return output

    def test(self) -> None:
        self.helm("test", self.name, "--timeout=2m")

    def other_image(self) -> str:
        """Returns the override that changes the image tag without changing the program."""
        images = self.namespace.settings.images
        running = self.stateful_set()["spec"]["template"]["spec"]["containers"][0]["image"]
        return f"image.tag={image_values(images.current if running == images.next else images.next)['tag']}"

    def stateful_set(self) -> Manifest:
        return self.kubectl.get("statefulset", self.name)

    def pods(self) -> dict[str, Manifest]:
        """Returns the replica pods by name."""
        pods = self.kubectl.items("pods", f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=replica")
        return {pod["metadata"]["name"]: pod for pod in pods}

    def incarnations(self) -> dict[str, tuple[str, int]]:
        """Returns a value for each replica pod that changes whenever the pod or its container restarts."""
        return {
            name: (pod["metadata"]["uid"], sum(status["restartCount"] for status in pod["status"].get("containerStatuses", [])))
            for name, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
        }

    def scale_pods(self, count: int) -> None:
        """Stops or starts pods without changing the membership, so the cluster sees stopped replicas as failed."""
        self.kubectl("scale", "statefulset", self.name, f"--replicas={count}")
        until(f"{count} replica pods exist", lambda: len(self.pods()) == count)

    @contextlib.contextmanager
    def pending_replica(self, pod: str) -> Iterator[None]:
        """Drains one pod from its node. Its local volume keeps it from moving to another node."""
        node = self.pods()[pod]["spec"]["nodeName"]
        self.kubectl("cordon", node)
        try:
            self.kubectl("delete", "pod", pod, "--grace-period=5")
            until(f"{pod} is Pending", lambda: self.kubectl.get("pod", pod)["status"]["phase"] == "Pending")
            yield
        finally:
            self.kubectl("uncordon", node)

    def replace_volume(self, ordinal: int) -> None:
        self.kubectl("delete", "pvc", f"data-{self.name}-{ordinal}", "--wait=false")
        self.kubectl("delete", "pod", f"{self.name}-{ordinal}")

    def muxcli(self, *arguments: Argument, ordinal: int = 0) -> Any:
        """Runs `muxcli --json` in a replica's pod."""
        return json.loads(self.kubectl("exec", f"{self.name}-{ordinal}", "--", "muxcli", "--json", *arguments))

    def members(self) -> list[Manifest]:
        return list(self.muxcli("member", "list")["members"])

    def invoice_hashes(self) -> set[str]:
        return {invoice["hash"] for invoice in self.muxcli("invoice", "list", "--limit=5000")["invoices"]}

    def pay_invoice(self, lnds: Sequence[str] = LNDS) -> None:
        self.namespace.pay(self.muxcli("invoice", "add", "2500sat", "--description=test")["payment_request"], lnds)

    def wait_rollout(self) -> int:
        """Waits until exactly the desired pods exist and are up to date and ready, and returns their number."""
        self.kubectl("rollout", "status", f"statefulset/{self.name}", "--timeout=5m")
        count = int(self.stateful_set()["spec"]["replicas"])
        until(f"{count} replicas are ready", lambda: [is_ready(pod) for pod in self.pods().values()] == [True] * count, 180)
        return count

    def wait_healthy(self, down: Sequence[str] = ()) -> None:
        """Waits for the rollout, and until every replica is a voter and every front node is usable, except those in `down`."""
        count = self.wait_rollout()
        until(f"the members are {count} voters", lambda: [member["voter"] for member in self.members()] == [True] * count)

        def front_nodes_healthy() -> bool:
            nodes = self.muxcli("front-node", "list")["front_nodes"]
            return len(nodes) >= len(LNDS) and all(node["healthy"] or node["alias"] in down for node in nodes)

        until("all front nodes are healthy", front_nodes_healthy)

    def run_backup(self) -> bool:
        """Runs the backup CronJob once, without retries, and returns whether it succeeded."""
        name = f"{self.name}-backup-{secrets.token_hex(2)}"
        job = json.loads(self.kubectl("create", "job", name, f"--from=cronjob/{self.name}-backup", "--dry-run=client", "-ojson"))
        job["spec"]["backoffLimit"] = 0
        # Otherwise the CronJob's history limit could delete the Job before the test has seen its result.
        job["metadata"].pop("ownerReferences", None)
        self.kubectl("create", "-f", "-", stdin=json.dumps(job))
        return self.namespace.wait_job(name)
