"""Boltz's LND client holds, settles and cancels invoices and pays, and connects again only when its replica is killed."""

import hashlib
import secrets
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from harness import HttpError, call, free_port, until
from programs import HERE, boltz_packages, serving, tool
from testbed import Testbed

NAME = "boltz"
SAT = 5_000
# The limit for a route's time lock in blocks, as for a swap of one week.
CLTV_LIMIT = 1_008
# How long the receiver holds the payment during which the replica is killed.
HOLD_MS = 8_000
# An election can end the streams again after a kill.
RECONNECTS_PER_KILL_MAX = 3
# LND's numbers.
SUCCEEDED, NO_ROUTE = 2, 2


def buffer(data: bytes) -> object:
    return {"type": "Buffer", "data": list(data)}


@dataclass(frozen=True)
class Hold:
    """A hold invoice whose payment the cluster has accepted."""

    preimage: bytes
    invoice: str
    # Whether the payer has paid. It tries until `is_abandoned` is set.
    payer: Future[bool]
    is_abandoned: threading.Event

    def hash(self) -> object:
        return buffer(hashlib.sha256(self.preimage).digest())


class Swaps:
    def __init__(self, url: str, testbed: Testbed) -> None:
        self._url, self._testbed, self._cluster = url, testbed, testbed.cluster
        self._pool = ThreadPoolExecutor()
        self._settled = self._paid = 0

    def _call(self, method: str, *arguments: object) -> Any:
        return call("POST", f"{self._url}/{method}", arguments)

    def _error(self, method: str, *arguments: object) -> str:
        try:
            result = self._call(method, *arguments)
        except HttpError as error:
            return str(error)
        raise AssertionError(f"{method} returned {result} instead of an error")

    def _events(self, name: str) -> list[Any]:
        return list(call("GET", self._url)[name])

    def run(self) -> str:
        assert self._call("connect") is True
        self._swap_in_both_directions()
        self._refusals()
        assert self._events("subscription.error") == [], "the client lost a stream without a fault"
        assert len(self._events("status.changed")) == 1, self._events("status.changed")
        for as_leader in (False, True):
            self._kill_round(as_leader)

        def rows() -> list[tuple[str, int]]:
            return sorted((row["kind"], row["received_msat"] or row["sent_msat"]) for row in self._cluster.ledger(NAME))

        expected = [("received", 1000 * SAT)] * self._settled + [("sent", 1000 * SAT)] * self._paid
        until("the ledger has exactly the client's payments", lambda: rows() == expected, 30)
        reconnects = len(self._events("subscription.error"))
        return f"{NAME}: {self._settled} settled hold invoices, {self._paid} payments, {reconnects} reconnects after 2 kills"

    def _hold(self) -> Hold:
        preimage, is_abandoned = secrets.token_bytes(32), threading.Event()
        payment_hash = buffer(hashlib.sha256(preimage).digest())
        invoice = self._call("addHoldInvoice", SAT, payment_hash, 144, 3_600, "swap")
        self._call("subscribeSingleInvoice", payment_hash)
        payer = self._pool.submit(self._cluster.pay, invoice, is_abandoned)
        until("the client sees the accepted HTLC", lambda: invoice in self._events("htlc.accepted"), 60)
        return Hold(preimage, invoice, payer, is_abandoned)

    def _settle(self, hold: Hold) -> None:
        self._call("settleHoldInvoice", buffer(hold.preimage))
        assert hold.payer.result()
        self._call("subscribeSingleInvoice", hold.hash())
        until("the client sees the settlement", lambda: hold.invoice in self._events("invoice.settled"), 60)
        self._settled += 1

    def _cancel(self, hold: Hold) -> None:
        hold.is_abandoned.set()
        self._call("cancelHoldInvoice", hold.hash())
        assert not hold.payer.result()

    def _swap_in_both_directions(self) -> None:
        self._settle(self._hold())
        self._cancel(self._hold())
        invoice = self._cluster.foreign_invoice(SAT)
        terms = self._call("decodeInvoice", invoice)
        [route] = self._call("queryRoutes", terms["destination"], SAT, CLTV_LIMIT, terms["cltvExpiry"], terms["routingHints"])
        assert terms["cltvExpiry"] < route["ctlv"] - self._call("getInfo")["blockHeight"] <= CLTV_LIMIT, route
        paid = self._call("sendPayment", f"lightning:{invoice}".upper(), CLTV_LIMIT)
        assert buffer(hashlib.sha256(bytes(paid["preimage"]["data"])).digest()) == terms["paymentHash"], paid
        assert paid["feeMsat"] == route["feesMsat"], (paid, route)
        self._paid += 1

    def _refusals(self) -> None:
        invoice = self._cluster.foreign_invoice(SAT, "no-route")
        assert (error := self._error("sendPayment", invoice)).endswith(f": {NO_ROUTE}"), error
        # Boltz makes this call after a failed payment, and logs the error.
        assert "mission control belongs to the paying nodes" in (error := self._error("resetMissionControl")), error
        payee = self._call("decodeInvoice", invoice)["destination"]
        assert "unable to find a path" in (error := self._error("queryRoutes", payee, SAT, 1)), error
        assert "insufficient local balance" in (error := self._error("queryRoutes", payee, 10 * SAT)), error

    def _kill_round(self, as_leader: bool) -> None:
        """Kills the client's replica while it holds two invoices and has a payment in flight."""
        victim = self._testbed.victim(as_leader)
        to_settle, to_cancel = self._hold(), self._hold()
        invoice = self._cluster.foreign_invoice(SAT, hold_ms=HOLD_MS)
        payment_hash = self._call("decodeInvoice", invoice)["paymentHash"]
        interrupted = self._pool.submit(self._error, "sendPayment", invoice)
        until("the payment is in flight", lambda: int(self._cluster.muxcli("payment", "status", application=NAME)["in_flight"]))
        before = len(self._events("subscription.error"))
        with self._cluster.killed(victim):
            interrupted.result()
            until("the client reconnects", lambda: len(self._events("subscription.error")) > before and self._call("isConnected"))
            self._cluster.await_leader_other_than(victim)
            assert self._call("trackPayment", payment_hash, True)["status"] == SUCCEEDED
            self._paid += 1
            self._settle(to_settle)
            self._cancel(to_cancel)
            self._swap_in_both_directions()
        reconnects = self._events("subscription.error")[before:]
        assert len(reconnects) <= RECONNECTS_PER_KILL_MAX and self._call("isConnected"), reconnects


def check_boltz(testbed: Testbed) -> str:
    packages, cluster, port = boltz_packages(), testbed.cluster, free_port()
    cluster.add_application(NAME, 2 * SAT)
    settings = [packages, port, testbed.balancer.port, cluster.tls_cert, cluster.macaroon(NAME)]
    command, url = [tool("node"), str(HERE / "boltz" / "client.mjs"), *map(str, settings)], f"http://127.0.0.1:{port}"
    log = testbed.directory / f"{NAME}.log"
    with serving(command, testbed.directory, testbed.environment, log, url):
        return Swaps(url, testbed).run()
