"""The size of a canary's candidate."""

import asyncio

from shoal.common.clock import monotonic
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.traffic import Side, Sides, Totals, Traffic
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.apps.canary_cluster import web, with_canaries
from tests.unit.manager.automation.autoscaling.test_autoscaler import (
    autoscaler,
    replicas,
    scale,
    scaled,
    shop,
)

ROUTED = {"x-shoal-domain": "shop.test:80"}


def sizes(canaries):
    assert canaries.canary().is_held
    tasks = canaries.memory.tasks_of_service(canaries.canary().candidate)
    return replicas(canaries.shop), sum(task.wanted for task in tasks)


class Requests:
    """80 requests a second, of which the new version gets `new`."""

    def __init__(self, new):
        self.new = new

    def read(self, watched):
        total = Totals(requests=10**6 + round(self.new * monotonic()))
        return Traffic(requests_per_second=80, sides=Sides(new=Side(reads=total)))


@with_canaries
async def test_candidate_grows_with_its_cpu_and_old_is_ready_for_the_abort(canaries):
    cluster = canaries.shop
    async with scaled(cluster, 0.5, shop(**ROUTED)) as load:
        await cluster.deploy(shop("new", **ROUTED), canary=CanaryOptions(share=10))
        load.candidate_cores = 1.5
        await asyncio.sleep(70)
        assert sizes(canaries) == (4, 3)
        await canaries.decide("abort")
        load.cores = 3.0
        await asyncio.sleep(30)
        assert (canaries.names(), replicas(cluster)) == ({"web"}, 6)


@with_canaries
async def test_candidate_has_tasks_for_its_share_or_its_own_requests(canaries):
    cluster, limits = canaries.shop, {"max": 8, "requests": 10}
    await cluster.deploy(shop("old", limits, **ROUTED))
    await cluster.deploy(shop("new", limits, **ROUTED), canary=CanaryOptions(share=25))
    for rate, expected in ((0, 2), (48, 5)):
        async with autoscaler(cluster, Requests(rate)):
            await asyncio.sleep(40)
            assert sizes(canaries) == (8, expected)
    assert (await canaries.decide("promote")).succeeded


@with_canaries
async def test_candidate_follows_a_scale_during_its_hold(canaries):
    cluster = canaries.shop
    async with autoscaler(cluster, Requests(0)):
        await cluster.deploy(project(web=web("old")))
        await cluster.deploy(project(web=web("new")), canary=CanaryOptions(share=50))
        for count in (6, 2, 0, 4):
            await scale(cluster, replicas={"web": count})
            assert sizes(canaries) == (count, count // 2)
        assert (await canaries.decide("promote")).succeeded
        assert (cluster.images()["web"], replicas(cluster)) == ("new", 4)
