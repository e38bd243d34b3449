"""The kinds of hosts that people have. Each file is a part of `scripts/test --extended`."""

import pytest

from tests.hosts.shop import Shop
from tests.machine.conftest import package

__all__ = ["package"]


@pytest.fixture(scope="module")
def shop(laptop, system, tmp_path_factory) -> Shop:
    return Shop(laptop, system, tmp_path_factory.mktemp("projects"))
