"""A pytest plugin that reports measurements, the state of a failed test's namespace, and missing prerequisites."""

import contextlib
from collections.abc import Generator
from typing import NoReturn

import pytest

from harness.commands import CommandError
from harness.namespace import Namespace

MISSING = "missing prerequisite"
# The exit code by which the stages of .ci/run report a missing prerequisite.
EXIT_MISSING = 3


def skip_missing(reason: object) -> NoReturn:
    """Skips the test, and makes an otherwise successful run exit with 3."""
    pytest.skip(f"{MISSING}: {reason}")


class Reporting:
    def __init__(self) -> None:
        self._missing = False
        self._measurements: list[str] = []

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed and report.when != "teardown":
            for value in getattr(item, "funcargs", {}).values():
                if isinstance(value, Namespace):
                    with contextlib.suppress(CommandError):
                        report.sections.append((f"namespace {value.name}", value.diagnostics()))
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._missing |= report.skipped and MISSING in str(report.longrepr)
        if report.when == "call":
            self._measurements += [f"{name}: {value}" for name, value in report.user_properties]

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._measurements:
            terminalreporter.section("measurements")
            terminalreporter.line("\n".join(self._measurements))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        # pytest uses the same code for its internal errors, which must not pass as a missing prerequisite.
        if session.exitstatus == pytest.ExitCode.INTERNAL_ERROR:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        elif session.exitstatus == pytest.ExitCode.OK and self._missing and not hasattr(session.config, "workerinput"):
            session.exitstatus = EXIT_MISSING
