"""The cluster of `demo --keep`: three replicas, and two simulated LND nodes that receive and pay."""

import contextlib
import json
import os
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import State, call, responds, until


@dataclass(frozen=True)
class Replica:
    id: int
    api: str
    metrics: str


class Cluster:
    def __init__(self, demo: Path, endpoints: dict[str, Any]) -> None:
        self._demo, self._endpoints = demo, endpoints
        self._directory = Path(endpoints["dir"])
        self.replicas = [Replica(one["id"], one["grpc"], one["metrics"]) for one in endpoints["replicas"]]
        self.tls_cert: str = endpoints["replicas"][0]["tls_cert"]

    def _run(self, *arguments: str) -> str:
        # The demo's muxcli exits as soon as its standard input closes.
        reader, writer = os.pipe()
        with open(reader) as stdin, open(writer, "w"):
            return subprocess.check_output([self._demo, *arguments], stdin=stdin, text=True, timeout=120)

    def macaroon(self, application: str) -> Path:
        return self._directory / f"{application}.macaroon"

    def muxcli(self, *arguments: str, application: str | None = None) -> Any:
        """Runs a command as an application, or else with the budget admin macaroon, which can also read everything."""
        target = [f"--rpc={','.join(replica.api for replica in self.replicas)}", f"--tls-cert={self.tls_cert}"]
        macaroon = self.macaroon(application) if application else self._endpoints["sending"]["budget_admin_macaroon"]
        return json.loads(self._run("__muxcli", "--json", "--timeout=60", *target, f"--macaroon={macaroon}", *arguments))

    def add_application(self, name: str, payment_max_sat: int) -> None:
        self.muxcli("app", "add", name, f"--per-payment={payment_max_sat}sat", "--per-day=0.01btc", f"--dir={self._directory}")

    def ledger(self, application: str | None = None) -> list[Any]:
        """Returns the rows that an application can export, or all rows."""
        file = self._directory / "ledger.jsonl"
        self.muxcli("ledger", "export", f"--output={file}", application=application)
        return [json.loads(line) for line in file.read_text().splitlines()]

    def foreign_invoice(self, sat: int, result: str = "succeed", hold_ms: int = 0) -> str:
        """Returns an invoice of a node outside the cluster."""
        return self._run("invoice", f"--amount-msat={sat * 1000}", f"--result={result}", f"--hold-ms={hold_ms}").strip()

    def pay(self, invoice: str, is_abandoned: threading.Event | None = None) -> bool:
        """Pays an invoice of the cluster from outside. Like a wallet, it retries while a link fails over.

        Returns False if an attempt fails after `is_abandoned` was set.
        """

        def attempt() -> State | None:
            with contextlib.suppress(subprocess.CalledProcessError):
                self._run("pay", *(f"--lnd={lnd['control']}" for lnd in self._endpoints["lnd"]), invoice)
                return State.PAID
            return State.REFUNDED if is_abandoned and is_abandoned.is_set() else None

        return until("the invoice is paid", attempt, 60) is State.PAID

    def await_leader_other_than(self, replica: Replica) -> None:
        until("another replica is the leader", lambda: self.muxcli("status")["leader"] not in (None, replica.id), 60)

    def make_leader(self, replica: Replica) -> None:
        admin = self._endpoints["replicas"][0]["macaroon"]
        flags = [f"--rpc={replica.api}", f"--tls-cert={self.tls_cert}", f"--macaroon={admin}"]

        def is_leader() -> bool:
            if self.muxcli("status")["leader"] == replica.id:
                return True
            with contextlib.suppress(subprocess.CalledProcessError):
                self._run("__muxcli", *flags, "transfer-leader", str(replica.id))
            return False

        until(f"replica {replica.id} is the leader", is_leader, 60)

    @contextlib.contextmanager
    def killed(self, replica: Replica) -> Iterator[None]:
        """Kills a replica with SIGKILL. Afterwards, restarts it and waits until all replicas are ready."""
        action = f"{self._endpoints['console']}demo/action"
        call("POST", action, {"kill": replica.id})
        yield
        call("POST", action, {"start": replica.id})
        until("all replicas are ready", lambda: all(responds(f"http://{one.metrics}/readyz") for one in self.replicas))


@contextlib.contextmanager
def running_cluster(demo: Path, directory: Path) -> Iterator[Cluster]:
    command = [str(demo), "--payments=0", "--keep", "--json", f"--dir={directory}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            line = next((line for line in process.stdout or () if line.startswith("{")), None)
            if line is None:
                raise RuntimeError("the demo exited before its cluster was ready")
            yield Cluster(demo, json.loads(line)["endpoints"])
        finally:
            process.terminate()
