"""The autoscaler with the real control loop and deployer, and a load that the test sets."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from manager.api.engine.wire.services import service_json
from manager.apps.api_views.scaling import scaling_status
from manager.automation.autoscaling.autoscaler import Autoscaler
from manager.cluster_objects.service_checks.autoscaled_services import shown_replicas
from manager.cluster_objects.services import ServiceUpdate
from manager.state.replicas import effective_replicas
from manager.store.codec import encode
from manager.store.keys import status_key
from manager.store.kv import Put
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.autoscaling.settings import MANUAL_LABEL
from shoal.model.errors import InvalidArgument, OutOfSequence
from shoal.model.objects import TaskStatus
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.traffic import TaskLoad, Traffic
from tests.controllers import run_controller
from tests.unit.manager.apps.app_cluster import APP, project, simulated
from tests.unit.manager.apps.canary_cluster import with_canaries
from tests.unit.manager.apps.found_data import DataOnNodes
from tests.unit.manager.apps.test_stop_and_start import start, stop


def shop(image="web", scale=None, **keys):
    return project(
        web={"image": image, "x-shoal-scale": scale or {"max": 8, "cpu": "50%"}, **keys}
    )


class Load:
    """Spreads `cores` over the running tasks. A task younger than 20 s adds `start_cores`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.cores = self.start_cores = self.candidate_cores = 0.0
        self.silent = ()

    def read(self, watched):
        memory, now = self.cluster.memory, self.cluster.manager.clock.now()
        tasks = memory.tasks_of_service(memory.service_named(watched.service).id)
        ages = {
            task.id: (now - task.status.timestamp).total_seconds()
            for task in tasks
            if task.wanted and task.status.state is TaskState.RUNNING
        }
        cores = self.candidate_cores if "-canary-" in watched.service else self.cores
        loads = {
            task: TaskLoad(cores=cores / len(ages) + self.start_cores * (age < 20), age=age)
            for task, age in ages.items()
        }
        return Traffic(tasks=loads, silent=self.silent)


@asynccontextmanager
async def autoscaler(cluster, load):
    """Run an autoscaler without samples, as a new leader does."""
    manager = cluster.manager

    def build(context):
        ask = manager.backend.ask_agent
        return Autoscaler(manager.memory, context.commit, load, manager.clock, ask).reconcile

    async with asyncio.TaskGroup() as group:
        running = group.create_task(
            run_controller("autoscaling", manager.kv, manager.memory, build)
        )
        yield
        running.cancel()


@asynccontextmanager
async def scaled(cluster, cores, document=None):
    """Deploy, run the autoscaler, and wait until it has adapted to a load of `cores`."""
    load = Load(cluster)
    load.cores = cores
    async with autoscaler(cluster, load):
        assert (await cluster.deploy(document or shop())).succeeded
        await asyncio.sleep(70)
        yield load


def status(cluster):
    return scaling_status(cluster.memory, cluster.service("web"))


def replicas(cluster):
    running = len(cluster.running("web"))
    assert running == effective_replicas(cluster.memory, cluster.service("web"))
    return running


async def scale(cluster, **fields):
    assert (await cluster.scale(ScaleRequest(**fields))).succeeded
    await asyncio.sleep(3)


def inspect(cluster) -> tuple[ServiceSpec, int]:
    service = cluster.service("web")
    shown = service_json(service, replicas=shown_replicas(cluster.memory, service))
    return shown["Spec"], service.version


async def update(cluster, spec, version):
    request = ServiceUpdate(spec=spec, version=version)
    await cluster.manager.operations.services.update(spec.name, request)
    await asyncio.sleep(3)


@simulated
async def test_replicas_follow_the_load_and_steady_load_writes_nothing(cluster):
    async with scaled(cluster, 2.0) as load:
        assert replicas(cluster) == 4
        assert cluster.service("web").previous_spec is None
        assert status(cluster).events[0].reason.endswith("% CPU per replica (target 50%)")
        revision = cluster.memory.revision
        await asyncio.sleep(400)
        assert cluster.memory.revision == revision

        load.cores, load.silent = 0.1, ("w1",)
        await asyncio.sleep(400)
        assert replicas(cluster) == 4
        load.silent = ()
        await asyncio.sleep(330)
        assert replicas(cluster) == 1
        assert list(cluster.versions()) == [1]


@simulated
async def test_deploy_keeps_the_number_although_new_tasks_are_busy_starting(cluster):
    async with scaled(cluster, 1.5) as load:
        before, load.start_cores = status(cluster).events, 1.0
        assert (await cluster.deploy(shop("other"))).succeeded
        await asyncio.sleep(60)
        assert (replicas(cluster), status(cluster).events) == (3, before)


@pytest.mark.slow
@simulated
async def test_nothing_scales_down_during_an_update(cluster):
    slowly = {"update_config": {"delay": "200s", "order": "start-first"}}
    async with scaled(cluster, 1.5, shop(deploy=slowly)) as load:
        load.cores = 0.0
        assert (await cluster.deploy(shop("other", deploy=slowly))).succeeded
        assert status(cluster).replicas == 3


@pytest.mark.slow
@with_canaries
async def test_service_grows_during_a_hold_and_keeps_the_number_under_a_new_leader(canaries):
    cluster, routed = canaries.shop, {"x-shoal-domain": "shop.test:80"}
    canaries.rate = 0
    async with scaled(cluster, 1.0, shop(**routed)) as load:
        verdict = await cluster.deploy(shop("new", **routed), canary=CanaryOptions(share=20))
        load.cores = 2.0
        await asyncio.sleep(30)
        assert (verdict.is_held, canaries.canary().is_held, replicas(cluster)) == (
            True,
            True,
            4,
        )
    canaries.elect()
    async with autoscaler(cluster, Load(cluster)):
        await asyncio.sleep(330)
        assert (await canaries.decide("promote")).succeeded
        assert (cluster.images()["web"], replicas(cluster)) == ("new", 4)


@simulated
async def test_service_that_fills_the_nodes_stops_growing_and_makes_room_for_a_deploy(cluster):
    def reserving(image, cpus):
        resources = {"resources": {"reservations": {"cpus": cpus}}}
        return shop(image, {"max": 20, "cpu": "50%"}, deploy=resources)

    async with scaled(cluster, 9.0, reserving("web", 1)):
        assert (len(cluster.running("web")), status(cluster).replicas) == (6, 8)
        assert (await cluster.deploy(reserving("other", 1))).succeeded
        assert min(event.after for event in status(cluster).events[3:]) == 6
        await asyncio.sleep(60)
        assert len(cluster.running("web")) == 6
        assert not (await cluster.deploy(reserving("other", 64))).succeeded
        assert len(cluster.running("web")) >= 5


@simulated
async def test_replicas_stay_within_the_limit_per_node(cluster):
    one_each = {"placement": {"max_replicas_per_node": 1}}
    async with scaled(cluster, 9.0, shop(deploy=one_each)):
        assert (await cluster.deploy(shop("other", deploy=one_each))).succeeded
        assert replicas(cluster) == 3


@simulated
async def test_tasks_that_overload_kills_before_they_are_warm_still_scale_up(cluster):
    async with scaled(cluster, 0.1) as load:
        for _ in range(3):
            now, error = cluster.manager.clock.now(), "dockerexec: unhealthy container"
            killed = encode(TaskStatus(state=TaskState.FAILED, timestamp=now, err=error))
            puts = [Put(status_key(task).encode(), killed) for task in cluster.running("web")]
            await cluster.manager.kv.txn((), puts)
            load.cores = 1.0
            await asyncio.sleep(25)
        assert replicas(cluster) == 2


@simulated
async def test_new_limits_apply_at_once_and_removed_settings_keep_the_number(cluster):
    async with scaled(cluster, 3.0) as load:
        tasks, load.cores = cluster.running("web"), 0.1
        await asyncio.sleep(15)
        assert (await cluster.deploy(shop(scale={"max": 4, "cpu": "50%"}))).succeeded
        assert (await cluster.deploy(shop())).succeeded
        await asyncio.sleep(3)
        assert replicas(cluster) == 4
        assert status(cluster).events[-1].reason == "its limits were changed"
        assert (await cluster.deploy(project(web="web"))).succeeded
        assert replicas(cluster) == 4
        assert cluster.running("web") < tasks
        assert not cluster.memory.all_keyed(ServiceScale)


@simulated
async def test_user_scale_wins_over_load_and_deploys_until_it_is_resumed(cluster):
    async with scaled(cluster, 2.0):
        await scale(cluster, replicas={"web": 1})  # the number that the spec has already
        assert (await cluster.deploy(shop("other"))).succeeded
        await asyncio.sleep(100)
        assert replicas(cluster) == 1
        assert status(cluster).summary.endswith("resume with `shoal scale shop/web=auto`")
        await scale(cluster, replicas={"web": 12})
        assert replicas(cluster) == 12
        await scale(cluster, auto=("web",))
        assert (replicas(cluster), status(cluster).manual) == (8, False)

        await scale(cluster, replicas={"web": 2})
        assert (await cluster.deploy(shop("other", {"max": 5, "cpu": "50%"}))).succeeded
        assert not status(cluster).manual
        assert (await cluster.deploy(project(web="other"))).succeeded
        with pytest.raises(InvalidArgument, match="no autoscaling to resume"):
            await scale(cluster, auto=("web",))


@simulated
async def test_engine_api_shows_the_number_and_only_another_one_pauses_autoscaling(cluster):
    async with scaled(cluster, 1.0) as load:
        spec, version = inspect(cluster)
        assert spec.mode.replicated.replicas == 2
        await update(cluster, replace(spec, labels={**spec.labels, "a": "b"}), version)
        from_file = replace(spec, task_template=replace(spec.task_template, runtime=""))
        await update(cluster, with_replicas(from_file, 1), inspect(cluster)[1])
        assert (replicas(cluster), status(cluster).manual) == (2, False)

        spec, version = inspect(cluster)
        load.cores = 2.0
        await asyncio.sleep(30)
        with pytest.raises(OutOfSequence):
            await update(cluster, spec, version)

        await update(cluster, with_replicas(spec, 1), inspect(cluster)[1])
        await asyncio.sleep(60)
        assert (replicas(cluster), status(cluster).manual) == (1, True)
        spec, version = inspect(cluster)
        labels = {name: text for name, text in spec.labels.items() if name != MANUAL_LABEL}
        await update(cluster, replace(spec, labels=labels), version)
        await asyncio.sleep(40)
        assert replicas(cluster) == 4


@simulated
async def test_stopped_app_stays_stopped_and_removal_deletes_the_number(cluster):
    async with scaled(cluster, 2.0):
        assert (await stop(cluster)).succeeded
        await asyncio.sleep(400)
        assert not cluster.running("web")
        assert (await start(cluster)).succeeded
        assert replicas(cluster) == 4
        await cluster.manager.operations.services.remove(f"{APP}_web")
        await asyncio.sleep(3)
        assert not cluster.memory.all_keyed(ServiceScale)


@simulated
async def test_max_counts_as_replicas_that_share_a_volume(cluster):
    data = {"volumes": [{"type": "volume", "source": "data", "target": "/data"}]}
    volumes = {"volumes": {"data": {}}}
    assert (await cluster.deploy(project(web={"image": "web", **data}) | volumes)).succeeded
    [risk] = await cluster.risks(shop(**data) | volumes)
    assert "8 replicas will write to" in risk
    assert (await cluster.deploy(shop(**data) | volumes, "new")).succeeded
    assert "x-shoal-scale: up to 8 replicas will write to" in cluster.notices


@simulated
async def test_replicas_with_data_outside_volumes_are_not_scaled_away(cluster):
    nodes = DataOnNodes(cluster)
    async with scaled(cluster, 1.0) as load:
        nodes.has_data, load.cores = True, 0.1
        await asyncio.sleep(340)
        assert replicas(cluster) == 2
        await nodes.report()
        searches = nodes.searches
        await asyncio.sleep(30)
        assert (replicas(cluster), nodes.searches) == (2, searches)
        nodes.has_data = False
        await nodes.report()
        await asyncio.sleep(30)
        assert replicas(cluster) == 1
