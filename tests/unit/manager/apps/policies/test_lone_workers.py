"""A service's only replica that has no clients never runs twice."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.model.apps.listening_ports import PortUse
from shoal.model.changes import Update
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.polling import until
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.policies.test_first_starts import timed
from tests.unit.manager.apps.port_watching import WatchedPorts, watching_ports

START_FIRST = {"order": "start-first"}


def beat(image: str, **keys):
    return project(beat={"image": image, "restart": "unless-stopped", **keys})


@pytest.mark.parametrize("keys", [{}, {"healthcheck": {"test": ["CMD", "true"]}}])
def test_update_and_rollback_stop_the_old_task_first_and_announce_nothing(keys) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        shop = ports.shop
        await shop.deploy(beat("one", **keys))
        verdict, seconds = await timed(shop, shop.deploy(beat("two", **keys)))
        assert (verdict.succeeded, shop.notices, seconds < 9) == (True, "", True)
        assert (await shop.rollback()).succeeded
        assert (len(ports.runs("beat")), ports.most_at_once["beat"]) == (3, 1)
        assert (await shop.deploy(beat("one", **keys))).summary.startswith("No changes")

    run()


@watching_ports
async def test_crashing_release_is_rolled_back_without_a_second_task(ports) -> None:
    await ports.shop.deploy(beat("one"))
    (failure,) = (await ports.shop.deploy(beat("crash"))).failures
    assert (failure.rolled_back, ports.shop.images()["beat"]) == (True, "one")
    assert "stop-first" not in failure.outcome
    assert (len(ports.shop.running("beat")), ports.most_at_once["beat"]) == (1, 1)


async def drain(ports: WatchedPorts) -> None:
    node = ports.shop.memory.node(ports.runs("beat")[0].node_id)
    drained = replace(node, spec=replace(node.spec, availability="drain"))
    await ports.shop.manager.write(Update(drained))
    await asyncio.sleep(20)


async def update(ports: WatchedPorts) -> None:
    assert (await ports.shop.deploy(beat("two"))).succeeded


@watching_ports
async def test_drain_stops_the_old_task_first(ports) -> None:
    await ports.shop.deploy(beat("one"))
    await drain(ports)
    assert (len(ports.runs("beat")), ports.most_at_once["beat"]) == (2, 1)


@pytest.mark.parametrize(
    "keys",
    [
        {"deploy": {"update_config": START_FIRST}},
        {"deploy": {"update_config": START_FIRST, "rollback_config": START_FIRST}},
        {"x-shoal-overlap": True},
        {"ports": [{"target": 80, "published": "80"}]},
    ],
    ids=["order", "both-orders", "overlap", "published"],
)
def test_written_order_and_published_port_keep_start_first(keys) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        for image in ("one", "two"):
            await ports.shop.deploy(beat(image, **keys))
        assert ports.most_at_once["beat"] == 2
        assert (await ports.shop.deploy(beat("two", **keys))).summary.startswith("No changes")

    run()


@pytest.mark.parametrize(("opens_after", "pause"), [(0, 0), (3, 0), (100, 130), (900, 1100)])
def test_server_starts_first_if_its_node_cannot_tell_its_clients(opens_after, pause) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        ports.opens_after["beat"] = opens_after
        await ports.shop.deploy(beat("one"))
        await asyncio.sleep(pause)
        await ports.shop.deploy(beat("two"))
        assert ports.most_at_once["beat"] == 2

    run()


@watching_ports
async def test_called_service_that_is_still_booting_starts_first(ports) -> None:
    ports.opens_after["api"] = 20
    for image in ("one", "two"):
        await ports.shop.deploy(project(api=image, web=after("web", "api", "started")))
    assert ports.most_at_once["api"] == 2


@watching_ports
async def test_worker_is_recognized_once_its_node_answers(ports) -> None:
    """As after an upgrade, when the task is old and its agent is restarting."""
    ports.is_answering = False
    await ports.shop.deploy(beat("one"))
    await asyncio.sleep(900)
    ports.is_answering = True
    await asyncio.sleep(35)
    await ports.shop.deploy(beat("two"))
    assert ports.most_at_once["beat"] == 1


@watching_ports
async def test_questions_become_rare(ports) -> None:
    await ports.shop.deploy(beat("one"))
    await asyncio.sleep(700)
    asked = ports.asked
    await asyncio.sleep(3000)
    assert asked < 60
    assert ports.asked - asked <= 10


@pytest.mark.parametrize("replace_task", [update, drain])
@pytest.mark.parametrize(
    ("last_minute", "at_once"),
    [({}, 1), ({"has_clients": True}, 2), ({"is_answering": False}, 2)],
    ids=["no-client", "first-client", "no-answer"],
)
def test_listener_stops_first_only_if_its_node_confirms_that_it_had_no_client(
    replace_task, last_minute, at_once
) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        ports.opens_after["beat"], ports.has_clients = 0, False
        await ports.shop.deploy(beat("one"))
        await asyncio.sleep(3000)
        assert ports.asked < 10
        vars(ports).update(last_minute)
        await replace_task(ports)
        assert (len(ports.runs("beat")), ports.most_at_once["beat"]) == (2, at_once)

    run()


@pytest.mark.parametrize(("has_clients", "overlaps"), [(False, False), (True, True)])
def test_renamed_listener_ends_first_only_if_it_had_no_client(has_clients, overlaps) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        shop = ports.shop
        ports.opens_after["beat"], ports.has_clients = 0, False
        await shop.deploy(beat("draining"))
        await asyncio.sleep(300)
        (old,) = ports.runs("beat")
        shop.listening[old.id] = [80]
        shop.port_use[old.id] = PortUse(ports=(80,), has_clients=has_clients)
        renamed = project(clock={"image": "draining", "restart": "unless-stopped"})
        command = shop.start(shop.deploy(renamed, remove_orphans=True))
        await until(lambda: ports.runs("clock"), seconds=60)
        left = shop.memory.task(old.id)
        assert (left is not None and not left.ended) == overlaps
        assert (await command).succeeded

    run()


@watching_ports
async def test_client_of_an_earlier_task_still_counts(ports) -> None:
    ports.opens_after["beat"], ports.has_clients = 0, True
    await ports.shop.deploy(beat("one"))
    ports.has_clients = False
    await ports.shop.deploy(beat("two"))
    ports.most_at_once.clear()
    await ports.shop.deploy(beat("three"))
    assert ports.most_at_once["beat"] == 2


@watching_ports
async def test_node_is_asked_again_after_an_update_that_kept_the_old_task(ports) -> None:
    shop, ports.opens_after["beat"], ports.has_clients = ports.shop, 0, False
    await shop.deploy(beat("one"))
    shop.pull_fault = lambda _: TaskStatus(state=TaskState.REJECTED, err="No such image: two")
    assert not (await shop.deploy(beat("two"))).succeeded
    assert len(ports.runs("beat")) == 1
    shop.pull_fault, ports.has_clients = lambda _: None, True
    await shop.deploy(beat("three"))
    assert ports.most_at_once["beat"] == 2


@pytest.mark.parametrize(
    "client",
    [after("web", "api", "started"), {"image": "web", "environment": {"API": "http://api:80"}}],
    ids=["depends_on", "variable"],
)
def test_listener_that_its_app_names_starts_first_before_any_connection(client) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        ports.opens_after["api"], ports.has_clients = 0, False
        for image in ("one", "two"):
            await ports.shop.deploy(project(api=image, web=client))
        assert ports.most_at_once["api"] == 2

    run()


@watching_ports
async def test_listener_that_another_app_names_starts_first(ports) -> None:
    shop, ports.opens_after["api"], ports.has_clients = ports.shop, 0, False
    await shop.deploy(project(api="one"))
    client = project(web={"image": "web", "environment": {"API": "http://api:80"}})
    shared = {"networks": {"default": {"name": "shop_default", "external": True}}}
    assert (await shop.deploy(client | shared, app="blog")).succeeded
    await shop.deploy(project(api="two"))
    assert ports.most_at_once["api"] == 2


@pytest.mark.parametrize("replace_task", [update, drain])
def test_unhealthy_listener_that_runs_on_is_replaced(replace_task) -> None:
    @watching_ports
    async def run(ports: WatchedPorts) -> None:
        ports.opens_after["beat"], ports.has_clients = 0, False
        await ports.shop.deploy(beat("one"))
        unhealthy = TaskStatus(state=TaskState.RUNNING, err=Why.UNHEALTHY().text)
        await ports.shop.report(ports.runs("beat")[0], unhealthy)
        await replace_task(ports)
        assert len(ports.runs("beat")) == 2

    run()
