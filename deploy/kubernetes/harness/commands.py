"""Runs programs and waits for conditions."""

import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

Argument = str | int | Path


class CommandError(Exception):
    """A program exited with an error."""

    def __init__(self, command: list[str], code: int, output: str) -> None:
        super().__init__(f"`{shlex.join(command)}` exited with {code}:\n{output}")
        self.output = output


class MissingPrerequisiteError(Exception):
    """This machine lacks something that the tests need."""


def require(*programs: str) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        raise MissingPrerequisiteError(f"not found: {', '.join(missing)}")


def run(*command: Argument, stdin: str = "", env: Mapping[str, str] | None = None, timeout: float = 420) -> str:
    """Runs a program and returns its standard output."""
    words = [str(word) for word in command]
    result = subprocess.run(words, input=stdin, env=env, timeout=timeout, capture_output=True, text=True, check=False)
    if result.returncode:
        raise CommandError(words, result.returncode, result.stdout + result.stderr)
    return result.stdout


def until[T](description: str, condition: Callable[[], T | None], seconds: float = 120, interval: float = 1) -> T:
    """Polls until the condition returns a true value, and returns that value. A failed command counts as false."""
    deadline = time.monotonic() + seconds
    while True:
        error = None
        try:
            if result := condition():
                return result
        except (CommandError, OSError) as caught:
            error = caught
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds:.0f} s until {description}") from error
        time.sleep(interval)
