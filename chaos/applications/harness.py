"""What the other modules share: waiting, HTTP on loopback, and the interface of an application under test."""

import contextlib
import json
import random
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Any, Protocol

# Bypasses any HTTP proxy that the environment sets.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Below the ephemeral range, so that no outgoing connection takes a port before its application listens.
PORTS = iter(random.sample(range(10_500, 11_000), 500))


def until[T](what: str, condition: Callable[[], T | None], seconds: float = 180) -> T:
    """Returns the condition's first true value. The default covers the 90 s that a lost request can stay in doubt."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {seconds} s: {what}")
        time.sleep(0.2)
    return value


def free_port() -> int:
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise OSError("no free port on loopback")


class HttpError(Exception):
    """A response with an error status. The message has its body."""


def call(method: str, url: str, body: object = None, headers: dict[str, str] | None = None) -> Any:
    """Sends JSON, and returns the JSON response or None for an empty one."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"} | (headers or {}), method=method)
    try:
        with HTTP.open(request, timeout=180) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        raise HttpError(f"{method} {url}: {error.code}: {error.read().decode()}") from None


def responds(url: str) -> bool:
    try:
        HTTP.open(url, timeout=5).close()
    except OSError:
        return False
    return True


class State(Enum):
    """The state of a withdrawal. The values are those of `muxcli payment show`."""

    PENDING = "in-flight"
    PAID = "succeeded"
    REFUNDED = "failed"


@dataclass(frozen=True)
class Backend:
    """What an application is told about its LND."""

    url: str
    tls_cert: str
    macaroon: str


class Application(Protocol):
    """One user's account in an application. Deposits and withdrawals are identified by their invoices."""

    def open_account(self) -> None: ...

    def request_deposit(self, sat: int) -> str: ...

    def is_credited(self, invoice: str) -> bool: ...

    def withdraw(self, invoice: str) -> None:
        """Requests a withdrawal. It may return before the payment ends."""

    def withdrawal(self, invoice: str) -> State: ...

    def balance_msat(self) -> int: ...

    def charge_msat(self, amount_msat: int, fee_msat: int) -> int:
        """Returns what the application charges its user for a payment that succeeded."""
