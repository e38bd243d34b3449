"""Which dependencies can keep a rollback from a service."""

from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated
from tests.unit.manager.apps.rollout.test_node_faults import CRASH, image


@simulated
async def test_failing_dependency_that_stays_does_not_block_a_rollback(shop: AppCluster):
    for web in ("web:1", "web:2"):
        await shop.deploy(project(db="db", web=after(web, "db")))
    shop.start_fault = lambda task: CRASH if image(task) == "db" else None
    await shop.report(shop.memory.task(*shop.running("db")), CRASH)
    verdict = await shop.rollback()
    assert [failure.service for failure in verdict.failures] == ["db"]
    assert shop.images()["web"] == "web:1"


@simulated
async def test_dependency_that_cannot_go_back_keeps_its_dependents(shop: AppCluster):
    for db, web in (("old", "web:1"), ("new", "web:2")):
        await shop.deploy(project(db=db, web=after(web, "db")))
    shop.start_fault = lambda task: CRASH if image(task) == "old" else None
    assert not (await shop.rollback()).succeeded
    assert shop.images() == {"db": "new", "web": "web:2"}
