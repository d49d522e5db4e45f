"""LNbits and Nutshell pay each other without a route, and ln-service reads both sides.

The scenario `internal` on real nodes runs this program, with the demo program and its cluster's endpoints as arguments.
"""

import base64
import hashlib
import json
import secrets
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import Cluster
from harness import Backend, State, call, free_port, until
from programs import HERE, ln_service_packages, serving, tool
from run import running_users
from testbed import testbed_for
from user import User

SAT = 4_000


@dataclass(frozen=True)
class LnService:
    url: str
    backend: Backend

    def __call__(self, method: str, **arguments: object) -> Any:
        cert, macaroon = (
            base64.b64encode(Path(file).read_bytes()).decode() for file in (self.backend.tls_cert, self.backend.macaroon)
        )
        # Node.js refuses an IP address as a TLS server name.
        socket = self.backend.url.replace("127.0.0.1", "localhost")
        return call("POST", f"{self.url}/{method}", [{"socket": socket, "cert": cert, "macaroon": macaroon}, arguments])


def check_sides(payer: LnService, payee: LnService, request: str, state: State) -> None:
    """Checks the payment and the invoice, each by itself and in its list."""
    terms, is_paid = payer("decodePaymentRequest", request=request), state is State.PAID
    status, invoice = payer("getPayment", id=terms["id"]), payee("getInvoice", id=terms["id"])
    expected = [state is one for one in (State.PENDING, State.PAID, State.REFUNDED)]
    assert [bool(status.get(flag)) for flag in ("is_pending", "is_confirmed", "is_failed")] == expected, status
    lister = {State.PENDING: "getPendingPayments", State.PAID: "getPayments", State.REFUNDED: "getFailedPayments"}[state]
    [listed] = (one for one in payer(lister)["payments"] if one["id"] == terms["id"])
    assert (listed["tokens"], listed["is_confirmed"]) == (SAT, is_paid), listed
    [listed_invoice] = (one for one in payee("getInvoices")["invoices"] if one["id"] == terms["id"])
    for one in (invoice, listed_invoice):
        assert [bool(one.get(flag)) for flag in ("is_held", "is_confirmed", "is_canceled")] == expected, one
    if state is State.REFUNDED:
        return
    [htlc], [attempt], payment = invoice["payments"], listed["attempts"], status["payment" if is_paid else "pending"]
    assert (htlc["tokens"], htlc["is_confirmed"], attempt["is_confirmed"]) == (SAT, is_paid, is_paid), (htlc, attempt)
    assert htlc["timeout"] > htlc["created_height"] > 0, htlc
    assert (payment["tokens"], payment["destination"]) == (SAT, terms["destination"]), payment
    if is_paid:
        assert (payment["fee_mtokens"], payment["secret"], invoice["received"]) == ("0", invoice["secret"], SAT), payment


def pay_held(user: User, payer: LnService, payee: LnService, end: State) -> None:
    preimage = secrets.token_bytes(32)
    payment_hash = hashlib.sha256(preimage).hexdigest()
    request = payee("createHodlInvoice", id=payment_hash, tokens=SAT)["request"]
    with ThreadPoolExecutor() as pool:
        withdrawal = pool.submit(user.withdraw, request, end)
        until("the invoice is accepted", lambda: payee("getInvoice", id=payment_hash).get("is_held"), 60)
        check_sides(payer, payee, request, State.PENDING)
        payee("settleHodlInvoice" if end is State.PAID else "cancelHodlInvoice", id=payment_hash, secret=preimage.hex())
        withdrawal.result()
    check_sides(payer, payee, request, end)


def main(demo: Path, endpoints: dict[str, Any]) -> None:
    cluster, directory, port = Cluster(demo, endpoints), Path(endpoints["dir"]), free_port()
    command, url = [tool("node"), str(HERE / "ln_service.mjs"), str(ln_service_packages()), str(port)], f"http://127.0.0.1:{port}"

    def client(application: str) -> LnService:
        return LnService(url, Backend(cluster.replicas[1].api, cluster.tls_cert, str(cluster.macaroon(application))))

    with (
        testbed_for(cluster, directory) as testbed,
        running_users(testbed) as users,
        serving(command, directory, testbed.environment, directory / "ln-service.log", url),
    ):
        cluster.add_application("swap", SAT)
        for user in users:
            user.application.open_account()
            request = user.request_deposit(5 * SAT)
            LnService(url, Backend(**endpoints["peer"]))("pay", request=request)
            user.await_credit(request)
        for payer, payee in (users, users[::-1]):
            request = payee.request_deposit(SAT)
            payer.withdraw(request, State.PAID)
            payee.await_credit(request)
            check_sides(client(payer.name), client(payee.name), request, State.PAID)
            for end in (State.PAID, State.REFUNDED):
                pay_held(payer, client(payer.name), client("swap"), end)
        for user in users:
            print(f"{user.name}: {user.compare_books()}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), json.loads(sys.argv[2]))
