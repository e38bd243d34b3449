"""Raising the store format stops managers that do not know the new format."""

import pytest

from manager.api.upgrade import rise
from manager.nodes.membership.upgrade.store_format import require_known_format
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import STATE_FORMAT, Format
from tests.unit.manager.store.simulated_store import simulated_store

pytestmark = pytest.mark.slow


async def test_this_version_stops_at_the_next_format() -> None:
    async with simulated_store() as store:
        await store.write_groups([rise(store.memory, Format(STATE_FORMAT, (3, 5)), {})])
        require_known_format(store.memory)
        await store.write_groups([rise(store.memory, Format(STATE_FORMAT + 1, (3, 5)), {})])
        with pytest.raises(FailedPrecondition, match="knows only format"):
            require_known_format(store.memory)
