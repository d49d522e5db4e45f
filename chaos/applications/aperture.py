"""Aperture sells access to a web server with L402 tokens, and a program on lndclient connects with its default checks."""

import contextlib
import json
import re
import shutil
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass

from harness import HTTP, free_port, until
from network import Server
from programs import go_programs, serving
from testbed import Testbed

NAME = "aperture"
PRICE_SAT = 21
CONTENT = b"paid content"


class WebServer(Server):
    def serve(self, client: socket.socket) -> None:
        client.recv(1 << 16)
        client.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(CONTENT), CONTENT))


@dataclass(frozen=True)
class Challenge:
    macaroon: str
    invoice: str


class Aperture:
    def __init__(self, testbed: Testbed, web_port: int) -> None:
        self._testbed, self._cluster, self._web_port = testbed, testbed.cluster, web_port
        self._address, self._data = f"127.0.0.1:{free_port()}", testbed.directory / NAME
        self._data.mkdir()
        shutil.copy(self._cluster.macaroon(NAME), self._data / "invoice.macaroon")
        self.tokens: list[str] = []

    @contextlib.contextmanager
    def running(self, is_strict: bool) -> Iterator[subprocess.Popen[bytes]]:
        """With `is_strict`, Aperture follows the invoices, and accepts a token only if its invoice is SETTLED."""
        lnd = {"lndhost": f"127.0.0.1:{self._testbed.balancer.port}", "tlspath": self._cluster.tls_cert}
        service = {"name": "web", "hostregexp": ".*", "address": f"127.0.0.1:{self._web_port}", "protocol": "http"}
        config = {
            "listenaddr": self._address,
            "insecure": True,
            "strictverify": is_strict,
            "authenticator": lnd | {"network": "regtest", "macdir": str(self._data)},
            "dbbackend": "sqlite",
            "services": [{**service, "price": PRICE_SAT, "authwhitelistpaths": ["^/free$"]}],
        }
        (self._data / "aperture.yaml").write_text(json.dumps(config))
        command = [str(go_programs() / "aperture"), f"--basedir={self._data}", f"--sqlite.dbfile={self._data}/aperture.db"]
        environment = self._testbed.environment | {"HOME": str(self._data)}
        with serving(command, self._data, environment, self._data.with_suffix(".log"), f"http://{self._address}/free") as process:
            yield process

    def get(self, token: str = "") -> bytes | Challenge | None:
        """Returns the content or a challenge, or None if Aperture could not create an invoice."""
        request = urllib.request.Request(f"http://{self._address}/", headers={"Authorization": token} if token else {})
        try:
            with HTTP.open(request, timeout=30) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            found = re.search(r'L402 macaroon="(.+?)", invoice="(.+?)"', str(error.headers))
            assert error.code == (402 if found else 500), error
            return Challenge(found[1], found[2]) if found else None

    def challenge(self, token: str = "") -> Challenge:
        response = until("Aperture responds", lambda: self.get(token), 60)
        assert isinstance(response, Challenge), "Aperture served the content without a payment"
        return response

    def redeem(self, challenge: Challenge) -> None:
        self.challenge(f"L402 {challenge.macaroon}:{'00' * 32}")
        self._cluster.pay(challenge.invoice)
        preimage = self._cluster.muxcli("invoice", "show", challenge.invoice, application=NAME)["preimage"]
        self.tokens.append(f"L402 {challenge.macaroon}:{preimage}")
        until("Aperture accepts every paid token", lambda: all(self.get(token) == CONTENT for token in self.tokens), 60)


def check_aperture(testbed: Testbed) -> str:
    programs, cluster = go_programs(), testbed.cluster
    cluster.add_application(NAME, PRICE_SAT)
    with WebServer() as web:
        aperture = Aperture(testbed, web.port)
        for is_strict in (False, True):
            with contextlib.ExitStack() as running:
                process = running.enter_context(aperture.running(is_strict))
                aperture.redeem(aperture.challenge())
                unpaid, victim = aperture.challenge(), testbed.victim(as_leader=is_strict)
                with cluster.killed(victim):
                    cluster.await_leader_other_than(victim)
                    if is_strict:
                        # Aperture exits when its subscription ends, as it does with LND.
                        process.wait(60)
                        running.enter_context(aperture.running(is_strict))
                    aperture.redeem(unpaid)
                    aperture.redeem(aperture.challenge())
    expected = [1000 * PRICE_SAT] * len(aperture.tokens)
    until("the ledger has one payment for each token", lambda: [row["received_msat"] for row in cluster.ledger(NAME)] == expected)
    lnd = [f"127.0.0.1:{testbed.balancer.port}", cluster.tls_cert, str(cluster.macaroon(NAME))]
    version = subprocess.check_output([programs / "lndclient_start", *lnd], env=testbed.environment, text=True, timeout=60)
    return f"{NAME}: {len(aperture.tokens)} paid tokens during 2 kills\nlndclient: connects to {version.strip()}"
