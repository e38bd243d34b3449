"""Shared sandbox fixtures, and a test file order that minimizes their idle time."""

import json
import os
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster, build_images
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.polling import eventually

IMAGES = ("busybox-latest", "demo-sleep-1", "demo-web-1", "demo-web-2", "demo-fail-1")
_SHARED = "all"
"""Starts the names of sandboxes that outlive a test file. No other sandbox may begin so."""


@pytest.fixture(scope="session")
def images() -> None:
    """Build the demo images."""
    build_images()


class SharedCluster:
    """A cluster that runs only while test files need it; idle, it uses 8% of a core."""

    def __init__(self, given: str | None) -> None:
        self._given = given
        self._running: Cluster | None = None

    def start(self) -> Cluster:
        """Return the running cluster, starting it if needed."""
        if self._running is None:
            self._running = Cluster(self._given or f"{_SHARED}c{os.getpid() % 100000}")
            try:
                self._prepare(self._running)
            except BaseException:
                self.stop()
                raise
        return self._running

    def _prepare(self, cluster: Cluster) -> None:
        if self._given:
            listed = json.loads(cluster.sandbox("ls", "--json"))
            cluster.hosts = {host["name"]: host for host in listed["hosts"]}
        else:
            cluster.up(3, 2)
        for image in IMAGES:
            cluster.load(image)

    def stop(self) -> None:
        running, self._running = self._running, None
        if running is not None and not self._given:
            running.sandbox("down")


@pytest.fixture(scope="session")
def shared_cluster(pytestconfig: pytest.Config) -> Iterator[SharedCluster]:
    shared = SharedCluster(pytestconfig.getoption("sandbox"))
    yield shared
    shared.stop()


@pytest.fixture(scope="module")
def started_cluster(images: None, shared_cluster: SharedCluster) -> Cluster:
    """Start the shared cluster; the fixture name identifies files that use it."""
    return shared_cluster.start()


@pytest.fixture(scope="module")
def cluster(started_cluster: Cluster) -> Cluster:
    """Return the shared cluster of three managers and two workers."""
    return started_cluster


class SharedMesh:
    """A cluster with a mesh that runs only while test files need it."""

    def __init__(self) -> None:
        self._cleanup = ExitStack()
        self._running: MeshCluster | None = None

    def start(self) -> MeshCluster:
        if self._running is None:
            self._running = self._cleanup.enter_context(running_mesh(1, 2, ("w1", "w2")))
        return self._running

    def stop(self) -> None:
        self._running = None
        self._cleanup.close()


@pytest.fixture(scope="session")
def shared_mesh() -> Iterator[SharedMesh]:
    shared = SharedMesh()
    yield shared
    shared.stop()


@pytest.fixture(scope="module")
def mesh(shared_mesh: SharedMesh) -> MeshCluster:
    """Return the shared mesh: manager m1 relays for w1 and w2, which are behind NAT."""
    found = shared_mesh.start()
    found.await_paths()
    return found


@pytest.fixture(scope="module", autouse=True)
def _stop_unused_clusters(
    request: pytest.FixtureRequest, shared_cluster: SharedCluster, shared_mesh: SharedMesh
) -> None:
    if request.path not in _files_with("started_cluster", request.session.items):
        shared_cluster.stop()
    if request.path not in _files_with("shared_mesh", request.session.items):
        shared_mesh.stop()


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    """Mark the shared cluster's tests before `-m` selects, and order the files after it."""
    for item in items:
        if "started_cluster" in getattr(item, "fixturenames", ()):
            item.add_marker(pytest.mark.shared_cluster)
    yield
    _order_files(items)


def _order_files(items: list[pytest.Item]) -> None:
    """The shared cluster comes first, then the mesh, private hosts and the shared host.

    The last group is short, so parallel workers finish together.
    """
    places = [n for n, item in enumerate(items) if Path(__file__).parent in item.path.parents]
    ours = [items[place] for place in places]
    on_cluster, on_host = _files_with("started_cluster", ours), _files_with("shared_host", ours)
    turns = dict.fromkeys(on_host, 3) | dict.fromkeys(_files_with("shared_mesh", ours), 1)
    turns |= dict.fromkeys(on_cluster, 0)
    sizes = Counter(item.path for item in ours)
    ours.sort(key=lambda item: (turns.get(item.path, 2), -sizes[item.path]))
    for place, item in zip(places, ours, strict=True):
        items[place] = item


def _files_with(fixture: str, items: list[pytest.Item]) -> set[Path]:
    return {item.path for item in items if fixture in getattr(item, "fixturenames", ())}


@pytest.fixture(scope="session")
def shared_host(images: None) -> Iterator[Cluster]:
    """Yield a standalone host that test files share."""
    found = Cluster(f"{_SHARED}h{os.getpid() % 100000}")
    try:
        found.up(1, 0, "--bare")
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture(scope="module")
def host(shared_host: Cluster) -> Cluster:
    """Return the shared standalone host, cleaned of other files' leftovers."""
    eventually(lambda: _remove_containers(shared_host), lambda found: not found)
    while "Deleted" in shared_host.docker("m1", "system", "prune", "-f", "--volumes"):
        continue  # removing an image leaves its parents dangling
    return shared_host


def _remove_containers(host: Cluster) -> list[str]:
    found = host.docker("m1", "ps", "-aq").split()
    if found:
        host.run("m1", "rm", "-fv", *found)  # a removal may already be in progress
    return found


@pytest.fixture
def client(host: Cluster, tmp_path_factory: pytest.TempPathFactory) -> BuildKitClient:
    """Return a buildx client for the host, with a fresh Docker config."""
    return BuildKitClient(host, "m1", tmp_path_factory.mktemp("docker"))
