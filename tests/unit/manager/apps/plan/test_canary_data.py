"""Each command that ends a canary asks about the files in its containers."""

import pytest

from shoal.model.canary.records import CanaryPhase
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.found_data import DataOnNodes
from tests.unit.manager.apps.plan.test_consent import owner_of
from tests.unit.manager.apps.rollout.test_held_rollouts import PREVIEW

NAMED = "this canary has the uploads in /app/uploads"
IGNORING = {"replicas": 2, "labels": {"shoal.volumes.ignore": "/app/uploads"}}


async def hold_with_uploads(cluster: CanaryCluster, **keys) -> None:
    await cluster.shop.deploy(project(web=web("old"), other="other"))
    await cluster.shop.deploy(project(web=web("new", **keys), other="other"), canary=PREVIEW)
    DataOnNodes(cluster.shop, has_data=True).only_in = cluster.canary().candidate


@with_canaries
async def test_commands_that_end_a_canary_with_uploads_stop(cluster: CanaryCluster) -> None:
    await hold_with_uploads(cluster)
    (task, *_) = cluster.memory.tasks_of_service(cluster.canary().candidate)
    async with owner_of(cluster.shop) as owner:
        owner.write(project(web=web("newer"), other="other"))
        for line in (
            *("promote shop", "abort shop", "deploy", "rollback shop", "scale shop/web=1"),
            *("app restart shop/web", "app stop shop/other", "rm shop"),
            f"node drain {cluster.memory.node(task.node_id).name}",
        ):
            done = await owner.shoal(line)
            assert (done.status, NAMED in done.output) == (1, True), (line, done.output)
            assert cluster.canary().phase is CanaryPhase.SERVING, line
        await owner.post("apps/shop/promote", {"Confirmed": ["outside-volumes"]})
    assert cluster.shop.images()["web"] == "new"


@with_canaries
async def test_commands_that_keep_the_canary_do_not_ask(cluster: CanaryCluster) -> None:
    await hold_with_uploads(cluster)
    candidate = cluster.canary().candidate
    same = {"Document": project(web=web("new"), other="other"), "Canary": PREVIEW}
    async with owner_of(cluster.shop) as owner:
        for path, body in (
            ("deploy", same),
            ("scale", {"Replicas": {"web": 3}}),
            ("restart", {"Services": ["other"]}),
        ):
            answer = await owner.post(f"apps/shop/{path}", body)
            assert '"Succeeded":true' in answer, (path, answer)
    assert (cluster.canary().candidate, cluster.canary().is_held) == (candidate, True)


@pytest.mark.parametrize("verb", ["promote", "abort"])
def test_label_gives_up_the_files_of_a_canary(verb: str) -> None:
    @with_canaries
    async def check(cluster: CanaryCluster) -> None:
        await hold_with_uploads(cluster, deploy=IGNORING)
        async with owner_of(cluster.shop) as owner:
            await owner.post(f"apps/shop/{verb}", {})
        assert cluster.canary().has_ended

    check()
