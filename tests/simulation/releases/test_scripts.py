"""Releases and autoscaling in the simulated cluster. Times are virtual."""

import asyncio

import pytest

from shoal.model.canary.records import CanaryPhase
from shoal.model.rollouts import AppRollout
from tests.simulation.releases.scripts import canary_of, play, reaches, replace_leader, running
from tests.simulation.releases.seen import HELD
from tests.simulation.releases.users import HOLD, NO_CANARY
from tests.simulation.releases.visitors import BAD
from tests.simulation.scripted import until


def statuses_of_gets(world, developer):
    counted = world.visitors.statuses
    return {
        status for domain, is_read, status in counted if is_read and domain == developer.domain
    }


def test_bad_version_is_rolled_back_by_a_new_leader_without_a_client():
    async def script(world):
        shop = world.developers["shop"]
        await shop.deploy()
        before = running(world, "shop_web"), running(world, "shop_worker")
        world.visitors.statuses.clear()
        for options in ({}, {"options": HOLD}):
            await shop.deploy(BAD, patience=3, **options)
            await reaches(world, "shop_web", CanaryPhase.SERVING)
            await replace_leader(world)
            await reaches(world, "shop_web", CanaryPhase.ROLLED_BACK)
            assert canary_of(world, "shop_web").result.is_judged
        assert (running(world, "shop_web"), running(world, "shop_worker")) == before
        assert statuses_of_gets(world, shop) == {200}

    play(script)


def test_deploy_is_finished_although_the_leader_dies_in_every_phase():
    async def script(world):
        shop, view = world.developers["shop"], world.truth.view
        await shop.deploy()
        world.visitors.statuses.clear()
        await shop.deploy("slow", patience=0.1)
        for phase in (CanaryPhase.STARTING, CanaryPhase.SERVING, CanaryPhase.PROMOTING):
            await reaches(world, "shop_web", phase)
            await replace_leader(world)
        await until(lambda: view.keyed(AppRollout, "shop").result)
        assert view.keyed(AppRollout, "shop").result.succeeded
        assert list(running(world, "shop_web").values()) == [shop.image] * 2
        assert list(running(world, "shop_worker").values()) == [shop.image]
        assert statuses_of_gets(world, shop) == {200}

    play(script)


def test_fix_for_a_failing_version_does_not_wait_for_the_whole_canary():
    async def script(world):
        shop = world.developers["shop"]
        shop.seconds, shop.rate = 300, 50
        await shop.deploy(BAD, NO_CANARY)
        verdict = await shop.deploy(patience=40)
        assert verdict is not None
        assert verdict.succeeded
        assert "failed on the old version" in canary_of(world, "shop_web").result.message

    play(script)


@pytest.mark.slow
def test_aborted_version_can_be_deployed_again():
    async def script(world):
        shop = world.developers["shop"]
        await shop.deploy()
        assert (await shop.deploy(options=HOLD)).is_held
        assert not (await shop.decide(promotes=False)).succeeded
        assert (await shop.deploy_again(HOLD)).is_held
        assert (await shop.decide(promotes=True)).succeeded
        assert set(running(world, "shop_web").values()) == {shop.image}

    play(script)


def test_replicas_follow_the_load_to_zero_and_back_across_leaders():
    async def script(world):
        blog = world.developers["blog"]
        blog.rate = 10
        await blog.deploy()
        await asyncio.sleep(10)
        blog.rate = 30
        async with asyncio.timeout(30):
            await until(lambda: len(running(world, "blog_web")) == 3)
        changes = world.scaling.changes
        await replace_leader(world)
        await asyncio.sleep(15)
        assert (world.scaling.changes, len(running(world, "blog_web"))) == (changes, 3)
        blog.rate = 0
        async with asyncio.timeout(15):
            await until(lambda: not running(world, "blog_web"))
        await replace_leader(world)
        world.visitors.statuses.clear()
        blog.rate = 10
        await asyncio.sleep(3)
        assert statuses_of_gets(world, blog) == {HELD, 200}

    play(script)
