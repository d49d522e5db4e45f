"""Records every change of some Kubernetes objects."""

import contextlib
import json
import subprocess
import threading
import time
from collections.abc import Iterator

from harness.commands import until
from harness.kubectl import Kubectl, Manifest

# The time of each event on the monotonic clock, and the event with its `type` and `object`.
Events = list[tuple[float, Manifest]]


@contextlib.contextmanager
def watch(kubectl: Kubectl, kind: str, selector: str = "") -> Iterator[Events]:
    """Yields a list that grows while the block runs. At least one matching object must already exist."""
    command = ["kubectl", *kubectl.flags, "get", kind, f"--selector={selector}", "--watch", "--output-watch-events", "-ojson"]
    events: Events = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=kubectl.environment, text=True) as process:

        def read() -> None:
            text = ""
            for line in process.stdout or []:
                text += line
                # Depending on its version, kubectl prints an event on one line or indented over many.
                if not line.startswith(" ") and line.endswith("}\n"):
                    events.append((time.monotonic(), json.loads(text)))
                    text = ""

        reader = threading.Thread(target=read, daemon=True)
        reader.start()
        try:
            until(f"the watch of {kind} has started", lambda: events, 30, 0.1)
            yield events
            if process.poll() is not None:
                raise RuntimeError(f"the watch of {kind} exited early, so it may have missed events")
        finally:
            process.kill()
            reader.join()


def seconds_without_endpoints(events: Events, end: float) -> float:
    """Returns the total time in which none of the watched EndpointSlices had a ready endpoint."""
    ready: dict[str, bool] = {}
    total = 0.0
    for (start, event), stop in zip(events, [*(at for at, _ in events[1:]), end], strict=True):
        endpoints = [] if event["type"] == "DELETED" else event["object"].get("endpoints") or []
        ready[event["object"]["metadata"]["name"]] = any(endpoint["conditions"].get("ready") for endpoint in endpoints)
        if not any(ready.values()):
            total += max(stop - start, 0)
    return total
