from collections.abc import Iterator
from pathlib import Path

import pytest
from stack import Stack

from chartlib.monitoring import DEPLOY, dashboards


def pytest_addoption(parser: pytest.Parser) -> None:
    default = DEPLOY.parent / "target" / "debug"
    parser.addoption("--programs", type=Path, default=default, help="directory with muxd, muxcli, lndsim and demo")
    parser.addoption("--pictures", type=Path, help="plot the dashboards into this directory after the tests")


@pytest.fixture(scope="session")
def stack(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    stack = Stack(request.config.getoption("--programs").resolve(), tmp_path_factory.mktemp("monitoring"))
    try:
        stack.start_all()
        yield stack
        if directory := request.config.getoption("--pictures"):
            import pictures  # Only this needs matplotlib.

            for dashboard in dashboards().values():
                pictures.draw(stack, dashboard, directory / f"{dashboard['uid']}.png")
    finally:
        stack.close()
