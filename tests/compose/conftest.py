"""Each file starts Docker Engine and a cluster of Shoal, in sandboxes without a route out."""

import os
import subprocess
from collections.abc import Generator, Iterator
from itertools import count
from typing import Any

import pytest

from scripts.benchmarks.tools.docker_engine import docker_version
from tests.compose.engines import Engine, compose_engine, shoal_engine
from tests.compose.images import import_images, write_root
from tests.compose.project import Project

_APP_NUMBERS = count(1)


def pytest_itemcollected(item: pytest.Item) -> None:
    for marker in (pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(900)):
        item.add_marker(marker)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    """Give the verdict as a part of the test, so that no test can forget it."""
    yield
    project: Any = item.funcargs["project"]
    project.check()


@pytest.fixture(scope="module")
def workers() -> int:
    """Shoal spreads a project over two nodes, unless a file overrides this."""
    return 1


@pytest.fixture(scope="module")
def engines(workers, tmp_path_factory) -> Iterator[tuple[Engine, Engine]]:
    print(f"Docker Engine {docker_version()}")  # noqa: T201
    directory, number = tmp_path_factory.mktemp("engines"), os.getpid() % 100000
    write_root(directory / "root")
    with (
        compose_engine(f"cd{number}", directory / "docker") as docker,
        shoal_engine(f"cs{number}", directory / "shoal", workers) as shoal,
    ):
        for engine in (docker, shoal):
            for host in engine.hosts.hosts.values():
                routes = ["ip", "-n", host["netns"], "route", "show", "default"]
                assert not subprocess.check_output(routes)
            import_images(engine.hosts, directory / "root")
        yield docker, shoal


@pytest.fixture
def project(engines, request) -> Iterator[Project]:
    name = request.node.name.removeprefix("test_")
    found = Project(name, f"shop{next(_APP_NUMBERS)}", *engines)
    yield found
    found.remove()
