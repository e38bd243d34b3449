"""This checkout's package, and one machine for each release of Debian."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import build_images
from tests.machine.emulated import Machine, running
from tests.machine.image import RELEASES, image
from tests.packages import build_native_package


@pytest.fixture(scope="session")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    build_images()
    return build_native_package(tmp_path_factory.mktemp("dist"), "zstd")


@pytest.fixture(scope="module", params=RELEASES)
def machine(
    request: pytest.FixtureRequest, package: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Machine]:
    """A Debian with systemd and cgroup v2 alone; Shoal is not installed there yet."""
    with running(image(request.param), package, tmp_path_factory.mktemp("machine")) as found:
        yield found
