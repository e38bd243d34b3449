"""Only the services that need a dropped server's place wait for its removal."""

import asyncio

import pytest

from tests.unit.manager.apps.app_cluster import after, simulated
from tests.unit.manager.apps.rollout.test_change_order import REMOVING, names
from tests.unit.manager.apps.rollout.visited_app import app

PORT = {"ports": [{"target": 80, "published": "8000"}]}


@pytest.mark.parametrize("helper", [{}, {"network_mode": "service:api"}])
def test_new_service_starts_while_a_server_waits_for_a_backend_that_may_need_it(helper):
    @simulated
    async def run(shop):
        await shop.deploy(app(web={"image": "web", **PORT}))
        site = after("web", "api") | PORT
        edited = app(site=site, api="slow", helper={"image": "helper", **helper})
        deploy = shop.start(shop.deploy(edited, **REMOVING))
        await asyncio.sleep(20)
        assert names(shop) == {"web", "api", "helper"}
        assert (await deploy).succeeded
        assert names(shop) == {"site", "api", "helper"}

    run()


@simulated
async def test_new_client_of_a_name_waits_until_the_old_server_with_that_name_is_gone(shop):
    await shop.deploy(app(db={"image": "db", **PORT}))
    successor = after("db", "init") | {"networks": {"default": {"aliases": ["db"]}}}
    worker = {"image": "worker", "environment": {"DATABASE_URL": "postgres://db/shop"}}
    deploy = shop.start(shop.deploy(app(pg=successor, init="slow", worker=worker), **REMOVING))
    await asyncio.sleep(20)
    assert names(shop) == {"db", "init"}
    assert (await deploy).succeeded
    assert names(shop) == {"pg", "init", "worker"}
