"""A dropped server that is in the way goes only once its successor could be written."""

import asyncio

import pytest

from manager.ingress.handover import routes_in_effect
from shoal.model.api.apps.canaries import CanaryOptions
from tests.unit.manager.apps.canary_cluster import with_canaries
from tests.unit.manager.apps.rollout.test_change_order import REMOVING, names, visited
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders
from tests.unit.manager.apps.rollout.visited_app import app, frontend, volume

CRASH = {"image": "crash", "restart": "always"}
JOB = {"image": "job", "restart": "no"}
DONE = {"condition": "service_completed_successfully"}
HEALTHY = {"condition": "service_healthy"}


def port(number=8000):
    return {"ports": [{"target": 80, "published": str(number)}]}


def server(number=8000, image="web", **depends_on):
    return {"image": image, "depends_on": depends_on, **port(number)}


async def replace_with(shop, document, **options):
    async with asyncio.timeout(1000):
        return await shop.deploy(document, **REMOVING, **options)


@pytest.mark.parametrize(
    "edited",
    [
        app(site=frontend("b", **port()), b=CRASH),
        app(site=frontend(**port(), depends_on={"b": DONE}), b=JOB | {"image": "crash"}),
        app(
            site=frontend("c", **port(), depends_on={"b": DONE}),
            b=JOB | {"image": "crash"},
            c="c",
        ),
    ],
)
def test_server_and_its_backend_stay_when_a_dependency_of_the_taker_fails(edited):
    @with_canaries
    async def run(cluster):
        shop = cluster.shop
        visitors = await visited(shop, app(web=frontend(**port()), api="api"))
        assert not (await replace_with(shop, edited)).succeeded
        assert names(shop) >= {"web", "api"}
        assert "site" not in names(shop)
        assert not visitors.failures
        assert "service web is not in the new version, but keeps running" in shop.notices
        assert "the deploy of b has not succeeded" in shop.notices
        assert (await replace_with(shop, app(site=frontend("b", **port()), b="b"))).succeeded
        assert names(shop) == {"site", "b"}

    run()


@with_canaries
async def test_server_answers_under_new_leaders_until_a_slow_dependency_is_ready(cluster):
    shop = cluster.shop
    visitors = await visited(shop, app(web=frontend(**port()), api="api"))
    cluster.resign()
    async with changing_leaders(shop, 3):
        edited = app(site=frontend("b", **port()), b="slow", other=server(9000))
        deploy = shop.start(replace_with(shop, edited))
        await asyncio.sleep(20)
        assert names(shop) == {"web", "api", "b", "other"}
        assert not visitors.failures
        assert (await deploy).succeeded
    assert names(shop) == {"site", "b", "other"}


@with_canaries
async def test_server_keeps_its_way_to_a_backend_that_moves_for_the_taker(cluster):
    shop, two = cluster.shop, {"networks": ["two"]}
    visitors = await visited(shop, app(web=frontend(**port()), api="api"))
    site = frontend(**port(), **two, depends_on={"b": HEALTHY})
    edited = app(site=site, api={"image": "api", **two}, b=CRASH | two)
    assert not (await replace_with(shop, edited)).succeeded
    await asyncio.sleep(30)
    assert "web" in names(shop)
    assert not visitors.failures


@pytest.mark.parametrize("works", [True, False])
def test_server_waits_only_for_what_a_migration_on_its_volume_waits_for(works):
    @with_canaries
    async def run(cluster):
        shop, data = cluster.shop, {"volumes": volume()}
        await shop.deploy(app(web=server() | data))
        edited = app(
            site=server(seed=DONE) | data,
            seed=JOB | {"depends_on": {"migrate": DONE}},
            migrate=JOB | data | {"depends_on": {"b": HEALTHY}},
            b="slow" if works else CRASH | {"image": "hung"},
        )
        assert (await replace_with(shop, edited, timeout=100)).succeeded is works
        assert names(shop) == (set(edited["services"]) if works else {"web", "b"})

    run()


@with_canaries
async def test_server_waits_for_a_dependency_that_replaces_another_server(cluster):
    shop = cluster.shop
    await shop.deploy(app(web=server(), api=server(9000)))
    edited = app(site=server(b=HEALTHY), b=server(9000, "hung"))
    assert not (await replace_with(shop, edited, timeout=30)).succeeded
    assert names(shop) == {"web", "api"}  # api has returned in the place of b


@with_canaries
async def test_servers_whose_takers_depend_on_each_other_crosswise_are_removed(cluster):
    shop = cluster.shop

    def both(first, second):
        return {"image": "web", "ports": port(first)["ports"] + port(second)["ports"]}

    await shop.deploy(app(one=both(8000, 8001), two=both(9000, 9001)))
    edited = app(
        a=server(8000, d=HEALTHY), b=server(8001), c=server(9000, b=HEALTHY), d=server(9001)
    )
    assert (await replace_with(shop, edited)).succeeded
    assert names(shop) == set("abcd")


@with_canaries
async def test_hold_that_needs_a_moved_volume_does_not_wait_for_deferred_steps(cluster):
    shop, data = cluster.shop, {"volumes": volume()}
    await shop.deploy(app(web=frontend("db"), db=server() | data, worker="old"))
    edited = app(
        web=frontend("pg", "web:2", depends_on={"pg": HEALTHY}),
        pg={"image": "pg", **data},
        admin=server(worker=HEALTHY),
        worker={"image": "new", "volumes": volume("other")},
    )
    assert (await replace_with(shop, edited, canary=CanaryOptions(preview=True))).is_held
    assert (await cluster.decide("promote")).succeeded
    assert names(shop) == set(edited["services"])


@with_canaries
async def test_removed_server_returns_when_its_successor_fails(cluster):
    shop, api = cluster.shop, {"api": "api"}
    await shop.deploy(app(web=frontend(**port()), **api))
    broken = app(site=frontend(image="crash", restart="always", **port()), **api)
    verdict = await replace_with(shop, broken)
    assert [failure.service for failure in verdict.failures] == ["site"]
    assert "site takes over its published port 8000/tcp" in shop.notices
    assert "service web is not in the new version, but is created again" in shop.notices
    assert names(shop) == {"web", "api"}
    assert shop.running("web")
    assert routes_in_effect(shop.memory, [shop.service("web")], "shop")["shop_web"].routers
    assert (await replace_with(shop, app(site=frontend(**port()), **api))).succeeded
    assert names(shop) == {"site", "api"}


@with_canaries
async def test_removed_server_does_not_return_to_data_that_its_successor_had(cluster):
    shop = cluster.shop
    await shop.deploy(app(web=server() | {"volumes": volume()}))
    broken = app(site=server(image="crash") | {"volumes": volume(), "restart": "always"})
    assert not (await replace_with(shop, broken)).succeeded
    assert names(shop) == {"site"}
