"""Three replicas, two simulated LND nodes, a proxy, a webhook receiver and Prometheus, all on loopback."""

import contextlib
import http.server
import json
import random
import socket
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from chartlib.monitoring import RULES, dashboards

REPLICAS = ("mux-0", "mux-1", "mux-2")
PROXY = "proxy-alice"
RATE_INTERVAL = "15s"
# Bypasses any HTTP proxy that the environment sets.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

Series = dict[str, Any]


def until(what: str, condition: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {seconds} s: {what}")
        time.sleep(0.5)


def free_addresses() -> Iterator[str]:
    """The ports are below the ephemeral range, so that no outgoing connection takes one while its process is down."""
    for port in random.sample(range(11_000, 11_500), 500):
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield f"127.0.0.1:{port}"


class WebhookReceiver(http.server.ThreadingHTTPServer):
    """Responds to every event with `status`."""

    status = 204

    def __init__(self) -> None:
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["content-length"]))
                self.send_response(receiver.status)
                self.end_headers()

            def log_message(self, format: str, *args: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Stack:
    """The processes by name. Each logs to `root/NAME.log`."""

    def __init__(self, programs: Path, root: Path) -> None:
        self.programs, self.root, self.files = programs, root, root / "cluster"
        self.firewall_state = root / "firewall"
        self.commands: dict[str, list[str | Path]] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.receiver = WebhookReceiver()
        self.started = time.time()
        free = free_addresses()
        self.raft, self.api, self.metrics = ([next(free) for _ in REPLICAS] for _ in range(3))
        self.lnd = {alias: next(free) for alias in ("alice", "bob")}
        self.control = {alias: next(free) for alias in self.lnd}
        self.proxy, self.proxy_metrics, self.prometheus = (next(free) for _ in range(3))

    def start(self, name: str, *command: str | Path) -> None:
        """Starts a process, or restarts it if no command is given."""
        with (self.root / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(self.commands.setdefault(name, list(command)), stdout=log, stderr=log)

    def kill(self, *names: str) -> None:
        for name in names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def close(self) -> None:
        self.kill(*self.processes)
        self.receiver.shutdown()
        self.receiver.server_close()

    def start_all(self) -> None:
        self._start_prometheus()
        front_nodes = "".join(self._start_lnd(alias, seed) for seed, alias in enumerate(self.lnd))
        self._start_proxy()
        self._start_replicas(front_nodes)
        until("all replicas are ready", lambda: self.query("sum(mux_ready) == 3"))
        until("both LND nodes are healthy", lambda: self.query("sum(mux_front_node_healthy) == 6"))
        self.muxcli("webhook", "add", f"http://127.0.0.1:{self.receiver.server_port}/")
        self._add_budget()
        self.started = time.time()
        time.sleep(3)  # increase() needs a sample in the time range before the first payment.

    def _add_budget(self) -> None:
        """Writes shop.macaroon, which can pay 1,000 sat per day."""
        files = [f"--config={self.files}/replica-1/muxd.toml", f"--save-to={self.files}/budget-admin.macaroon"]
        subprocess.run([self.programs / "muxd", "bake-budget-admin", *files], check=True, stdout=subprocess.DEVNULL)
        limits = ["--per-payment=1000sat", "--per-day=1000sat"]
        self.muxcli("budget", "add", "shop", *limits, f"--save-to={self.files}/shop.macaroon", macaroon="budget-admin")

    def _start_lnd(self, alias: str, seed: int) -> str:
        """Returns the node's section of the replicas' configuration."""
        home = self.root / alias
        home.mkdir()
        flags = [f"--alias={alias}", f"--seed={seed}", f"--listen={self.lnd[alias]}", f"--control={self.control[alias]}"]
        self.start(alias, self.programs / "lndsim", "--dir", home, *flags)
        until(f"{alias} is ready", (home / "ready.json").exists)
        pubkey = json.loads((home / "ready.json").read_text())["identity_pubkey"]
        address = self.proxy if alias == "alice" else self.lnd[alias]
        return (
            f'[[front_nodes]]\npubkey = "{pubkey}"\nalias = "{alias}"\nmacaroon = "{home}/admin.macaroon"\n'
            f'[[front_nodes.endpoints]]\naddress = "{address}"\ntls_cert = "{home}/tls.cert"\n'
            + (f'[[paying_nodes]]\nalias = "{alias}"\nmacaroon = "{home}/paying.macaroon"\n' if alias == "bob" else "")
        )

    def _start_proxy(self) -> None:
        home, config = self.root / "alice", self.root / "proxy.toml"
        config.write_text(
            f'[lnd]\naddress = "{self.lnd["alice"]}"\ntls_cert = "{home}/tls.cert"\ntls_key = "{home}/tls.key"\n'
            f'macaroon = "{home}/admin.macaroon"\n'
            f'[cluster]\nlisten = "{self.proxy}"\n[metrics]\nlisten = "{self.proxy_metrics}"\n'
            f'[firewall]\nstate_dir = "{self.firewall_state}"\n'
            '[journal]\ndir = "journal"\n'
            f'[sending]\nmacaroon = "{home}/paying.macaroon"\ncaller_macaroon = "{home}/multiplexer.macaroon"\n'
            "payment_max_sat = 1000\nday_max_sat = 1000\n"
        )
        # With `peer`, the standby is a child of this process too, so a test can kill both.
        for name in (PROXY, "standby"):
            self.start(name, self.programs / "muxd", "proxy", "--config", config, "--standby=peer")
            until("the proxy holds the stream", lambda: self.query("mux_proxy_seat_held == 1"))

    def _start_replicas(self, front_nodes: str) -> None:
        lists = {"raft-address": self.raft, "raft-listen": self.raft, "api-listen": self.api, "metrics-listen": self.metrics}
        flags = [f"--{flag}={address}" for flag, addresses in lists.items() for address in addresses]
        subprocess.run([self.programs / "muxd", "init", "--dir", self.files, *flags], check=True, stdout=subprocess.DEVNULL)
        for number, name in enumerate(REPLICAS, 1):
            config = self.files / f"replica-{number}" / "muxd.toml"
            config.write_text(config.read_text() + front_nodes)
            self.start(name, self.programs / "muxd", "run", "--config", config, "--set", 'webhooks.allow=["127.0.0.1"]')

    def _start_prometheus(self) -> None:
        def job(name: str, targets: dict[str, str]) -> dict[str, Any]:
            configs = [{"targets": [address], "labels": {"instance": instance}} for instance, address in targets.items()]
            return {"job_name": name, "static_configs": configs}

        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [
                job("mux", dict(zip(REPLICAS, self.metrics, strict=True))),
                job("proxy", {PROXY: self.proxy_metrics}),
            ],
        }
        (self.root / "prometheus.yml").write_text(json.dumps(config))
        flags = [f"--config.file={self.root}/prometheus.yml", f"--storage.tsdb.path={self.root}/tsdb"]
        self.start("prometheus", "prometheus", *flags, f"--web.listen-address={self.prometheus}")
        until("Prometheus is ready", self._prometheus_is_ready)

    def _prometheus_is_ready(self) -> bool:
        try:
            self.query("up")
        except OSError:
            return False
        return True

    def muxcli(self, *arguments: str, macaroon: str = "admin") -> Any:
        files = [f"--tls-cert={self.files}/api.pem", f"--macaroon={self.files}/{macaroon}.macaroon"]
        command = [str(self.programs / "muxcli"), "--json", f"--rpc={','.join(self.api)}", *files, *arguments]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=60).stdout)

    def demo(self, *arguments: str) -> list[str]:
        """Returns a `demo` command that pays through both LND nodes."""
        return [str(self.programs / "demo"), *arguments, *(f"--lnd={address}" for address in self.control.values())]

    def start_shop(self) -> None:
        self.start("shop", *self.demo("shop", f"--files={self.files}", "--rate=5", *(f"--replica={api}" for api in self.api)))

    def _request(self, path: str, **parameters: str | float) -> list[Series]:
        with HTTP.open(f"http://{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", timeout=30) as response:
            result: list[Series] = json.load(response)["data"]["result"]
        return result

    def query(self, query: str) -> list[Series]:
        return self._request("query", query=query)

    def query_range(self, query: str, end: float, step: float) -> list[Series]:
        return self._request("query_range", query=query, start=self.started, end=end, step=step)

    def alerts(self, state: str = "firing") -> set[str]:
        return {alert["metric"]["alertname"] for alert in self.query(f'ALERTS{{alertstate=~"{state}"}}')}

    def substitute(self, query: str, namespace: str = "") -> str:
        """Substitutes the dashboard variables. The time range is the whole run."""
        variables = {
            "$namespace": namespace,
            "$job": "proxy" if "mux_proxy_" in query or "mux_firewall_" in query else "mux",
            "$__rate_interval": RATE_INTERVAL,
            "$__range": f"{max(1, int(time.time() - self.started))}s",
        }
        for variable, value in variables.items():
            query = query.replace(variable, value)
        return query

    def panel(self, dashboard: str, title: str) -> dict[str, float]:
        """Returns the current values of a panel by legend."""
        (panel,) = (panel for panel in dashboards()[f"mux-{dashboard}.json"]["panels"] if panel["title"] == title)
        return {
            legend(target, series): float(series["value"][1])
            for target in panel["targets"]
            for series in self.query(self.substitute(target["expr"]))
        }


def legend(target: dict[str, Any], series: Series) -> str:
    text: str = target["legendFormat"]
    for name, value in series["metric"].items():
        text = text.replace("{{" + name + "}}", value)
    return text
