"""Raising the store format stops managers that do not know the new format."""

import subprocess

import pytest

from manager.api.upgrade import rise
from manager.nodes.membership.upgrade.store_format import require_known_format
from manager.store import keys
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import STATE_FORMAT, Format
from tests.unit.manager.store.simulated_store import simulated_store
from tests.upgrade.versions import Version

pytestmark = pytest.mark.release

_READ = """import sys
from manager.store.memory import Entry, Memory
Memory().reset([Entry(sys.argv[1], sys.stdin.buffer.read(), 1)], 1)"""


@pytest.fixture
async def record() -> bytes:
    async with simulated_store() as store:
        await store.write_groups([rise(store.memory, Format(STATE_FORMAT, (3, 5)), {})])
        return (await store.kv.range(keys.FORMAT.encode())).kvs[0].value


def test_first_release_refuses_a_raised_format_with_a_clear_error(
    first: Version, record: bytes
) -> None:
    command = [str(first.python), "-I", "-c", _READ, keys.FORMAT]
    done = subprocess.run(command, input=record, capture_output=True, check=False)
    assert done.returncode == 1
    assert b"the format has risen: this manager needs Shoal" in done.stderr


async def test_this_version_stops_at_the_next_format() -> None:
    async with simulated_store() as store:
        await store.write_groups([rise(store.memory, Format(STATE_FORMAT, (3, 5)), {})])
        require_known_format(store.memory)
        await store.write_groups([rise(store.memory, Format(STATE_FORMAT + 1, (3, 5)), {})])
        with pytest.raises(FailedPrecondition, match="knows only format"):
            require_known_format(store.memory)
