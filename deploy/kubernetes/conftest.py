"""Command-line options and fixtures of the Kubernetes tests. deploy/README.md explains how to run them."""

import contextlib
import secrets
import shutil
import signal
import tempfile
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from harness.commands import MissingPrerequisiteError, require, until
from harness.images import DEPLOY, LOCAL_IMAGE, Images
from harness.kubectl import Kubectl
from harness.local.cluster import LocalCluster
from harness.local.layout import CONTROL_ADDRESS
from harness.namespace import Namespace
from harness.prometheus import Prometheus
from harness.release import Release
from harness.reporting import Reporting, skip_missing
from harness.settings import Settings


def absolute(path: str) -> Path:
    return Path(path).absolute()


def pytest_addoption(parser: pytest.Parser) -> None:
    option = parser.getgroup("kubernetes").addoption
    option("--programs", type=absolute, default=DEPLOY.parent / "target/debug", help="directory with muxd and demo")
    option("--chart", type=absolute, default=DEPLOY / "helm/mux", help="directory of the chart under test")
    option("--helm", default="helm", help="the program of Helm 3 or 4")
    option("--previous-chart", type=absolute, help="directory of the chart of version 0.10.0")
    option("--previous-muxd", type=absolute, help="muxd of version 0.10.0")
    option("--cluster", type=absolute, help="directory of a local cluster that `python3 -m harness up` started")
    option("--kubeconfig", type=absolute, help="run on the test cluster of this file's current context; requires --image")
    option("--image", help="REPOSITORY:TAG that you passed to `python3 -m harness build-images`")
    option("--timing", action="store_true", help="enforce the targets for restarts and upgrades; needs a quiet machine")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.kubeconfig and (config.option.cluster or not config.option.image):
        raise pytest.UsageError("--kubeconfig requires --image, and cannot be combined with --cluster")
    config.pluginmanager.register(Reporting())
    # Fixtures are torn down after KeyboardInterrupt, but not after the default action of SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture(scope="session")
def settings(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Settings]:
    """Selects the cluster, and starts a local one unless an option names another."""
    option = pytestconfig.option
    images, muxd = Images(option.image or LOCAL_IMAGE), option.programs / "muxd"
    local = LocalCluster(option.cluster) if option.cluster else None
    with contextlib.ExitStack() as stack:
        try:
            require("kubectl", "openssl", option.helm, str(muxd))
            if not local and not option.kubeconfig:
                # Not under pytest's directory, because the path of a Unix socket is limited to 107 bytes.
                local = LocalCluster(Path(tempfile.gettempdir()) / f"mux-kubernetes-{secrets.token_hex(4)}")
                local.start(images, option.programs, option.previous_muxd)
                stack.callback(local.stop)
        except MissingPrerequisiteError as error:
            skip_missing(error)
        cache = tmp_path_factory.mktemp("kubectl")
        stack.callback(shutil.rmtree, cache)
        kubectl = Kubectl(local.kubeconfig if local else option.kubeconfig, cache)
        yield Settings(kubectl, local, option.helm, option.chart, muxd, images)


@pytest.fixture(scope="session")
def local_cluster(settings: Settings) -> LocalCluster:
    """Skips the test on a user's own cluster."""
    if not settings.local:
        pytest.skip("needs the local cluster, because it controls nodes or runs a process in the cluster's network")
    return settings.local


@pytest.fixture(scope="session")
def prometheus(settings: Settings, local_cluster: LocalCluster) -> Iterator[Prometheus]:
    if not shutil.which("prometheus"):
        skip_missing("not found: prometheus")
    with (
        tempfile.TemporaryDirectory(prefix="mux-prometheus-") as directory,
        Prometheus(local_cluster).running(settings.chart / "files/rules.yaml", Path(directory)) as server,
    ):
        yield server


@pytest.fixture
def expect_alert(settings: Settings, request: pytest.FixtureRequest) -> Callable[[Release, str], AbstractContextManager[None]]:
    """Returns a context manager that waits at the end of its block until an alert fires.

    On a user's own cluster it warns instead, so that the rest of the test still runs.
    """
    server: Prometheus | None = request.getfixturevalue("prometheus") if settings.local else None

    @contextlib.contextmanager
    def expect(release: Release, alert: str) -> Iterator[None]:
        if not server:
            warnings.warn(f"{alert} was not checked: Prometheus needs the local cluster", stacklevel=1)
            yield
            return
        namespace = release.namespace.name
        server.wait_scraped(namespace)
        until(f"{alert} is inactive", lambda: alert not in server.alerts(namespace, "pending|firing"))
        yield
        until(f"{alert} fires", lambda: alert in server.alerts(namespace))

    return expect


@pytest.fixture
def s3_url(local_cluster: LocalCluster, tmp_path: Path) -> Iterator[str]:
    """The URL of an empty bucket in a simulated S3, which runs outside Kubernetes."""
    if not shutil.which("moto_server"):
        skip_missing("not found: moto_server")
    port = 20000 + secrets.randbelow(10000)
    url = f"http://{CONTROL_ADDRESS}:{port}/mux"
    with local_cluster.process("moto_server", "-H", CONTROL_ADDRESS, "-p", port, log=tmp_path / "moto.log"):
        until("moto responds", lambda: local_cluster.fetch(f"http://{CONTROL_ADDRESS}:{port}/"))
        # restic retries for 15 minutes if the bucket does not exist.
        local_cluster.fetch(url, "PUT")
        yield url


@contextlib.contextmanager
def new_namespace(settings: Settings, lnd_namespace: Namespace | None = None) -> Iterator[Namespace]:
    with (
        tempfile.TemporaryDirectory(prefix="mux-test-") as directory,
        Namespace(settings, Path(directory), lnd_namespace).created() as created,
    ):
        yield created


@pytest.fixture
def namespace(settings: Settings) -> Iterator[Namespace]:
    """A new namespace with two simulated LND nodes."""
    with new_namespace(settings) as created:
        yield created


@pytest.fixture
def region(settings: Settings, namespace: Namespace) -> Iterator[Namespace]:
    """A namespace that stands for a whole Kubernetes cluster. Its front nodes run outside it, in `namespace`."""
    with new_namespace(settings, namespace) as created:
        yield created


@pytest.fixture
def new_release(namespace: Namespace) -> Release:
    """A release whose Secrets and values are ready, for the test to install."""
    namespace.init_cluster()
    return Release(namespace)


@pytest.fixture(scope="module")
def module_namespace(settings: Settings) -> Iterator[Namespace]:
    with new_namespace(settings) as created:
        yield created


@pytest.fixture(scope="module")
def module_release(module_namespace: Namespace) -> Release:
    module_namespace.init_cluster()
    installed = Release(module_namespace)
    installed.install()
    return installed


@pytest.fixture
def release(module_release: Release) -> Release:
    """Three healthy replicas, which the tests of one file share. A test must leave them intact."""
    module_release.wait_healthy()
    return module_release
