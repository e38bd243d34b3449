"""Each planted fault must make a check fail."""

import asyncio

import pytest

from manager.apps.rollout.canary import standing
from manager.apps.rollout.controller import Rollouts
from manager.automation.autoscaling.policy import Policy, Scaling
from shoal.model.changes import NOTHING
from tests.simulation.planted_faults import planted
from tests.simulation.releases.scripts import play, replace_leader
from tests.simulation.releases.users import HOLD, NO_CANARY


@pytest.fixture(autouse=True)
def _give_up_sooner(monkeypatch):
    monkeypatch.setattr("tests.simulation.world.REST_SECONDS", 10.0)
    monkeypatch.setattr("tests.simulation.releases.world.STEADY_SECONDS", 2.0)


async def supersede_a_hold(world):
    shop = world.developers["shop"]
    await shop.deploy()
    await shop.deploy(options=HOLD, patience=5)
    await shop.deploy(options=NO_CANARY, patience=15)


def test_candidate_that_is_left_behind_is_detected():
    with pytest.raises(AssertionError, match=r"no rest: candidate shop_web-canary-\w+ is left"):
        play(supersede_a_hold, table=planted("canaries", lambda *_: NOTHING))


def test_update_before_the_canary_has_passed_is_detected(monkeypatch):
    monkeypatch.setattr(standing, "_standing", lambda *_: standing.CanaryStanding())
    with pytest.raises(AssertionError, match="whose canary has not passed"):
        play(supersede_a_hold)


def test_rollout_that_a_new_leader_ignores_is_detected(monkeypatch):
    async def script(world):
        await world.developers["shop"].deploy(patience=0.1)
        monkeypatch.setattr(Rollouts, "_drive", lambda *_: asyncio.Event().wait())
        await replace_leader(world)

    with pytest.raises(AssertionError, match="the rollout of shop has not ended"):
        play(script)


def test_flapping_replicas_are_detected(monkeypatch):
    def flap(_policy, replicas, _room):
        return Scaling(3 if replicas == 4 else 4, "for no reason")

    async def script(world):
        await world.developers["blog"].deploy()
        await asyncio.sleep(1)
        monkeypatch.setattr(Policy, "decide", flap)

    with pytest.raises(AssertionError, match=r"no rest|under steady load"):
        play(script)
