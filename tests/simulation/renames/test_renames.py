"""A volume has one writer through renames, closed clients, rollbacks and changes of leader."""

import asyncio
from datetime import timedelta

import pytest

from manager.orchestration.restarts import task_reaper
from shoal.model.volumes.locations import VolumeClaim
from tests.simulation.faults import unplug
from tests.simulation.releases.scripts import THREE_MANAGERS, replace_leader
from tests.simulation.releases.users import NO_CANARY
from tests.simulation.renames.world import APP, simulate


@pytest.mark.slow
@pytest.mark.seeds(2, full=4, fresh=40)
def test_volume_has_one_writer_under_random_faults(seed):
    history = simulate(seed)
    assert not history.violations, history.report()


async def rename_and_roll_back(world):
    user = world.developers[APP]
    await user.deploy(options=NO_CANARY)
    user.owner = "db"
    await user.deploy(options=NO_CANARY, patience=0.5)
    await user.deploy(options=NO_CANARY, patience=0.1)
    await replace_leader(world)
    assert (await user.deploy(options=NO_CANARY)).succeeded
    await user.rollback(patience=0.5)
    assert (await user.deploy(options=NO_CANARY)).succeeded


async def hand_over_with_a_failing_image(world):
    user = world.developers[APP]
    user.others = ["db"]
    await user.deploy(options=NO_CANARY)
    user.owner, user.others = "db", ["web"]
    await user.deploy("crash", NO_CANARY, patience=0.5)
    user.images = {"db": "good:2"}
    await user.deploy_again(NO_CANARY)
    await asyncio.sleep(60)
    user.images = {}


@pytest.mark.parametrize(
    "script",
    [
        rename_and_roll_back,
        pytest.param(hand_over_with_a_failing_image, marks=pytest.mark.slow),
    ],
)
def test_volume_has_one_writer(script):
    history = simulate(THREE_MANAGERS, script=script)
    assert not history.violations, history.report()


@pytest.mark.slow
def test_node_that_returns_after_a_day_stops_its_orphan_first(monkeypatch):
    monkeypatch.setattr(task_reaper, "ORPHANED_AFTER", timedelta(seconds=10))

    async def script(world):
        await world.developers[APP].deploy(options=NO_CANARY)
        [claim] = world.truth.view.all_keyed(VolumeClaim)
        await unplug(world, claim.node_id, 60)
        await asyncio.sleep(30)
        assert any("ORPHANED" in line for line in world.trace)

    history = simulate(THREE_MANAGERS, script=script)
    assert not history.violations, history.report()


def test_scheduler_that_ignores_former_writers_is_detected(monkeypatch):
    monkeypatch.setattr("manager.state.writer_handover._given_up", lambda *_: [])
    history = simulate(THREE_MANAGERS, script=rename_and_roll_back)
    assert "write to one volume" in history.violations[0]
