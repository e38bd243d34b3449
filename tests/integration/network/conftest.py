"""Fixtures for module-scoped hosts and their networks, with a check for leftovers."""

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.integration.network.lab import (
    SUBNETS,
    Networks,
    connected_networks,
    hosts,
    leftovers,
)


@pytest.fixture(scope="module")
def lab() -> Iterator[None]:
    with hosts():
        yield


@pytest.fixture
async def networks(lab: None) -> AsyncIterator[Networks]:
    async with connected_networks() as made:
        yield made
    for host in SUBNETS:
        assert leftovers(host) == ""
