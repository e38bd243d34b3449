"""Each failure of a source is one problem, for those who may see it."""

import asyncio

import pytest

from shoal.model.git.jobs import Failed
from shoal.model.ingress.api import IngressSpec
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.doubles.git_jobs import person
from tests.unit.manager.apps.canary_cluster import web
from tests.unit.manager.automation.git.git_cluster import (
    UNREACHED,
    GitCluster,
    deployed,
    with_git,
)


@pytest.mark.slow
@with_git
async def test_failed_commit_is_one_problem_and_waits_for_sync(cluster: GitCluster) -> None:
    await deployed(cluster, Refresh="@hourly")
    commit = cluster.push("crash")
    assert (await cluster.result()).state == "failed"
    (problem,) = await cluster.problems()
    assert (problem.id, problem.logs[0]) == (
        f"git/shop/{commit[:12]}",
        f"Building {commit[:7]}",
    )
    assert [a.command for a in problem.actions] == [
        "shoal git sync shop",
        "shoal git logs shop",
    ]
    assert not (await cluster.problems(person("vera", "viewer")))[0].logs
    assert not await cluster.problems(person("bob", "deployer", "blog"))
    await asyncio.sleep(7200)
    assert len(cluster.git.deploys) == 2
    assert (await cluster.sync()).head.state == "deploying"
    assert (await cluster.result()).state == "failed"
    cluster.push("v2")
    assert (await cluster.result()).state == "deployed"
    assert not await cluster.problems()


@with_git
async def test_app_without_services_has_a_problem_for_its_users(cluster: GitCluster) -> None:
    cluster.git.build_failure = Failed(message="there is no compose.yaml")
    await cluster.add()
    await asyncio.sleep(30)
    (problem,) = await cluster.problems(person("sam", "deployer", "shop"))
    assert problem.logs[-1] == "there is no compose.yaml"


@with_git
async def test_failed_polls_are_a_problem_after_ten_minutes(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.git.failure = UNREACHED
    await asyncio.sleep(500)
    assert (await cluster.status()).error == UNREACHED.message
    assert not await cluster.problems()
    cluster.elect()
    await asyncio.sleep(200)
    assert [problem.id for problem in await cluster.problems()] == ["git/shop/source"]
    cluster.git.failure = None
    assert not (await cluster.sync()).error
    assert not await cluster.problems()


@pytest.mark.slow
@with_git
async def test_failing_polls_slow_down_but_never_stop(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.git.failure = UNREACHED
    await asyncio.sleep(1200)
    before = len(cluster.git.jobs)
    await asyncio.sleep(900)
    assert len(cluster.git.jobs) - before == 3
    cluster.git.failure = None
    await asyncio.sleep(300)
    assert not await cluster.problems()


@with_git
async def test_deleted_branch_is_a_problem_and_removes_nothing(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.push("v2", "other")
    del cluster.git.heads["main"]
    await asyncio.sleep(70)
    assert "no branch main, only other" in (await cluster.problems())[0].reason
    assert cluster.shop.images() == {"web": "v1"}


@with_git
async def test_rolled_back_canary_makes_one_problem_at_any_time(cluster: GitCluster) -> None:
    await cluster.manager.operations.ingress.turn_on(IngressSpec())
    visitors = cluster.group.create_task(cluster.canaries.visit())
    cluster.push(web("v1"))
    await deployed(cluster)
    commit, seen = cluster.push(web("bad")), set()
    for _ in range(200):
        await asyncio.sleep(1)
        seen |= {problem.id for problem in await cluster.problems()}
    visitors.cancel()
    assert seen == {f"git/shop/{commit[:12]}"}
    assert "canary of shop_web was rolled back" in (await cluster.problems())[0].reason


@with_git
async def test_later_outage_is_not_blamed_on_a_rolled_back_commit(cluster: GitCluster) -> None:
    await deployed(cluster)
    cluster.push("crash")
    await cluster.result()
    cluster.shop.start_fault = lambda _: TaskStatus(state=TaskState.FAILED, err="oh")
    for task in map(cluster.memory.task, cluster.shop.running("web")):
        await cluster.shop.report(task, cluster.shop.start_fault(task))
    await asyncio.sleep(60)
    assert [p.id.partition("/")[0] for p in await cluster.problems()] == ["service", "git"]
