"""A node that has missed an update migrates its own data when it returns."""

import asyncio

import pytest

from shoal.model.apps.first_starts import FirstStarts
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.placed_apps import volume
from tests.unit.manager.apps.policies.test_first_starts import (
    SLOW_START,
    checked,
    is_protected,
)
from tests.unit.manager.apps.rollout.test_degraded_updates import (
    everywhere,
    one,
    set_node,
    with_volumes,
)


def global_with_volume(image):
    return everywhere(image) | {"volumes": [volume("data")]}


@pytest.mark.parametrize("state", ["down", "drain", "pause"])
@pytest.mark.parametrize("web", [with_volumes, global_with_volume])
def test_migration_on_a_node_that_returns_is_not_killed(web, state):
    @checked
    async def run(shop):
        await shop.deploy(one(web("web")))
        await set_node(shop, state)
        migrates, shop.start_fault = shop.start_fault, lambda _: None
        assert (await shop.deploy(one(web("migrating")))).succeeded
        await asyncio.sleep(30)
        shop.start_fault = migrates
        await set_node(shop, "back")
        shop.start_fault = lambda _: None
        tasks = [task for task in shop.memory.tasks() if task.wanted]
        [late] = [task for task in tasks if is_protected(shop, task)]
        assert (late.status.err, shop.killed) == (SLOW_START, [])
        await shop.report(late, TaskStatus(state=TaskState.RUNNING))
        await asyncio.sleep(30)
        assert not shop.memory.all_keyed(FirstStarts)

    run()
