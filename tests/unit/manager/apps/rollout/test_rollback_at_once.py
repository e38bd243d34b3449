"""A rollback replaces all tasks at once where nothing calls for an order."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate
from manager.dispatcher.assignments.builder import shared_assignments
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.ingress.backends import routed_ports
from manager.state.serving import gets_requests
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.changes import Update
from shoal.model.objects import Task
from shoal.model.states import NodeState
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated
from tests.unit.manager.apps.rollout.test_node_faults import CRASH, image, running, site

THREE = {"deploy": {"replicas": 3}}
STARTING, STANDBY = 0.5, 2
"""Seconds after the start of a rollback at which it is in these phases."""
DATA = [{"type": "volume", "source": "data", "target": "/data"}]
START_FIRST = {"order": "start-first"}
SAME_AS_DEFAULT = {"parallelism": 1, "order": "start-first", "failure_action": "rollback"}


class Moments:
    """Records the images of the tasks that start and that serve, after each change."""

    def __init__(self, shop: AppCluster, name: str = "web") -> None:
        self._shop, self._service = shop, shop.service(name).id
        self.most_starting = 0
        self.serving: list[list[str]] = []
        shop.memory.listen(self._note)

    def _note(self, _events) -> None:
        view = self._shop.memory
        tasks = [t for t in view.tasks_of_service(self._service) if t.wanted and not t.ended]
        starting = sum(task.status.state.api_name != "running" for task in tasks)
        self.most_starting = max(self.most_starting, starting)
        self.serving.append(sorted(image(task) for task in tasks if gets_requests(view, task)))


async def released(shop: AppCluster, *documents) -> Moments:
    for document in documents:
        written = WrittenProject(merged=("c.yaml",), texts={"c.yaml": json.dumps(document)})
        assert (await shop.deploy(document, written=written)).succeeded
    return Moments(shop)


def resign(shop: AppCluster) -> None:
    shop.deciding.cancel()
    shop.manager.leading.cancel()


@asynccontextmanager
async def next_leader(shop: AppCluster) -> AsyncIterator[None]:
    async with control_loop(shop.manager, seed=10), asyncio.TaskGroup() as group:
        rollouts = group.create_task(shop.manager.run_rollouts())
        yield
        rollouts.cancel()


@simulated
async def test_rollback_starts_all_replicas_and_the_next_deploy_rolls(shop: AppCluster):
    seen = await released(shop, site("good"), site("bad"))
    assert (await shop.rollback()).succeeded
    assert seen.most_starting == 3
    assert min(map(len, seen.serving)) == 3
    before = shop.running("web")
    assert (await shop.deploy(site("good"))).summary.startswith("No changes")
    assert running(shop) == ["good"] * 3
    assert shop.running("web") <= before
    seen = Moments(shop)
    await shop.deploy(site("next"))
    assert seen.most_starting == 1


@simulated
async def test_old_tasks_stand_by_without_requests(shop: AppCluster):
    seen = await released(shop, site("good"), site("bad"))
    rollback = shop.start(shop.rollback())
    await asyncio.sleep(2)
    assert seen.serving[-1] == ["good"] * 3
    assert running(shop) == ["bad"] * 3 + ["good"] * 3
    await rollback


@pytest.mark.parametrize("seconds", [0, 1.1, 4])
def test_release_that_no_longer_lasts_leaves_the_running_tasks(seconds: float):
    async def test(shop: AppCluster):
        seen = await released(shop, site("old"), site("new"))
        before = shop.running("web")
        if not seconds:
            shop.start_fault = lambda task: CRASH if image(task) == "old" else None
        rollback = shop.start(shop.rollback())
        await asyncio.sleep(seconds + 0.1)
        for task in shop.running("web") - before:
            await shop.report(shop.memory.task(task), CRASH)
        assert not (await rollback).succeeded
        await asyncio.sleep(60)
        assert (shop.running("web"), seen.serving[-1]) == (before, ["new"] * 3)

    simulated(test)()


@pytest.mark.parametrize("seconds", [STARTING, STANDBY])
def test_next_leader_finishes_the_rollback(seconds: float):
    async def test(shop: AppCluster):
        seen = await released(shop, site("good"), site("bad"))
        rollback = shop.start(shop.rollback())
        await asyncio.sleep(seconds)
        resign(shop)
        await asyncio.sleep(10)
        async with next_leader(shop):
            assert (await rollback).succeeded
            await asyncio.sleep(2)
        assert (running(shop), min(map(len, seen.serving))) == (["good"] * 3, 3)

    simulated(test)()


@pytest.mark.parametrize(("lasts", "kept"), [(1, "new"), (8, "old")])
def test_next_leader_judges_an_exit_by_its_own_time(lasts: int, kept: str):
    async def test(shop: AppCluster):
        await released(shop, site("old"), site("new"))
        before = shop.running("web")
        rollback = shop.start(shop.rollback())
        await asyncio.sleep(STANDBY)
        resign(shop)
        await asyncio.sleep(lasts)
        for task in shop.running("web") - before:
            await shop.report(shop.memory.task(task), CRASH)
        await asyncio.sleep(10 - lasts)
        async with next_leader(shop):
            await rollback
            await asyncio.sleep(60)
        assert running(shop) == [kept] * 3
        assert (shop.running("web") == before) == (kept == "new")

    simulated(test)()


@pytest.mark.slow
@simulated
async def test_slow_clock_of_a_node_does_not_turn_a_late_exit_into_an_early_one(
    shop: AppCluster,
):
    slowly = {"deploy": {"replicas": 3, "update_config": {"delay": "60s"}}}
    await released(shop, project(web=slowly | {"image": "old"}))
    before = shop.running("web")
    deploy = shop.start(shop.deploy(project(web=slowly | {"image": "new"})))
    await asyncio.sleep(23)
    (task,) = shop.running("web") - before
    status = replace(CRASH, timestamp=shop.manager.clock.now() - timedelta(seconds=20))
    await shop.manager.kv.txn((), (Put(keys.status_key(task).encode(), encode(status)),))
    assert (await deploy).succeeded


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [STARTING, STANDBY])
@pytest.mark.parametrize("is_down", [False, True])
def test_rollback_goes_on_when_a_node_is_drained_or_down(seconds: float, is_down: bool):
    async def test(shop: AppCluster):
        seen = await released(shop, site("good"), site("bad"))
        rollback = shop.start(shop.rollback())
        await asyncio.sleep(seconds)
        node = next(iter(shop.memory.nodes()))
        drained = replace(node, spec=replace(node.spec, availability="drain"))
        lost = replace(node, state=NodeState.DOWN)
        await shop.manager.write(Update(lost if is_down else drained))
        assert (await rollback).succeeded
        await asyncio.sleep(10)
        assert (seen.serving[-1], min(map(len, seen.serving))) == (["good"] * 3, 3 - is_down)
        assert not any(task.wanted for task in shop.memory.tasks_of_node(node.id))

    simulated(test)()


@pytest.mark.parametrize("seconds", [STARTING, STANDBY])
def test_old_tasks_still_stand_by_after_docker_service_scale(seconds: float):
    async def test(shop: AppCluster):
        await released(shop, site("old"), site("new"))
        before = shop.running("web")
        rollback = shop.start(shop.rollback())
        await asyncio.sleep(seconds)
        service = shop.service("web")
        mode = replace(
            service.spec.mode, replicated=replace(service.spec.mode.replicated, replicas=4)
        )
        request = ServiceUpdate(spec=replace(service.spec, mode=mode), version=service.version)
        await shop.manager.operations.services.update(service.id, request)
        await asyncio.sleep(1.2)
        for task in shop.running("web") - before:
            await shop.report(shop.memory.task(task), CRASH)
        assert not (await rollback).succeeded
        await asyncio.sleep(60)
        assert running(shop) == ["new"] * 4
        assert before < shop.running("web")

    simulated(test)()


@simulated
async def test_published_port_and_virtual_ip_follow_the_standby(shop: AppCluster):
    networks, report = NetworkAssignments(), shop.report
    shop.memory.listen(lambda events: [networks.note(e, shop.memory) for e in events])
    shop.report = lambda task, status: report(task, replace(status, addresses=(task.id,)))

    def backends() -> set[str]:
        (port,) = shared_assignments(shop.memory).ingress.ports
        published = {backend.address for backend in port.backends}
        (network,) = shop.service("web").spec.task_template.networks
        endpoints = networks.of(shop.memory, network.target).endpoints.values()
        assert {endpoint.task_id for endpoint in endpoints if endpoint.serving} == published
        return published

    web = THREE | {"ports": [{"target": 80, "published": "8080"}]}
    await released(shop, *(project(web=web | {"image": name}) for name in ("old", "new")))
    before = shop.running("web")
    rollback = shop.start(shop.rollback())
    await asyncio.sleep(STARTING)
    assert backends() == before
    await asyncio.sleep(STANDBY - STARTING)
    assert backends() == shop.running("web") - before
    await shop.report(shop.memory.task(min(backends())), CRASH)
    await asyncio.sleep(0.1)
    assert backends() == before
    await rollback


@simulated
async def test_deploy_during_the_standby_keeps_the_restored_tasks(shop: AppCluster):
    seen = await released(shop, site("good"), site("bad"))
    rollback = shop.start(shop.rollback())
    await asyncio.sleep(2)
    seen.serving.clear()
    assert (await shop.deploy(site("slow"))).succeeded
    assert not any("bad" in serving for serving in seen.serving)
    await rollback


@pytest.mark.parametrize(
    "settings",
    [
        {"deploy": {"replicas": 3, "update_config": SAME_AS_DEFAULT}},
        {"deploy": {"replicas": 3, "rollback_config": {"order": "start-first"}}},
        {"deploy": {"replicas": 3, "placement": {"max_replicas_per_node": 3}}},
        THREE | {"volumes": DATA},
        THREE | {"volumes": [DATA[0] | {"read_only": True}]},
    ],
)
@pytest.mark.parametrize("release", ["good", "bad"])
def test_service_with_an_order_keeps_it(settings, release: str):
    def document(name: str):
        web = {"image": name} | (settings if name == release else THREE)
        return project(web=web) | {"volumes": {"data": {}}}

    async def test(shop: AppCluster):
        seen = await released(shop, document("good"), document("bad"))
        assert (await shop.rollback()).succeeded
        assert seen.most_starting == 1

    simulated(test)()


@pytest.mark.parametrize("first", [THREE, {"deploy": {"rollback_config": START_FIRST}}])
def test_order_that_changes_no_spec_counts(first):
    """The order is added later, or a command scales a lone worker."""

    async def test(shop: AppCluster):
        own = first["deploy"] | {"rollback_config": START_FIRST}
        releases = (("good", first["deploy"]), ("bad", first["deploy"]), ("bad", own))
        await released(shop, *(project(web={"image": i, "deploy": d}) for i, d in releases))
        assert (await shop.scale(ScaleRequest(replicas={"web": 3}))).succeeded
        seen = Moments(shop)
        assert (await shop.rollback(1)).succeeded
        assert seen.most_starting == 1

    simulated(test)()


@pytest.mark.parametrize(("fitting", "most_starting"), [(6, 3), (5, 1)])
def test_rollback_without_room_for_all_replicas_rolls(fitting: int, most_starting: int):
    async def test(shop: AppCluster):
        node = next(iter(shop.memory.nodes()))
        memory = node.description.resources.memory_bytes // fitting
        deploy = {
            "resources": {"reservations": {"memory": str(memory)}},
            "placement": {"constraints": [f"node.id=={node.id}"]},
        }
        seen = await released(shop, site("good", **deploy), site("bad", **deploy))
        assert (await shop.rollback()).succeeded
        assert (seen.most_starting, min(map(len, seen.serving))) == (most_starting, 3)

    simulated(test)()


@simulated
async def test_rollback_without_addresses_for_all_replicas_rolls(shop: AppCluster):
    small = {"networks": {"default": {"ipam": {"config": [{"subnet": "10.99.0.0/28"}]}}}}
    seen = await released(shop, *(site(name, replicas=8) | small for name in ("good", "bad")))
    assert (await shop.rollback()).succeeded
    assert seen.most_starting == 1


@simulated
async def test_rollback_waits_for_dependencies_but_not_for_removals(shop: AppCluster):
    def document(name: str, **more):
        api, web = after(name, "db"), after(name, "api") | THREE
        return project(db="db", api=api, web=web, **more)

    seen = await released(shop, document("good"), document("bad", extra="draining"))
    rollback = shop.start(shop.rollback())
    await asyncio.sleep(0.9)
    assert (shop.images()["api"], shop.images()["web"]) == ("good", "bad")
    await asyncio.sleep(2)
    assert seen.serving[-1] == ["good"] * 3
    assert (await rollback).succeeded


@simulated
async def test_only_tasks_of_such_a_rollback_wait_for_any_port(shop: AppCluster):
    waits = set()

    def note(events):
        for task in (event.after for event in events if isinstance(event.after, Task)):
            if (ports := routed_ports(shop.memory, task)) and not ports.expected_within:
                waits.add(ports.listens_within)

    shop.memory.listen(note)
    for name in ("good", "bad"):
        published = {"image": name, "ports": [{"target": 80, "published": "8080"}]}
        await shop.deploy(project(web=published, worker=name))
    assert not waits
    await shop.rollback()
    assert waits == {3, 30}
