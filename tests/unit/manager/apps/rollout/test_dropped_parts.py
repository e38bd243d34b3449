"""What a version drops misleads no client, and delays only the services that it concerns."""

import asyncio

import pytest

from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from shoal.model.api.apps.canaries import CanaryOptions
from tests.unit.manager.apps.canary_cluster import with_canaries
from tests.unit.manager.apps.plan.test_downtime import filling_a_node
from tests.unit.manager.apps.rollout.test_change_order import (
    REMOVING,
    names,
    report_ports,
    visited,
)
from tests.unit.manager.apps.rollout.visited_app import announced, app, frontend, volume


@with_canaries
async def test_alias_that_another_service_takes_over_is_not_kept(cluster):
    def version(image, holder):
        def database(name):
            networks = {"default": {"aliases": ["db"] * (name == holder)}}
            return {"image": name, "volumes": volume(name), "networks": networks}

        return app(web=frontend("db", image), old=database("old"), new=database("new"))

    shop = cluster.shop
    await shop.deploy(version("web", "old"))
    deploy = shop.start(shop.deploy(version("slow", "new")))
    await asyncio.sleep(20)
    (attachment,) = shop.service("web").spec.task_template.networks
    listed = NetworkAssignments().of(shop.memory, attachment.target).services.values()
    assert [service.name for service in listed if "db" in service.aliases] == ["shop_new"]
    assert (await deploy).succeeded


@with_canaries
async def test_update_waits_for_the_room_of_a_dropped_worker(cluster):
    shop = cluster.shop
    web = filling_a_node(shop)
    reserved = web["deploy"]["resources"]["reservations"]
    reserved["memory"] = str(int(reserved["memory"]) * 6 // 10)  # two fit, but not three
    worker = {"image": "draining", "deploy": web["deploy"]}
    visitors = await visited(shop, app(web=web, worker=worker))
    deploy = shop.start(shop.deploy(app(web=web | {"image": "web:2"}), **REMOVING))
    await asyncio.sleep(10)
    assert shop.images()["web"] == "web:1"
    assert (await deploy).succeeded
    assert not announced(shop)
    assert not visitors.failures


@pytest.mark.parametrize("listens", [False, True])
def test_frontend_waits_for_an_unnamed_successor_only_of_a_server(listens):
    @with_canaries
    async def run(cluster):
        shop = cluster.shop
        await shop.deploy(app(web=frontend(), api="api", old="old"))
        await report_ports(shop, "old", [25] if listens else [])
        new = {"image": "crash", "restart": "always"}
        edited = app(web=frontend(image="web:2"), api="api", new=new)
        assert not (await shop.deploy(edited, **REMOVING)).succeeded
        assert shop.images()["web"] == ("web" if listens else "web:2")
        assert ("old" in names(shop)) is listens

    run()


@with_canaries
async def test_frontend_waits_for_a_moving_backend_that_names_it_too(cluster):
    def version(network):
        api = {"image": "slow", "environment": {"NEEDS": "http://web/"}, "networks": [network]}
        return app(web=frontend(networks=[network]), api=api)

    shop = cluster.shop
    visitors = await visited(shop, version("one"))
    assert (await shop.deploy(version("two"))).succeeded
    assert not visitors.failures
    visitors.assert_nothing_is_left()


@with_canaries
async def test_dropped_backend_stays_until_a_dropped_worker_has_stopped(cluster):
    shop = cluster.shop
    worker = {"image": "draining", "environment": {"NEEDS": "http://queue/"}}
    visitors = await visited(shop, app(web=frontend(), api="api", worker=worker, queue="queue"))
    assert (await shop.deploy(app(web=frontend(), api="api"), **REMOVING)).succeeded
    assert not visitors.failures
    assert names(shop) == {"web", "api"}


@pytest.mark.parametrize("removes", [False, True])
def test_name_leads_to_the_successor_before_the_dropped_service_goes(removes):
    """Otherwise a client could get a virtual IP that is gone when it connects."""

    @with_canaries
    async def run(cluster):
        shop, assignments = cluster.shop, NetworkAssignments()
        await shop.deploy(app(web=frontend(), api="api"))
        shop.memory.listen(lambda events: [assignments.note(e, shop.memory) for e in events])
        (attachment,) = shop.service("web").spec.task_template.networks

        def leaving():
            listed = assignments.of(shop.memory, attachment.target).services.values()
            return [service.name for service in listed if service.is_leaving]

        assert not leaving()
        core = {"image": "slow", "networks": {"default": {"aliases": ["api"]}}}
        deploy = shop.start(shop.deploy(app(web=frontend(), core=core), remove_orphans=removes))
        await asyncio.sleep(10)
        assert leaving() == ["shop_api"]
        assert (await deploy).succeeded
        assert leaving() == ([] if removes else ["shop_api"])
        assert (await shop.rollback()).succeeded
        assert not leaving()

    run()


@with_canaries
async def test_network_stays_for_an_old_task_whose_service_has_joined_the_new_one(cluster):
    def moved(image):
        web = frontend(image=image, networks=["default", "back"])
        return app(web=web, api={"image": "api", "networks": ["back"]})

    shop = cluster.shop
    visitors = await visited(shop, app(web=frontend(), api="api"))
    first = shop.start(shop.deploy(moved("hung"), canary=CanaryOptions(skip=True)))
    await asyncio.sleep(20)
    assert (await shop.deploy(moved("slow"), canary=CanaryOptions(skip=True))).succeeded
    await first
    assert not visitors.failures
    visitors.assert_nothing_is_left()
