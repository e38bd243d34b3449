"""Within 10 s, a command names what it waits for, and how a person can end the wait."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.commands.removal import removal_wait
from manager.state.keyed_changes import put
from shoal.model.changes import Update
from shoal.model.nodes.restarts import NodeRestart
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.test_stop_and_start import restart, scale, start, stop

ON_W1 = {"deploy": {"placement": {"constraints": ["node.hostname==w1"]}}}


async def said_within(shop: AppCluster, command, seconds: float = 10) -> str:
    """Return what a command that is still waiting has shown."""
    running = shop.start(command)
    await asyncio.sleep(seconds)
    assert not running.done()
    running.cancel()
    details = (event.progress.detail for event in shop.events if event.progress)
    return "\n".join((*details, shop.notices))


async def stop_shoal_on_w1(shop: AppCluster) -> None:
    (node,) = (node for node in shop.memory.nodes() if node.hostname == "w1")
    shop._live = lambda *_: asyncio.sleep(0)  # its agent reports nothing more
    now = shop.manager.clock.now()
    record = NodeRestart(id=NodeRestart.id_for(node.id), created_at=now, updated_at=now)
    await shop.manager.write(Update(replace(node, lost_since=now)), put(shop.memory, record))


@pytest.mark.parametrize(
    "command",
    [
        lambda shop: shop.deploy(project(web="slow:2")),
        lambda shop: scale(shop, web=2),
        restart,
    ],
)
def test_command_names_the_health_check(command) -> None:
    @simulated
    async def run(shop) -> None:
        await shop.deploy(project(web="slow"))
        assert "waiting for its health check" in await said_within(shop, command(shop))

    run()


@simulated
async def test_start_names_the_health_check(shop) -> None:
    await shop.deploy(project(web="slow"))
    await stop(shop)
    assert "waiting for its health check" in await said_within(shop, start(shop))


@pytest.mark.parametrize(
    ("before", "after", "words"),
    [
        ("web", {"monitor": "60s"}, "have run for 60 s (update_config.monitor)"),
        ("web", {"delay": "60s"}, "60 s after each task (update_config.delay)"),
        ("draining", {"order": "stop-first"}, "for a task on"),
    ],
)
def test_deploy_names_the_wait_of_its_update(before, after, words) -> None:
    @simulated
    async def run(shop) -> None:
        await shop.deploy(project(web=before))
        changed = project(web={"image": "web:2", "deploy": {"update_config": after}})
        assert words in await said_within(shop, shop.deploy(changed))

    run()


@simulated
async def test_deploy_names_the_removed_task_that_is_still_stopping(shop) -> None:
    await shop.deploy(project(web="web", old="draining"))
    command = shop.deploy(project(web="web"), remove_orphans=True)
    assert "for a task on" in await said_within(shop, command)


@simulated
async def test_wrong_port_gets_advice_as_soon_as_it_is_found(shop) -> None:
    said = await said_within(shop, shop.deploy(project(web="other-port")), 32)
    assert said.count("fails unless port 80 opens within 120 s") == 1
    assert "deploy a correction" in said


@simulated
async def test_silent_port_gets_advice(shop) -> None:
    said = await said_within(shop, shop.deploy(project(web="silent")), 16)
    assert "connection refused" in said
    assert said.count("deploy a correction") == 1


@pytest.mark.parametrize("name", ["stop", "deploy"])
def test_command_names_the_node_on_which_shoal_is_stopped(name) -> None:
    @simulated
    async def run(shop) -> None:
        await shop.deploy(project(web={"image": "web", **ON_W1}))
        await stop_shoal_on_w1(shop)
        command = (
            stop(shop)
            if name == "stop"
            else shop.deploy(project(web={"image": "web:2", **ON_W1}))
        )
        said = await said_within(shop, command)
        assert "node w1" in said
        assert said.count("`systemctl start shoal`") == 1

    run()


@simulated
async def test_removal_names_the_task_that_is_still_stopping(shop) -> None:
    await shop.deploy(project(web={"image": "draining", **ON_W1}))
    removal = shop.start(shop.remover.remove())
    await asyncio.sleep(7)
    assert (
        removal_wait(shop.memory, APP).reason
        == "web: waiting up to 15 s for a task on w1 to stop"
    )
    await removal
    assert removal_wait(shop.memory, APP).reason == ""
