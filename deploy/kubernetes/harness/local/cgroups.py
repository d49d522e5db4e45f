"""Gives each node its own cgroups (version 1), below those of the caller."""

from pathlib import Path

from harness.commands import until

ROOT = Path("/sys/fs/cgroup")


def hierarchies() -> dict[str, Path]:
    """Maps the controllers of each hierarchy to the caller's cgroup in it."""
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {names: ROOT / names.removeprefix("name=") / path.lstrip("/") for _, names, path in entries if names}


def create(name: str) -> list[Path]:
    groups = [parent / name for parent in hierarchies().values()]
    for group in groups:
        if not group.exists():
            group.mkdir()
            # A new cpuset is empty, and accepts no process.
            for setting in ("cpuset.cpus", "cpuset.mems"):
                if (group / setting).exists():
                    (group / setting).write_text((group.parent / setting).read_text())
    return groups


def remove(name: str) -> None:
    """Removes the cgroups and their descendants, as soon as their processes have exited."""

    def attempt() -> bool:
        for parent in hierarchies().values():
            for group in sorted((parent / name).glob("**/"), reverse=True):
                group.rmdir()
        return True

    until(f"the cgroups {name} are empty", attempt, 60, 0.2)
