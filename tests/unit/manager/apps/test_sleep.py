"""Scale to zero, with the real control loop and the controller in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.automation.autoscaling.sleep import CLOSED_SECONDS, Sleep
from manager.cluster_objects.waking import Waker
from manager.ingress.routing_table import routing_table
from manager.ingress.traefik_service import proxy_spec, proxy_tasks
from manager.ingress.traffic.watch import TrafficWatch
from manager.monitoring.problems.service_state import standing_of
from manager.state.replicas import is_asleep
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError, PermissionDenied
from shoal.model.ingress.api import IngressSpec
from shoal.model.states import TaskState
from shoal.model.traffic import NodeTraffic
from tests.controllers import run_controller
from tests.polling import until
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated
from tests.unit.manager.apps.found_data import DataOnNodes
from tests.unit.manager.apps.networks.test_domains import change
from tests.unit.manager.apps.test_stop_and_start import live, restart, scale, start, stop

IDLE = 20
SCALE = {"x-shoal-scale": {"min": 0, "idle": f"{IDLE}s"}}
VOLUME = [{"type": "volume", "source": "data", "target": "/data"}]


def sleeper(image: str = "web", **more: Any) -> dict[str, Any]:
    web = {"image": image, "x-shoal-domain": "shop.test:80", **SCALE, **more}
    return project(web=web) | {"volumes": {"data": {}}}


class Staging:
    """A cluster with the ingress on. Every node reports `requests` and `connections`."""

    def __init__(self, cluster: AppCluster) -> None:
        self.cluster, self.memory = cluster, cluster.memory
        self.requests = self.connections = self.streams = 0
        self.is_silent = False

    async def follow(self, _node: str, _query: object, receive: Callable[..., None]) -> None:
        self.streams += 1
        try:
            while True:
                if not self.is_silent:
                    requests = {"shop_web": self.requests}
                    open_ = {"shop_web": self.connections}
                    receive(NodeTraffic(at=monotonic(), requests=requests, connections=open_))
                await asyncio.sleep(1)
        finally:
            self.streams -= 1

    @property
    def is_asleep(self) -> bool:
        return is_asleep(self.memory, self.cluster.service("web"))

    async def put_to_sleep(self, document: dict[str, Any]) -> None:
        assert (await self.cluster.deploy(document)).succeeded
        await asyncio.sleep(IDLE + 5 + CLOSED_SECONDS)
        assert self.is_asleep

    @property
    def is_held(self) -> bool:
        return bool(routing_table(self.memory).routing.wakes)

    async def until_held(self) -> None:
        await until(lambda: self.is_held, seconds=2 * IDLE, pause=0.1)

    async def wake(self, node: str = "") -> None:
        manager = self.cluster.manager
        waker = Waker(manager.operations.writer, self.memory, manager.clock)
        node = node or proxy_tasks(self.memory)[0].node_id
        await waker.wake(node, self.cluster.service("web").id)

    def tasks(self) -> list[Any]:
        return [t for t in live(self.cluster) if t.service_id == self.cluster.service("web").id]


def staged(test: Callable[[Staging], Awaitable[None]]) -> Callable[[], None]:
    async def run(cluster: AppCluster) -> None:
        staging, manager = Staging(cluster), cluster.manager
        proxy = proxy_spec(IngressSpec())
        anywhere = replace(proxy.task_template, placement=None)
        await manager.operations.services.create(replace(proxy, task_template=anywhere))
        watch = TrafficWatch(cluster.memory, staging.follow)
        ask = manager.backend.ask_agent
        controller = run_controller(
            "sleep",
            manager.kv,
            cluster.memory,
            lambda c: Sleep(cluster.memory, c.commit, watch, manager.clock, ask).reconcile,
        )
        async with asyncio.TaskGroup() as group:
            loops = [group.create_task(loop) for loop in (watch.run(), controller)]
            await test(staging)
            for loop in loops:
                loop.cancel()

    return simulated(run)


@staged
async def test_idle_service_sleeps_without_a_problem_and_costs_nothing(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper())
    web = shop.cluster.service("web")
    (task,) = shop.memory.tasks_of_service(web.id)  # kept, with its logs
    assert task.status.state is TaskState.SHUTDOWN
    (status,) = app_status(shop.memory, APP, shop.cluster.manager.operations.me).services
    assert (status.state, status.down) == ("asleep", False)
    assert status.scaling.events[-1].reason == "no request for 20s"
    assert standing_of(shop.memory, web).is_calm
    routing = routing_table(shop.memory).routing
    assert routing.wakes == dict.fromkeys(routing.held, web.id) != {}
    revision = shop.memory.revision
    await asyncio.sleep(60)
    assert (shop.memory.revision, shop.streams) == (revision, 0)


@staged
async def test_sparse_requests_and_open_connections_keep_service_awake(shop: Staging) -> None:
    await shop.cluster.deploy(sleeper())
    first, revision = shop.tasks(), shop.memory.revision
    for _ in range(3):
        await asyncio.sleep(IDLE - 5)
        shop.requests += 1
    shop.connections = 1
    await asyncio.sleep(2 * IDLE)
    shop.connections = 0
    await asyncio.sleep(IDLE - 2)
    assert (shop.tasks(), shop.memory.revision) == (first, revision)
    await asyncio.sleep(6 + CLOSED_SECONDS)
    assert shop.is_asleep


@staged
async def test_request_that_is_reported_late_keeps_its_task(shop: Staging) -> None:
    await shop.cluster.deploy(sleeper())
    first = shop.tasks()
    await shop.until_held()
    await asyncio.sleep(2)
    shop.connections = 1
    await asyncio.sleep(2 * IDLE)
    assert (shop.tasks(), shop.is_held) == (first, False)


@staged
async def test_request_held_just_before_sleep_gets_the_running_task(shop: Staging) -> None:
    await shop.cluster.deploy(sleeper())
    first = shop.tasks()
    await shop.until_held()
    await shop.wake()
    for _ in range(IDLE - 2):
        assert (shop.tasks(), shop.is_held) == (first, False)
        await asyncio.sleep(1)


@staged
async def test_service_stays_awake_while_a_node_is_silent(shop: Staging) -> None:
    await shop.cluster.deploy(sleeper())
    await asyncio.sleep(5)
    shop.is_silent = True
    await asyncio.sleep(2 * IDLE)
    assert not shop.is_asleep
    shop.is_silent = False
    await asyncio.sleep(5 + CLOSED_SECONDS)
    assert shop.is_asleep


@staged
async def test_start_that_is_longer_than_idle_time_is_not_interrupted(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper("slow"))
    await shop.wake()
    await shop.wake()
    await asyncio.sleep(30 + IDLE - 2)
    assert [task.status.state for task in shop.tasks()] == [TaskState.RUNNING]
    await asyncio.sleep(6 + CLOSED_SECONDS)
    assert shop.is_asleep


@staged
async def test_woken_task_waits_for_the_last_writer_of_its_volume(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper("lingering", volumes=VOLUME, stop_grace_period="10m"))
    await shop.wake()
    await asyncio.sleep(10)
    desired = {task.desired_state for task in shop.tasks()}
    assert desired == {TaskState.SHUTDOWN, TaskState.READY}


@staged
async def test_woken_task_without_volume_starts_beside_a_stopping_one(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper("lingering", stop_grace_period="10m"))
    await shop.wake()
    await asyncio.sleep(3)
    assert len(shop.cluster.running("web")) == 2


@staged
async def test_node_without_traefik_cannot_wake_a_service(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper())
    with pytest.raises(PermissionDenied, match="does not run the ingress"):
        await shop.wake("another")
    assert shop.is_asleep


@staged
async def test_requests_do_not_wake_a_stopped_or_scaled_service(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper())
    for pause, resume in ((stop, start), (lambda cluster: scale(cluster, web=0), None)):
        await pause(shop.cluster)
        await shop.wake()
        await asyncio.sleep(5)
        assert not shop.tasks()
        assert not routing_table(shop.memory).routing.held
        if resume:
            await resume(shop.cluster)
            assert shop.cluster.running("web")


@staged
async def test_start_and_restart_wake_a_service(shop: Staging) -> None:
    for command in (start, restart):
        await shop.put_to_sleep(sleeper())
        assert (await command(shop.cluster, "web")).succeeded
        assert len(shop.cluster.running("web")) == 1


@staged
async def test_turning_the_ingress_off_wakes_a_service(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper())
    await shop.cluster.manager.operations.services.remove("shoal-ingress")
    await asyncio.sleep(2 * IDLE)
    assert shop.cluster.running("web")


@staged
async def test_broken_deploy_to_a_sleeping_service_is_rolled_back(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper())
    verdict = await shop.cluster.deploy(sleeper("crash"))
    assert not verdict.succeeded
    assert shop.cluster.images()["web"] == "web"


@staged
async def test_deploy_without_changes_leaves_a_service_asleep(shop: Staging) -> None:
    await shop.put_to_sleep(sleeper())
    assert (await shop.cluster.deploy(sleeper())).succeeded
    assert shop.is_asleep
    assert "Asleep" in [event.progress.state for event in shop.cluster.events if event.progress]


@simulated
async def test_settings_that_cannot_wake_a_service_are_refused(cluster: AppCluster) -> None:
    with_worker = sleeper()
    with_worker["services"]["worker"] = after("worker", "web", "started")
    outside = {"traefik.http.services.web.loadbalancer.server.url": "http://192.0.2.1"}
    for document, cause in (
        (project(web={"image": "web", **SCALE}), "it has no route: give it a domain"),
        (sleeper(labels=outside, **{"x-shoal-domain": "shop.test"}), "it has no route"),
        (sleeper(ports=[{"target": 22, "published": "2222"}]), "its published ports"),
        (sleeper(network_mode="host"), "on the host's network"),
        (with_worker, "worker would find it asleep"),
    ):
        with pytest.raises(ClusterError, match=f"x-shoal-scale: with min: 0, .*{cause}"):
            await cluster.deploy(document)
    assert not list(cluster.memory.services())


@simulated
async def test_added_domain_is_the_route_and_cannot_be_removed(cluster: AppCluster) -> None:
    await cluster.deploy(project(web="web"))
    await change(cluster, "shop.test:80")
    assert (await cluster.deploy(project(web={"image": "web", **SCALE}))).succeeded
    with pytest.raises(ClusterError, match="it has no route"):
        await change(cluster, remove=("shop.test",))


@staged
async def test_rollback_of_a_sleeping_service_finds_the_release_before(shop: Staging) -> None:
    for image in ("web:1", "web:2"):
        await shop.put_to_sleep(sleeper(image))

    assert (await shop.cluster.rollback()).succeeded
    assert shop.cluster.images()["web"] == "web:1"


@staged
async def test_service_with_data_outside_volumes_stays_awake(shop: Staging) -> None:
    nodes = DataOnNodes(shop.cluster)
    await shop.cluster.deploy(sleeper())
    first, nodes.has_data = shop.tasks(), True
    await asyncio.sleep(2 * IDLE)  # only a new search finds the data
    assert (shop.tasks(), nodes.searches) == (first, 1)
    await nodes.report()
    await asyncio.sleep(3 * IDLE)
    assert (shop.tasks(), nodes.searches, shop.is_held) == (first, 1, False)
    nodes.has_data = False
    await nodes.report()
    await asyncio.sleep(2 * IDLE)
    assert shop.is_asleep
