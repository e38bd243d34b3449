"""Checks with a failing registry or store."""

import asyncio

import pytest

from manager.agents.tag_lookups import TagQueries
from manager.automation.outdated_images.lookups import AT_ONCE, CHECK_SECONDS, Lookup, look_up
from shoal.model.api.routes.shoal_routes import OUTDATED_CHECK
from shoal.model.errors import ResourceExhausted
from tests.unit.manager.api.manager_api import ME, manager_api
from tests.unit.manager.automation.outdated_images.test_daily_check import (
    RUNNING,
    SECOND,
    Agent,
    service_of,
)


async def test_registry_that_is_down_is_not_asked_for_every_image():
    agent, wanted = Agent(""), [Lookup(f"r.test/a{n}:1@{RUNNING}", "") for n in range(30)]
    found = await look_up(TagQueries(agent, ME), wanted, fresh=False)
    assert all(found[lookup].error for lookup in wanted)
    assert agent.requests == AT_ONCE


@pytest.mark.parametrize(
    ("image", "error"), [(f"r.test/a:1@{RUNNING}", "incomplete"), ("r.test/a", "no pinned")]
)
async def test_answer_without_evidence_is_unknown(image, error):
    found = await look_up(TagQueries(Agent(RUNNING), ME), [Lookup(image, "")], fresh=False)
    assert error in found[image, ""].error


@pytest.mark.looptime
async def test_slow_registry_gives_partial_results_in_time():
    async def slow(*request):
        await asyncio.sleep(19)
        return await Agent(RUNNING)(*request)

    wanted = [Lookup(f"r.test/a{n}:main@{RUNNING}", "") for n in range(60)]
    async with asyncio.timeout(CHECK_SECONDS + 1):
        found = await look_up(TagQueries(slow, ME), wanted, fresh=False)
    assert not found[wanted[0]].error
    assert "too slow" in found[wanted[-1]].error


async def test_results_are_returned_if_the_store_refuses_them(tmp_path):
    async def refuse(_changes):
        raise ResourceExhausted("there is no room")

    async with manager_api(tmp_path) as (manager, client):
        manager.outside.ask_agent = Agent(SECOND)
        await manager.create(service_of(0))
        manager.checks.observers.append(refuse)
        _, report = await client.ask("POST", OUTDATED_CHECK.path(), {})
    assert report["Images"][0]["State"] == "outdated"
    assert "no room" in report["Warning"]
