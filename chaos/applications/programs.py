"""Installs the pinned applications from their package registries below the target directory, and runs them."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from harness import responds, until

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve()

APERTURE = "github.com/lightninglabs/aperture@v0.5.0"
APERTURE_SUM = "h1:/14IasZ1vyZMm3NaJrJBZl4VFvMeYryUDnxJ228iPsc="


class MissingTool(Exception):
    """This machine cannot run an application."""


def tool(name: str) -> str:
    if (path := shutil.which(name)) is None:
        raise MissingTool(f"{name} is not installed")
    return path


def installed(name: str, pins: bytes, install: Callable[[Path], None]) -> Path:
    """Calls `install` with an empty directory unless it has succeeded with the same pins, and returns the directory."""
    directory = TARGET / "applications" / name
    stamp = directory / "installed-pins"
    if not stamp.exists() or stamp.read_bytes() != pins:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        install(directory)
        stamp.write_bytes(pins)
    return directory


def application_python() -> str:
    """Returns the interpreter for LNbits and Nutshell, whose pinned packages do not support the one that runs this test."""
    for name in ("python3.12", "python3.11"):
        # A version manager also puts versions on the PATH that it refuses to run.
        if shutil.which(name):
            found = subprocess.run([name, "-c", "import sys; print(sys.executable)"], capture_output=True, text=True)
            if found.returncode == 0:
                return found.stdout.strip()
    raise MissingTool("LNbits and Nutshell need python3.12 or python3.11 on the PATH")


def python_packages(name: str, python: str) -> Path:
    wanted = HERE / f"requirements-{name}.txt"

    def install(directory: Path) -> None:
        pip = [sys.executable, "-m", "pip", f"--python={python}", "install", "--quiet", "--disable-pip-version-check"]
        options = ["--no-compile", "--no-deps", "--root-user-action=ignore", f"--target={directory}"]
        subprocess.run([*pip, *options, f"--requirement={wanted}"], check=True)

    return installed(name, python.encode() + wanted.read_bytes(), install)


def boltz_packages() -> Path:
    npm, lock = tool("npm"), HERE / "boltz" / "package-lock.json"

    def install(directory: Path) -> None:
        shutil.copy(lock, directory)
        shutil.copy(lock.with_name("package.json"), directory)
        subprocess.run([npm, "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=directory, check=True)
        # Boltz's code loads this copy, which its build makes and its published package lacks.
        (directory / "node_modules/boltz-backend/dist/package.json").symlink_to("../package.json")

    return installed("boltz", lock.read_bytes(), install)


def ln_service_packages() -> Path:
    npm, wanted = tool("npm"), HERE.parent / "clients" / "package.json"

    def install(directory: Path) -> None:
        shutil.copy(wanted, directory)
        subprocess.run([npm, "install", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=directory, check=True)

    return installed("ln-service", wanted.read_bytes(), install)


def go_programs() -> Path:
    """Builds `aperture` and `lndclient_start` in Aperture's module, because `go install` refuses its replace directive."""
    go, start = tool("go"), HERE / "lndclient_start.go"

    def install(directory: Path) -> None:
        module = json.loads(subprocess.check_output([go, "mod", "download", "-json", APERTURE], cwd=directory))
        assert module["Sum"] == APERTURE_SUM, module
        # These flags shorten the build.
        build = [go, "build", "-gcflags=all=-l -dwarf=false", "-ldflags=-s -w", f"-o={directory}"]
        for source in ("./cmd/aperture", str(start)):
            subprocess.run([*build, source], cwd=module["Dir"], env=os.environ | {"CGO_ENABLED": "0"}, check=True)

    return installed("aperture", APERTURE_SUM.encode() + start.read_bytes(), install)


@contextlib.contextmanager
def serving(
    command: list[str], directory: Path, environment: dict[str, str], log: Path, ready_url: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program, which does not see the caller's environment, and waits until it serves a URL."""
    with (
        log.open("a") as output,
        subprocess.Popen(command, cwd=directory, env=environment, stdout=output, stderr=output) as process,
    ):
        try:
            until(f"{log.stem} starts", lambda: process.poll() is not None or responds(ready_url))
            if process.poll() is not None:
                raise RuntimeError(f"{log.stem} exited at its start: see {log}")
            yield process
        finally:
            process.kill()
