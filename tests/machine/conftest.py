"""This checkout's package, and the Debian releases that it is tested on."""

from pathlib import Path

import pytest

from tests.e2e.cluster import build_images
from tests.machine.image import RELEASES
from tests.systems.packages import native_package


@pytest.fixture(scope="session")
def package() -> Path:
    build_images()
    return native_package()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Without `--full`, use only the newest release: other layers use the oldest."""
    if "release" in metafunc.fixturenames:
        releases = [*RELEASES] if metafunc.config.getoption("full") else [*RELEASES][-1:]
        metafunc.parametrize("release", releases, scope="module")
