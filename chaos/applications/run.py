"""Runs unmodified LND applications against a cluster whose replicas are killed.

    cargo build --bin demo
    python3 chaos/applications/run.py [wallets] [boltz] [aperture]

`wallets` runs LNbits and Nutshell. Each application is installed below the target directory, and listens only on loopback.
Exit code: 0 if all checks passed, 1 if one failed, 3 if this machine lacks the Python version, npm or Go for one.
"""

import argparse
import contextlib
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from aperture import check_aperture
from boltz_client import check_boltz
from harness import Backend, free_port
from lnbits_account import LnbitsAccount
from nutshell_account import NutshellAccount
from programs import TARGET, MissingTool, application_python, python_packages, serving
from scenario import PAYMENT_MAX_SAT, Scenario
from testbed import Testbed, running_testbed
from user import User

ACCOUNTS: dict[str, type[LnbitsAccount | NutshellAccount]] = {"lnbits": LnbitsAccount, "nutshell": NutshellAccount}


@contextlib.contextmanager
def running_users(testbed: Testbed) -> Iterator[list[User]]:
    cluster, users, python = testbed.cluster, [], application_python()
    with contextlib.ExitStack() as running:
        for name, account in ACCOUNTS.items():
            packages, data, port = python_packages(name, python), testbed.directory / name, free_port()
            data.mkdir()
            cluster.add_application(name, PAYMENT_MAX_SAT)
            backend = Backend(f"https://127.0.0.1:{testbed.balancer.port}", cluster.tls_cert, str(cluster.macaroon(name)))
            environment = account.environment(backend, data) | testbed.environment | {"HOME": str(data)}
            # -S hides the system's packages. LNbits looks for its static files below the working directory.
            command = [python, "-S", "-m", "uvicorn", account.ASGI_APP, "--host=127.0.0.1", f"--port={port}"]
            url = f"http://127.0.0.1:{port}"
            running.enter_context(serving(command, packages, environment, data.with_suffix(".log"), url + account.READY_PATH))
            users.append(User(name, account(url), cluster))
        yield users


def check_wallets(testbed: Testbed) -> str:
    with running_users(testbed) as users:
        return Scenario(users, testbed).run()


CHECKS: dict[str, Callable[[Testbed], str]] = {"wallets": check_wallets, "boltz": check_boltz, "aperture": check_aperture}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checks", nargs="*", help="the checks to run (all)")
    parser.add_argument("--demo", type=Path, default=TARGET / "debug" / "demo", help="the demo program (%(default)s)")
    options = parser.parse_args()
    if unknown := set(options.checks) - CHECKS.keys():
        parser.error(f"unknown check {min(unknown)}: choose from {', '.join(CHECKS)}")
    if not options.demo.exists():
        parser.error(f"{options.demo} does not exist: run `cargo build --bin demo`")
    directory, exit_code = Path(tempfile.mkdtemp(prefix="mux-applications-")), 0
    for name in dict.fromkeys(options.checks or CHECKS):
        try:
            with running_testbed(options.demo.resolve(), directory / name) as testbed:
                print(CHECKS[name](testbed), flush=True)
        except MissingTool as missing:
            print(f"NOT RUN: {name}: {missing}", flush=True)
            exit_code = 3
        except BaseException:
            print(f"FAILED: {name}. The data and the logs are in {directory}", flush=True)
            raise
    shutil.rmtree(directory)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
