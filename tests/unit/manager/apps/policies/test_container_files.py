"""Which commands leave a task the files of its slot."""

import asyncio

import pytest

from manager.state.app_policies.kept_files import file_source, passes_files
from manager.state.view import creation_order
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import project, simulated
from tests.unit.manager.apps.test_stop_and_start import start, stop, tasks

CRASHED = TaskStatus(
    state=TaskState.FAILED,
    err="task: non-zero exit (1)",
    container=ContainerStatus(container_id="c", exit_code=1, has_files=True),
)


@pytest.mark.parametrize("policy", [{"condition": "none"}, {"max_attempts": 1}])
@pytest.mark.parametrize("command", ["start", "deploy"])
def test_stop_keeps_the_files_of_a_service_that_has_given_up(command, policy):
    document = project(web={"image": "web", "deploy": {"restart_policy": policy}})

    async def crash_until_given_up(shop):
        for _ in range(1 + policy.get("max_attempts", 0)):
            [crashed] = shop.running("web")
            await shop.report(shop.memory.task(crashed), CRASHED)
            await asyncio.sleep(60)
        assert not shop.running("web")
        return crashed

    @simulated
    async def run(shop) -> None:
        await shop.deploy(document)
        await asyncio.sleep(60)
        crashed = await crash_until_given_up(shop)
        await stop(shop)
        await asyncio.sleep(60)
        assert not shop.running("web")

        verdict = await (start(shop) if command == "start" else shop.deploy(document))

        [running] = shop.running("web")
        slot = sorted(tasks(shop, "web"), key=creation_order)
        source = file_source(shop.memory, shop.memory.task(running), slot)
        assert (verdict.succeeded, source and source.id) == (True, crashed)
        await crash_until_given_up(shop)

    run()


@pytest.mark.parametrize("recreates", [False, True])
@pytest.mark.parametrize("memory", [1 << 28, 1 << 29])
def test_recreation_gives_no_files_whatever_else_changes(memory, recreates):
    def limited(size):
        resources = {"limits": {"memory": str(size)}}
        return project(web={"image": "web", "deploy": {"resources": resources}})

    @simulated
    async def run(shop) -> None:
        await shop.deploy(limited(1 << 28))
        [old] = tasks(shop, "web")
        await shop.deploy(limited(memory), force_recreate=recreates)
        assert passes_files(old, shop.service("web").spec) is not recreates

    run()
