"""A flood of new nodes or tasks shares wakes; anything less wakes the sessions at once."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from manager.dispatcher.collected_wakes import (
    MOST_SECONDS_PER_NODE,
    QUIET_SECONDS_PER_NODE,
    CollectedWakes,
)
from tests.builders import make_node, tables

pytestmark = pytest.mark.looptime

NODES = [f"n{number}" for number in range(500)]


def collected():
    wakes = Counter()
    sessions = SimpleNamespace(
        nodes=NODES, of=lambda node: SimpleNamespace(wake=lambda: wakes.update([node]))
    )
    return CollectedWakes(tables(*map(make_node, NODES)), sessions), wakes


async def test_single_joins_wake_all_sessions_at_once():
    waking, wakes = collected()
    for joins in (1, 2, 3):
        waking.add_peer(f"new{joins}")
        assert wakes == dict.fromkeys(NODES, joins)
        await asyncio.sleep(20)


async def test_steady_task_starts_do_not_wait():
    waking, wakes = collected()
    for starts in range(1, 2000):
        waking.add(["n1"])
        assert wakes == {"n1": starts}
        await asyncio.sleep(0.05)


async def test_flood_shares_one_wake_after_its_end():
    waking, wakes = collected()
    for number in range(20):
        waking.add_peer(f"new{number}")
        await asyncio.sleep(0.1)
    assert wakes == dict.fromkeys(NODES, 1)
    await asyncio.sleep(len(NODES) * QUIET_SECONDS_PER_NODE)
    assert wakes == dict.fromkeys(NODES, 2)


async def test_lasting_flood_waits_no_longer_than_the_limit():
    waking, wakes = collected()
    for number in range(round(10 * len(NODES) * MOST_SECONDS_PER_NODE) + 5):
        waking.add_peer(f"new{number}")
        await asyncio.sleep(0.1)
    assert wakes == dict.fromkeys(NODES, 2)


async def test_new_node_with_a_task_is_announced_at_once():
    waking, wakes = collected()
    waking.add_peer("first")
    waking.add_peer("second")
    waking.announce("first")
    assert wakes == dict.fromkeys(NODES, 1)
    waking.announce("second")
    assert wakes == dict.fromkeys(NODES, 2)
