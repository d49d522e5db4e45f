"""Runs the supervisor in new namespaces, and cleans up after it.

Usage: python3 -m harness.local.keeper DIR [--detach]

The keeper stops the cluster on SIGTERM. Without --detach it also does so when its standard input closes, so that even a killed
test run leaves nothing behind.
"""

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

from harness.local import cgroups


def main(directory: Path, detach: bool) -> None:
    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: stopping.set())
    cgroup = f"mux-kubernetes-{os.getpid()}"
    # This socket stays in the host's network namespace. The supervisor forwards its connections to the API server.
    listener = socket.create_server(("127.0.0.1", 0))
    namespaces = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    supervisor = [sys.executable, "-m", "harness.local.supervisor", str(directory), str(listener.fileno()), cgroup]
    command = ["setpriv", "--pdeathsig", "KILL", *namespaces, *supervisor]
    process = subprocess.Popen(command, pass_fds=[listener.fileno()], stdin=subprocess.DEVNULL)
    try:
        (directory / "keeper.pid").write_text(str(os.getpid()))
        (directory / "namespaces.pid").write_text(str(process.pid))
        while process.poll() is None and not stopping.is_set():
            if select.select([] if detach else [sys.stdin], [], [], 0.2)[0]:
                break
    finally:
        # The supervisor is PID 1 of its namespace, so the kernel kills all other processes of the cluster with it.
        process.kill()
        process.wait()
        cgroups.remove(cgroup)
        shutil.rmtree(directory)


if __name__ == "__main__":
    main(Path(sys.argv[1]), "--detach" in sys.argv[2:])
