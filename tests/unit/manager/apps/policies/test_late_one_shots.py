"""Services without `restart` that exit with 0 after the deploy that created them."""

import asyncio
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.services.spec_entries import with_container
from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.services import uptimes
from manager.orchestration.services.one_shots import conversion
from manager.orchestration.updates.journal_entries import entries_of
from manager.state.app_policies.roles import role
from manager.store import activity_log, keys
from manager.store.draft import Draft
from manager.store.kv import DeleteRange
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.spec_journal import Outcome
from shoal.model.changes import Create, Update
from shoal.model.defaults import is_job
from shoal.model.ids import NodeID
from shoal.model.objects import TaskStatus
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps.app_cluster import APP, after, project, simulated
from tests.unit.manager.apps.policies.test_one_shots import states, task_states

COMPLETE = TaskState.COMPLETE


async def as_created_by_0_5(cluster, name):
    key = f"{keys.ROOT}{ServiceUptime.id_for(cluster.service(name).id)}"
    await cluster.manager.kv.txn((), (DeleteRange(key.encode()),))


async def exit_with_0(cluster, name, message="finished"):
    task = cluster.memory.task(min(cluster.running(name)))
    await cluster.report(task, TaskStatus(state=COMPLETE, message=message))
    await asyncio.sleep(30)


@simulated
async def test_loader_that_outlasts_its_deploy_runs_once(cluster):
    shop = project(web="web", loader="job")
    assert (await cluster.deploy(shop)).succeeded
    before = cluster.service("loader")
    assert not is_job(before.spec)
    await asyncio.sleep(60)
    assert task_states(cluster, "loader") == [COMPLETE]
    loader, _ = app_status(cluster.memory, APP, NodeID("")).services
    assert loader.state == "completed"
    assert "restart: always" in loader.message
    (logged,) = activity_log.of_change(before, cluster.service("loader"))
    assert b"restart: always" in logged.value

    assert (await cluster.deploy(shop)).summary == "No changes: shop is at version 1"
    assert (await cluster.deploy(project(web="web", loader="job:2"))).succeeded
    await asyncio.sleep(60)
    assert task_states(cluster, "loader") == [COMPLETE] * 2
    assert cluster.versions() == {1: "deployed", 2: "deployed"}


@simulated
async def test_corrected_seed_runs_once(cluster):
    assert not (await cluster.deploy(project(seed="crash"))).succeeded
    assert (await cluster.deploy(project(seed="once"))).succeeded
    assert "service seed exited with status 0" in cluster.notices
    await asyncio.sleep(60)
    assert not (await cluster.deploy(project(seed="once"))).changed
    assert task_states(cluster, "seed").count(COMPLETE) == 1
    assert cluster.versions() == {1: "failed", 2: "deployed"}
    entries = entries_of(cluster.memory, cluster.service("seed"))
    assert [entry.outcome for entry in entries] == [Outcome.FAILED, Outcome.WORKED]


@simulated
async def test_replicas_and_global_tasks_of_a_corrected_seed_run_once_each(cluster):
    def seeds(image):
        return project(
            three={"image": image, "deploy": {"replicas": 3}},
            everywhere={"image": image, "deploy": {"mode": "global"}},
        )

    await cluster.deploy(seeds("hangs"))
    assert (await cluster.deploy(seeds("once"))).succeeded
    await asyncio.sleep(60)
    for name, count in ("three", 3), ("everywhere", len(list(cluster.memory.nodes()))):
        assert task_states(cluster, name).count(COMPLETE) == count
        assert not cluster.running(name)


@simulated
async def test_deploy_of_a_corrected_worker_that_had_become_a_job_ends(cluster):
    await cluster.deploy(project(worker="web"))
    await cluster.deploy(project(worker="once"))
    async with asyncio.timeout(700):
        [failure] = (await cluster.deploy(project(worker="web:2"))).failures
    assert "add restart: unless-stopped" in failure.message
    fixed = project(worker={"image": "web:2", "restart": "unless-stopped"})
    assert (await cluster.deploy(fixed)).succeeded


@simulated
async def test_rollback_undoes_a_conversion_by_a_new_release(cluster):
    await cluster.deploy(project(worker="web"))
    await cluster.deploy(project(worker="once"))
    assert states(cluster) == {"worker": "completed"}
    assert (await cluster.rollback()).succeeded
    assert states(cluster) == {"worker": "running"}


@simulated
async def test_rollback_to_a_version_from_before_the_conversion_keeps_the_job(cluster):
    await cluster.deploy(project(web="web", seed="long"))
    await cluster.deploy(project(web="web:2", seed="long"))
    await exit_with_0(cluster, "seed")
    assert (await cluster.rollback()).succeeded
    assert cluster.images()["web"] == "web"
    assert task_states(cluster, "seed") == [COMPLETE]
    assert not (await cluster.deploy(project(web="web", seed="long"))).changed


@simulated
async def test_service_that_has_run_for_ten_minutes_stays_a_server(cluster):
    await cluster.deploy(project(worker="web"))
    await asyncio.sleep(601)
    for _ in range(7):  # until the task history has lost the long run
        await exit_with_0(cluster, "worker")
    assert states(cluster) == {"worker": "running"}

    verdict = await cluster.deploy(project(worker="once"))
    assert [failure.rolled_back for failure in verdict.failures] == [True]
    assert cluster.images() == {"worker": "web"}


@simulated
async def test_seed_of_nine_and_a_half_minutes_becomes_a_job(cluster):
    await cluster.deploy(project(seed="long"))  # it waits for a minute
    await asyncio.sleep(510)
    await exit_with_0(cluster, "seed")
    assert states(cluster) == {"seed": "completed"}


@simulated
async def test_services_with_signs_of_a_server_are_restarted(cluster):
    member = {"image": "web", "x-shoal-cluster": "db"}
    servers = {
        "port": {"image": "web", "ports": [{"published": "8080", "target": 80}]},
        "local": {
            "image": "web",
            "ports": [{"host_ip": "127.0.0.1", "published": "8081", "target": 80}],
        },
        "route": {"image": "web", "labels": {"traefik.http.routers.a.rule": "Host(`a.test`)"}},
        "always": {"image": "web", "restart": "always"},
        "db1": member,
        "db2": member,
        "old": "web",
    }
    assert (await cluster.deploy(project(**servers))).succeeded
    await as_created_by_0_5(cluster, "old")
    for name in servers:
        await exit_with_0(cluster, name)
    assert states(cluster) == dict.fromkeys(servers, "running")


@simulated
async def test_container_that_was_stopped_by_hand_is_replaced(cluster):
    deploy = cluster.start(cluster.deploy(project(db="slow", worker="web")))
    await asyncio.sleep(10)
    await exit_with_0(cluster, "worker", Why.STOPPED_BY_HAND().text)
    assert (await deploy).succeeded
    await exit_with_0(cluster, "worker", Why.STOPPED_BY_HAND().text)
    assert states(cluster)["worker"] == "running"


@simulated
async def test_spec_of_the_docker_cli_is_restarted_as_in_swarm(cluster):
    await cluster.deploy(project(worker="web"))
    service = cluster.service("worker")
    request = ServiceUpdate(
        spec=with_container(service.spec, image="web:2"), version=service.version
    )
    await cluster.manager.operations.services.update(service.id, request)
    await asyncio.sleep(30)
    await exit_with_0(cluster, "worker")
    assert states(cluster) == {"worker": "running"}


@simulated
async def test_seed_that_ends_before_its_turn_in_a_deploy_still_gets_the_update(cluster):
    await cluster.deploy(project(db="db", seed=after("long", "db")))
    deploy = cluster.start(cluster.deploy(project(db="slow", seed=after("once", "db"))))
    await asyncio.sleep(5)
    await exit_with_0(cluster, "seed")
    assert (await deploy).succeeded
    assert (cluster.images()["seed"], states(cluster)["seed"]) == ("once", "completed")


@simulated
async def test_exit_during_a_shutdown_converts_nothing(cluster):
    await cluster.deploy(project(worker="web"))
    service, (task,) = (
        cluster.service("worker"),
        map(cluster.memory.task, cluster.running("worker")),
    )
    view, now = Draft(cluster.memory), cluster.manager.clock.now()
    view.apply([Update(replace(task, status=TaskStatus(state=COMPLETE)))])
    assert conversion(view, service, now) is not None
    view.apply([Create(NodeShutdown(id=NodeShutdown.id_for(task.node_id), boot_id="boot"))])
    assert conversion(view, service, now) is None


@simulated
async def test_outage_of_the_managers_does_not_count_as_uptime(cluster):
    await cluster.deploy(project(seed="long"))
    service, view = cluster.service("seed"), Draft(cluster.memory)
    back = cluster.manager.clock.now() + timedelta(hours=1)
    for now, expected in (back, True), (back + uptimes.REPORT_TIME, False):
        for group in uptimes.decide(
            view, service.id, now, cluster.manager.operations.ids
        ).groups:
            view.apply(group.changes)
        assert role(view, service).kind.is_undecided is expected
