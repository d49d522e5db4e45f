"""Runs LNbits and Nutshell, unmodified, as two applications of a cluster whose replicas are killed.

    cargo build --bin demo
    python3 chaos/applications/run.py

Each application is installed from PyPI below the target directory, and listens only on loopback. Exit code: 0 if the
books match, 1 if they do not, 3 if this Python version cannot run the applications.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cluster import running_cluster
from harness import Backend, free_port, responds, until
from lnbits_account import LnbitsAccount
from network import Balancer, OutsideCallTrap
from nutshell_account import NutshellAccount
from scenario import PAYMENT_MAX_SAT, Scenario
from user import User

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve()
ACCOUNTS: dict[str, type[LnbitsAccount | NutshellAccount]] = {"lnbits": LnbitsAccount, "nutshell": NutshellAccount}


def install(name: str) -> Path:
    """Installs the pinned packages unless they are installed, and returns their directory."""
    wanted, packages = HERE / f"requirements-{name}.txt", TARGET / "applications" / name
    installed = packages / wanted.name
    if not installed.exists() or installed.read_bytes() != wanted.read_bytes():
        shutil.rmtree(packages, ignore_errors=True)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", "--no-deps"]
        subprocess.run([*pip, "--root-user-action=ignore", f"--target={packages}", f"--requirement={wanted}"], check=True)
        shutil.copy(wanted, installed)
    return packages


@contextlib.contextmanager
def serving(name: str, packages: Path, environment: dict[str, str], log: Path) -> Iterator[str]:
    """Runs an application, and yields its URL. It sees neither the caller's environment nor the system's packages."""
    account, port = ACCOUNTS[name], free_port()
    url = f"http://127.0.0.1:{port}"
    command = [sys.executable, "-S", "-m", "uvicorn", account.ASGI_APP, "--host=127.0.0.1", f"--port={port}"]
    # LNbits looks for its static files below the working directory.
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=packages, env=environment, stdout=output, stderr=output) as process,
    ):
        try:
            until(f"{name} starts", lambda: process.poll() is not None or responds(url + account.READY_PATH))
            if process.poll() is not None:
                raise RuntimeError(f"{name} exited at its start: see {log}")
            yield url
        finally:
            process.kill()


def check(demo: Path, directory: Path) -> str:
    packages = {name: install(name) for name in ACCOUNTS}
    with running_cluster(demo, directory / "cluster") as cluster, Balancer(cluster) as balancer, OutsideCallTrap() as trap:
        with contextlib.ExitStack() as running:
            users = []
            for name, account in ACCOUNTS.items():
                data = directory / name
                data.mkdir()
                cluster.add_application(name, PAYMENT_MAX_SAT)
                backend = Backend(f"https://127.0.0.1:{balancer.port}", cluster.tls_cert, str(cluster.macaroon(name)))
                environment = account.environment(backend, data) | trap.environment() | {"HOME": str(data)}
                url = running.enter_context(serving(name, packages[name], environment, directory / f"{name}.log"))
                users.append(User(name, account(url), cluster))
            summary = Scenario(users, cluster, balancer).run()
        assert not trap.requests, f"an application tried to call other hosts: {trap.requests}"
    return summary


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--demo", type=Path, default=TARGET / "debug" / "demo", help="the demo program (%(default)s)")
    options = parser.parse_args()
    if not options.demo.exists():
        parser.error(f"{options.demo} does not exist: run `cargo build --bin demo`")
    if sys.version_info[:2] not in ((3, 11), (3, 12)):
        print("NOT RUN: the pinned applications need Python 3.11 or 3.12")
        return 3
    directory = Path(tempfile.mkdtemp(prefix="mux-applications-"))
    try:
        print(check(options.demo.resolve(), directory), flush=True)
    except BaseException:
        print(f"FAILED. The data and the logs are in {directory}", flush=True)
        raise
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
