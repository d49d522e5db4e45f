"""LNbits moves from a front node to the cluster while its invoices are being paid.

The scenario `move_in` on real nodes runs this program, with the demo program and its cluster's endpoints as arguments.
"""

import contextlib
import json
import shutil
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cluster import Cluster, Replica
from harness import Backend, free_port, until
from internal import LnService
from lnbits_account import LnbitsAccount
from programs import HERE, application_python, ln_service_packages, python_packages, serving, tool
from testbed import Testbed, testbed_for

# Each amount is a power of two, so that the balance shows which deposits were credited, and how often.
OLD_SAT = [16 << number for number in range(10)]
NEW_SAT = 8


@contextlib.contextmanager
def running_lnbits(testbed: Testbed, port: int, servers: list[Replica], tls_cert: str, macaroon: str) -> Iterator[None]:
    """Runs LNbits against these servers. It stores its first settings, so the address and the file names stay the same."""
    data, python = testbed.directory / "lnbits", application_python()
    ready_path = "/api/v1/health" if data.exists() else LnbitsAccount.READY_PATH
    data.mkdir(exist_ok=True)
    testbed.balancer.replicas, testbed.balancer.current = servers, servers[0]
    files = shutil.copyfile(tls_cert, data / "tls.cert"), shutil.copyfile(macaroon, data / "lnd.macaroon")
    backend = Backend(f"https://127.0.0.1:{testbed.balancer.port}", str(files[0]), str(files[1]))
    environment = LnbitsAccount.environment(backend, data) | testbed.environment | {"HOME": str(data)}
    command = [python, "-S", "-m", "uvicorn", LnbitsAccount.ASGI_APP, "--host=127.0.0.1", f"--port={port}"]
    ready_url = f"http://127.0.0.1:{port}{ready_path}"
    with serving(command, python_packages("lnbits", python), environment, data.with_suffix(".log"), ready_url):
        yield


def move(testbed: Testbed, node: Backend, peer: LnService) -> None:
    cluster, port = testbed.cluster, free_port()
    account = LnbitsAccount(f"http://127.0.0.1:{port}")
    cluster.add_application("lnbits", NEW_SAT)

    def pay(requests: list[str]) -> None:
        for request in requests:
            peer("pay", request=request)

    def await_balance(sat: int) -> None:
        until(f"the balance is {sat} sat", lambda: account.balance_msat() == 1000 * sat, 60)

    with running_lnbits(testbed, port, [Replica(0, node.url, "")], node.tls_cert, node.macaroon):
        account.open_account()
        old = [account.request_deposit(sat) for sat in OLD_SAT]
        pay(old[:1])
        until("LNbits credits a deposit at the node", lambda: account.is_credited(old[0]))
    pay(old[1:3])
    with ThreadPoolExecutor() as pool:
        paying = pool.submit(pay, old[3:7])
        cluster.muxcli("app", "take-over", "lnbits", "alice")
        with running_lnbits(testbed, port, cluster.replicas, cluster.tls_cert, str(cluster.macaroon("lnbits"))):
            paying.result()
            until("LNbits credits the deposits during its restart", lambda: all(map(account.is_credited, old[:7])))
            # Reading the balance looks up no invoice, so these deposits arrive through the subscription.
            pay([account.request_deposit(NEW_SAT), *old[7:]])
            await_balance(sum(OLD_SAT) + NEW_SAT)
            until("the takeover ends", lambda: cluster.muxcli("app", "show", "lnbits")["takeover"]["ended_at_ms"], 60)
            assert all(map(account.is_credited, old))
            assert account.balance_msat() == 1000 * (sum(OLD_SAT) + NEW_SAT)
    assert [row["received_msat"] for row in cluster.ledger("lnbits")] == [1000 * NEW_SAT]
    print(f"lnbits: {len(old)} deposits at the node and one at the cluster were credited once each")


def main(demo: Path, endpoints: dict[str, Any]) -> None:
    cluster, directory, port = Cluster(demo, endpoints), Path(endpoints["dir"]), free_port()
    command, url = [tool("node"), str(HERE / "ln_service.mjs"), str(ln_service_packages()), str(port)], f"http://127.0.0.1:{port}"
    with (
        testbed_for(cluster, directory) as testbed,
        serving(command, directory, testbed.environment, directory / "ln-service.log", url),
    ):
        move(testbed, Backend(**endpoints["node"]), LnService(url, Backend(**endpoints["peer"])))


if __name__ == "__main__":
    main(Path(sys.argv[1]), json.loads(sys.argv[2]))
